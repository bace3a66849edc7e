package postgres

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestConnLimit(t *testing.T) {
	for url, want := range map[string]int{
		"postgres://db/push":                                 16,
		"postgres://db/push?pool_max_conns=3":                3,
		"postgres://db/push?pool_max_conns=200":              16,
		"postgres://db/push?pool_min_conns=2":                16,
		"postgres://db/push?application_name=pool_max_conns": 16,
		"host=db pool_max_conns = 1":                         1,
	} {
		db, err := Open(url)
		require.NoError(t, err, url)
		assert.Equal(t, want, db.Stats().MaxOpenConnections, url)
		require.NoError(t, db.Close())
	}
}

// secret stands for the letters of a password. No error may show it.
const secret = "Tybalt"

// refusedLogin is the answer of refuseLogin.
const refusedLogin = "the login is refused"

// loginError returns the error of a login with a URL. Only the name "db" has an
// address, and each connection leads to refuseLogin.
func loginError(url string) error {
	config, err := parse(url)
	if err != nil {
		return err
	}
	config.LookupFunc = func(_ context.Context, host string) ([]string, error) {
		if host != "db" {
			return nil, &net.DNSError{Err: "no such host", Name: host}
		}
		return []string{"127.0.0.1"}, nil
	}
	config.DialFunc = func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go refuseLogin(server)
		return client, nil
	}
	c := newConnector(url, config)
	defer c.Close()
	_, err = c.Connect(context.Background())
	return err
}

// refuseLogin plays a server whose error names the database and each setting.
func refuseLogin(conn net.Conn) {
	defer conn.Close()
	backend := pgproto3.NewBackend(conn, conn)
	message, _ := backend.ReceiveStartupMessage()
	login, ok := message.(*pgproto3.StartupMessage)
	if !ok {
		_, _ = conn.Write([]byte("N")) // no TLS
		return
	}
	text := refusedLogin + ": " + login.Parameters["database"]
	for name := range login.Parameters {
		text += " " + name
	}
	backend.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "28P01", Message: text})
	_ = backend.Flush()
}

// passwordForms lists the ways in which people write a password into a URL.
var passwordForms = []struct {
	format string
	// encode returns the password as the form requires it.
	encode func(string) string
	// ambiguous matches the passwords that hidePassword lists as its limit, if
	// they are not encoded. It can be nil.
	ambiguous *regexp.Regexp
}{
	{"postgres://xmpp:%s@db:5432/push", percentEncode, nil},
	{"postgresql://xmpp:%s@db/push?sslmode=disable", percentEncode, nil},
	{"postgres://xmpp:%s@db:5432", percentEncode, nil},
	{"postgres://xmpp:%s@db", percentEncode, regexp.MustCompile(`/`)},
	{"postgres://db/push?user=xmpp&password=%s", percentEncode, regexp.MustCompile(`&.*=`)},
	{"postgres://db:5432?user=xmpp&password=%s", percentEncode, regexp.MustCompile(`&.*=`)},
	{"host=db password=%s dbname=push", singleQuote, regexp.MustCompile(`['\s].*=`)},
	{"host=db password = %s", singleQuote, regexp.MustCompile(`['\s].*=`)},
}

func percentEncode(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }

func singleQuote(s string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(s) + "'"
}

// checkPassword checks that no error shows the word secret of a password. If
// the password is encoded, the error must be the server's.
func checkPassword(t *testing.T, password string) {
	for _, form := range passwordForms {
		encoded := fmt.Sprintf(form.format, form.encode(password))
		err := loginError(encoded)
		require.NotContains(t, err.Error(), secret, encoded)
		if !strings.Contains(encoded[len("postgresql://"):], "://") {
			require.ErrorContains(t, err, refusedLogin, encoded)
		}

		if form.ambiguous == nil || !form.ambiguous.MatchString(password) {
			plain := fmt.Sprintf(form.format, password)
			require.NotContains(t, loginError(plain).Error(), secret, plain)
		}
	}
}

func TestRandomPasswordsStaySecret(t *testing.T) {
	const symbols = " !\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~7"
	const separators = "@/?&=:, '%" // pgx gives them a meaning, so they come more often
	random := rand.New(rand.NewPCG(1, 2))
	count := 1000
	if testing.Short() {
		count = 100
	}
	for range count {
		var password string
		for range 1 + random.IntN(12) {
			pieces := []string{
				secret,
				string(symbols[random.IntN(len(symbols))]),
				string(separators[random.IntN(len(separators))]),
			}
			password += pieces[random.IntN(len(pieces))]
		}
		checkPassword(t, password)
	}
}

func FuzzPasswordStaysSecret(f *testing.F) {
	f.Add("a@a/a?a=a")
	f.Fuzz(func(t *testing.T, shape string) {
		// Each word becomes the secret, so that none is the name of a setting.
		checkPassword(t, regexp.MustCompile(`[^ -@\[-^{-~]+`).ReplaceAllString(shape, secret))
	})
}

// These are slips around a password that needs no encoding.
func TestMistypedURLsStaySecret(t *testing.T) {
	for _, url := range []string{
		`"postgres://xmpp:Tybalt@db/push?sslmode=disable"`, // from a file of variables
		" postgres://xmpp:Tybalt@db/push?sslmode=disable",
		"jdbc:postgresql://db/push?user=xmpp&password=Tybalt",
		"xmpp:Tybalt@db/push?sslmode=disable",
		"postgres://xmpp@azure:Tybalt@db/push",
		"postgres://db/push&password=Tybalt",
		"postgres://db:5432?sslpassword=a@Tybalt",
		"postgres://db:5432?user=xmpp;Pwd=a@Tybalt",
		"host=db dbname=postgres://xmpp:Tybalt@db/push",
		"host=db user= password=Tybalt",
		"host=db;user=xmpp;Password=Tybalt",
		"host=db;Uid=xmpp;Pwd=Tybalt",
	} {
		err := loginError(url)
		assert.ErrorContains(t, err, "cannot parse the URL", url)
		assert.NotContains(t, err.Error(), secret, url)
	}
}

func TestUsualURLsKeepTheirErrors(t *testing.T) {
	const url = "postgres://xmpp:Tybalt@db/push"
	for url, cause := range map[string]string{
		url + "?sslmode=on":                          "sslmode is invalid",
		url + "?pool_max_conns=many":                 "pool_max_conns",
		url + "?options=-csearch_path=xmpp":          `"options"`,
		url + "/":                                    "push/",
		url + "?application_name=push@a":             refusedLogin,
		"postgres://xmpp:Tybalt?a=b@db/push":         refusedLogin,
		"postgres://xmpp:Tybalt@db:54x32/push":       "invalid port",
		"postgres://xmpp:Tybalt@mistyped/push":       "mistyped",
		"postgres://xmpp:Tybalt@db,db/a@example.com": refusedLogin,
		"postgres://db/push?user=a@b&password=c@d/e": refusedLogin,
		"host=db user=a@b password=Tybalt":           refusedLogin,
		"host=db password=Tybalt sslmode=on":         "sslmode is invalid",
	} {
		err := loginError(url)
		assert.ErrorContains(t, err, cause, url)
		assert.NotContains(t, err.Error(), secret, url)
	}
}

func TestHiddenErrorsKeepTheirType(t *testing.T) {
	assert.ErrorAs(t, loginError("password=Tybalt Verona"), new(*pgconn.ParseConfigError))
	refusal, ok := errors.AsType[*pgconn.PgError](loginError("postgres://xmpp:a@db/b@c/push"))
	require.True(t, ok)
	assert.Equal(t, "28P01", refusal.Code)
}
