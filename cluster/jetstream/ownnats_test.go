package jetstream

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// works checks that two nodes can do everything that nodes need: announce
// registrations, answer requests, hand over partitions, and publish.
func works(t *testing.T, connect func() *nats.Conn, change ...func(*Config)) {
	t.Helper()
	svc := newService()
	change = append(change, func(c *Config) { c.SnapshotEvery = 5 })
	a, b := joinConn(t, connect(), "a", svc, change...), joinConn(t, connect(), "b", svc, change...)
	handle(t, a, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	handle(t, a, push.PushEnable{Session: session("s1"), Key: phone})
	for i := range 10 {
		handle(t, b, message(string(rune('a'+i))))
	}
	handle(t, a, push.SessionClose{Session: session("s1")})
	handle(t, b, message("m2"))
	svc.next(t, time.Minute)
	for _, n := range []*Node{a, b} {
		st, err := n.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.Len(t, st.Registrations, 1)
	}
	require.Eventually(t, func() bool {
		return a.Status().Snapshots+b.Status().Snapshots > 0
	}, time.Minute, 20*time.Millisecond)
	require.NoError(t, a.Close(t.Context()))
	handle(t, b, message("m3"))
	svc.next(t, time.Minute)
}

// configured starts a server with the configuration in README.md. changes
// are pairs of an old and a new text.
func configured(t *testing.T, changes ...string) *server.Server {
	t.Helper()
	page, err := os.ReadFile("README.md")
	require.NoError(t, err)
	_, text, found := strings.Cut(string(page), "```\nauthorization {")
	require.True(t, found)
	text, _, _ = strings.Cut(text, "```")
	for i := 0; i < len(changes); i += 2 {
		require.Contains(t, text, changes[i])
		text = strings.ReplaceAll(text, changes[i], changes[i+1])
	}
	file := filepath.Join(t.TempDir(), "nats.conf")
	require.NoError(t, os.WriteFile(file, []byte("authorization {"+text), 0o600))
	return ownNATS(t, func(o *server.Options) { require.NoError(t, o.ProcessConfigFile(file)) })
}

// TestPermissions checks that the permissions in README.md are
// sufficient, and that Join names a missing one.
func TestPermissions(t *testing.T) {
	skipShort(t)
	t.Parallel()
	user := nats.UserInfo("push", "s3cret")
	t.Run("as written", func(t *testing.T) {
		t.Parallel()
		s := configured(t)
		var denied []string
		works(t, func() *nats.Conn {
			return dial(t, s, user,
				nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
					denied = append(denied, err.Error())
				}))
		})
		assert.Empty(t, denied)
	})
	t.Run("own inboxes", func(t *testing.T) {
		t.Parallel()
		s := configured(t, "_INBOX.>", "_INBOX_push.>")
		works(t, func() *nats.Conn {
			return dial(t, s, user, nats.CustomInboxPrefix("_INBOX_push"))
		})
	})
	// The user must not change this log, so nodes announce events themselves.
	t.Run("log of an older version", func(t *testing.T) {
		t.Parallel()
		s := configured(t, "users = [", "users = [ { user: admin, password: s3cret },")
		admin := dial(t, s, nats.UserInfo("admin", "s3cret"))
		require.NoError(t, joinConn(t, admin, "a", newService()).Close(t.Context()))
		asBefore(t, admin)
		conn := dial(t, s, user)
		works(t, func() *nats.Conn { return conn })
		require.Eventually(t, func() bool {
			return conn.LastError() != nil
		}, time.Minute, 10*time.Millisecond)
		joinConn(t, conn, "c", newService())
		assert.Nil(t, logOf(t, admin).CachedInfo().Config.RePublish)
	})
	for _, right := range []string{
		`"$JS.API.STREAM.CREATE.PUSH_LOG", `, `"$KV.push_snapshots.>", `,
		`"$JS.API.DIRECT.GET.KV_push_snapshots", `, `"_INBOX.>"`,
	} {
		t.Run("without "+right, func(t *testing.T) {
			t.Parallel()
			s := configured(t, right, "")
			began := time.Now()
			err := joinErr(t, 2*time.Minute, dial(t, s, user), "a")
			require.ErrorIs(t, err, ErrConfig)
			assert.ErrorContains(t, err, strings.TrimSuffix(strings.Trim(right, `", `), ">"))
			assert.Less(t, time.Since(began), time.Minute)
		})
	}
}

func logOf(t *testing.T, conn *nats.Conn) jetstream.Stream {
	t.Helper()
	js := manage(t, conn)
	s, err := js.Stream(t.Context(), "PUSH_LOG")
	require.NoError(t, err)
	return s
}

// asBefore creates a log as earlier versions did, without the setting that
// makes NATS forward events to owners.
func asBefore(t *testing.T, conn *nats.Conn) {
	t.Helper()
	cfg := logOf(t, conn).CachedInfo().Config
	require.NotNil(t, cfg.RePublish)
	cfg.RePublish = nil
	js := manage(t, conn)
	_, err := js.UpdateStream(t.Context(), cfg)
	require.NoError(t, err)
}

// TestLogOfOlderVersion uses a log that an earlier version has created. NATS
// forwards events to owners as soon as a node joins that may change the log.
// Until then, the nodes announce events.
func TestLogOfOlderVersion(t *testing.T) {
	skipShort(t)
	t.Parallel()
	srv := start(t, embedded.Config{})
	a := join(t, srv, "a", newService(), func(c *Config) {
		c.Wait, c.Lease = true, time.Second
	})
	asBefore(t, srv.Conn())
	handle(t, a, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	handle(t, a, push.PushEnable{Session: session("s1"), Key: phone})
	// Until the node has noticed the change, which can take long on a busy
	// machine.
	for try := 0; ; try++ {
		began := time.Now()
		for i := range 20 {
			handle(t, a, message(itoa(try)+"-"+itoa(i)))
		}
		if time.Since(began) < 5*time.Second {
			break
		}
		require.Less(t, try, 20,
			"20 events would take ten seconds, with nobody who says that there is something")
	}
	join(t, srv, "b", newService())
	require.Eventually(t, func() bool {
		return logOf(t, srv.Conn()).CachedInfo().Config.RePublish != nil
	}, time.Minute, 10*time.Millisecond)
	for i := range 20 {
		handle(t, a, message("again "+itoa(i)))
	}
}

// TestDomain connects the nodes to a leaf node without JetStream. The hub has
// JetStream in a domain.
func TestDomain(t *testing.T) {
	skipShort(t)
	t.Parallel()
	hub := ownNATS(t, func(o *server.Options) {
		o.JetStreamDomain, o.LeafNode.Host, o.LeafNode.Port = "hub", "127.0.0.1", server.RANDOM_PORT
	})
	info, err := hub.Varz(nil)
	require.NoError(t, err)
	leaf := ownNATS(t, func(o *server.Options) {
		o.JetStream, o.ServerName = false, "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{
			{URLs: []*url.URL{
				{Scheme: "nats", Host: net.JoinHostPort("127.0.0.1", itoa(info.LeafNode.Port))},
			}},
		}
	})
	require.Eventually(t, func() bool {
		return leaf.NumLeafNodes() == 1
	}, time.Minute, 10*time.Millisecond)
	works(t, func() *nats.Conn { return dial(t, leaf) }, func(c *Config) {
		c.Domain = "hub"
	})
}

func itoa(n int) string { return big.NewInt(int64(n)).String() }

// TestCredentials connects with credentials over TLS. The account requires a
// limit for each stream.
func TestCredentials(t *testing.T) {
	skipShort(t)
	t.Parallel()
	cert, roots := certificate(t)
	key := func(make func() (nkeys.KeyPair, error)) (nkeys.KeyPair, string) {
		k, err := make()
		require.NoError(t, err)
		public, err := k.PublicKey()
		require.NoError(t, err)
		return k, public
	}
	operator, operatorID := key(nkeys.CreateOperator)
	account, accountID := key(nkeys.CreateAccount)
	user, userID := key(nkeys.CreateUser)
	_, systemID := key(nkeys.CreateAccount)
	op := jwt.NewOperatorClaims(operatorID)
	claims := jwt.NewAccountClaims(accountID)
	claims.Limits.JetStreamLimits = jwt.JetStreamLimits{
		DiskStorage: 1 << 30, Streams: -1, Consumer: -1, MaxBytesRequired: true,
	}
	token, err := claims.Encode(operator)
	require.NoError(t, err)
	system, err := jwt.NewAccountClaims(systemID).Encode(operator)
	require.NoError(t, err)
	accounts := &server.MemAccResolver{}
	require.NoError(t, accounts.Store(accountID, token))
	require.NoError(t, accounts.Store(systemID, system))
	s := ownNATS(t, func(o *server.Options) {
		o.TrustedOperators, o.AccountResolver, o.SystemAccount = []*jwt.OperatorClaims{op},
			accounts, systemID
		o.TLS, o.TLSConfig = true, &tls.Config{Certificates: []tls.Certificate{cert}}
	})
	userToken, err := jwt.NewUserClaims(userID).Encode(account)
	require.NoError(t, err)
	seed, err := user.Seed()
	require.NoError(t, err)
	creds, err := jwt.FormatUserConfig(userToken, seed)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "push.creds")
	require.NoError(t, os.WriteFile(file, creds, 0o600))
	var conn *nats.Conn
	works(t, func() *nats.Conn {
		conn = dial(t, s, nats.UserCredentials(file), nats.Secure(&tls.Config{RootCAs: roots}))
		return conn
	})
	js := manage(t, conn)
	log, err := js.Stream(t.Context(), "PUSH_LOG")
	require.NoError(t, err)
	assert.EqualValues(t, 1<<29, log.CachedInfo().Config.MaxBytes)
}

func certificate(t *testing.T) (tls.Certificate, *x509.CertPool) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	c := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, &key.PublicKey, key)
	require.NoError(t, err)
	c, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(c)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, roots
}
