//go:debug x509usefallbackroots=1

package site

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"flag"
	"log"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const ownDomain = "chat.example.org"

// A signer is a certificate with its key.
type signer struct {
	*x509.Certificate
	key ed25519.PrivateKey
}

// sign returns a new certificate. If by is nil, it signs itself.
func sign(by *signer, name string, isCA bool, life time.Duration) *signer {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotAfter: time.Now().Add(life), IsCA: isCA, BasicConstraintsValid: true,
	}
	if by == nil {
		by = &signer{template, private}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, by.Certificate, public, by.key)
	if err != nil {
		panic(err)
	}
	c, _ := x509.ParseCertificate(der)
	return &signer{c, private}
}

func (s *signer) pem() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Raw}))
}

// issuer returns an intermediate certificate, whose root the process trusts.
var issuer = sync.OnceValue(func() *signer {
	root := sign(nil, "root", true, 24*time.Hour)
	roots := x509.NewCertPool()
	roots.AddCert(root.Certificate)
	x509.SetFallbackRoots(roots)
	return sign(root, "issuer", true, 24*time.Hour)
})

// An operator has the files of a public server.
type operator struct {
	*testing.T
	dir string
	log bytes.Buffer
}

func newOperator(t *testing.T) *operator {
	o := &operator{T: t, dir: t.TempDir()}
	log.SetOutput(&o.log)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	o.write("accounts", "juliet:secret\n")
	o.renew()
	return o
}

func (o *operator) write(name, text string) {
	require.NoError(o, os.WriteFile(filepath.Join(o.dir, name), []byte(text), 0o600))
}

// install writes the key of leaf, and the text of a chain.
func (o *operator) install(leaf *signer, chain string) {
	key, err := x509.MarshalPKCS8PrivateKey(leaf.key)
	require.NoError(o, err)
	o.write("key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	o.write("chain", chain)
}

// renew installs a good certificate.
func (o *operator) renew() *signer {
	leaf := sign(issuer(), ownDomain, false, time.Hour)
	o.install(leaf, leaf.pem()+issuer().pem())
	return leaf
}

func (o *operator) start(more ...string) (Options, error) {
	args, flags := os.Args, flag.CommandLine
	defer func() { os.Args, flag.CommandLine = args, flags }()
	flag.CommandLine = flag.NewFlagSet("embed", flag.PanicOnError)
	os.Args = append([]string{"embed", "-dir", o.dir, "-domain", ownDomain,
		"-certificate", filepath.Join(o.dir, "chain"),
		"-key", filepath.Join(o.dir, "key")}, more...)
	return ParseFlags("example.com")
}

// uses checks which certificate a server presents.
func (o *operator) uses(options Options, want *signer) {
	o.Helper()
	c, err := options.Certificate()
	require.NoError(o, err)
	assert.True(o, c.Leaf.Equal(want.Certificate))
}

func TestSpoiltCertificate(t *testing.T) {
	next := sign(issuer(), ownDomain, false, time.Hour)
	expired := sign(issuer(), ownDomain, false, -time.Hour)
	foreign := sign(issuer(), "example.net", false, time.Hour)
	for name, c := range map[string]struct {
		key    *signer
		chain  string
		cause  string
		starts bool
	}{
		"only the key is new": {next, expired.pem(), "does not match", false},
		"half written":        {next, next.pem()[:100], "PEM", false},
		"of another domain":   {foreign, foreign.pem() + issuer().pem(), "example.net", false},
		"without its chain":   {next, next.pem(), "chain is missing", true},
		"expired":             {expired, expired.pem() + issuer().pem(), "has expired", true},
	} {
		t.Run(name, func(t *testing.T) {
			o := newOperator(t)
			options, err := o.start()
			require.NoError(t, err)
			good := o.renew()
			o.uses(options, good)
			require.Empty(t, o.log.String())

			o.install(c.key, c.chain)
			o.uses(options, good)
			assert.Contains(t, o.log.String(), c.cause)

			o.log.Reset()
			_, err = o.start()
			if c.starts {
				assert.NoError(t, err)
				assert.Contains(t, o.log.String(), c.cause)
			} else {
				assert.ErrorContains(t, err, c.cause)
			}
			o.uses(options, o.renew())
		})
	}
}

func TestRenewalByPrivateAuthority(t *testing.T) {
	o := newOperator(t)
	install := func(life time.Duration) *signer {
		leaf := sign(nil, ownDomain, false, life)
		o.install(leaf, leaf.pem())
		return leaf
	}
	install(time.Hour)
	options, err := o.start()
	require.NoError(t, err)
	renewed := install(time.Hour)
	o.uses(options, renewed)
	install(-time.Hour)
	o.uses(options, renewed)
}

func TestCertificateAsEditorsSaveIt(t *testing.T) {
	leaf := sign(issuer(), ownDomain, false, time.Hour)
	first, second := leaf.pem(), issuer().pem()
	for name, chain := range map[string]string{
		"byte-order mark":     "\uFEFF" + first + second,
		"two of them":         "\uFEFF" + first + "\uFEFF" + second,
		"no line end between": first[:len(first)-1] + second,
		"no line end at last": first + second[:len(second)-1],
	} {
		o := newOperator(t)
		o.install(leaf, chain)
		_, err := o.start()
		assert.NoError(t, err, name)
		assert.Empty(t, o.log.String(), name)
	}
}

func TestFileOfAccounts(t *testing.T) {
	o := newOperator(t)
	o.write("accounts", "\uFEFFJuliet:a:b \r\n\r\n#tybalt:secret\r\nromeo: c d")
	options, err := o.start()
	require.NoError(t, err)
	want := map[string]string{"juliet@" + ownDomain: "a:b", "romeo@" + ownDomain: "c d"}
	assert.Equal(t, want, options.Users)

	for _, line := range []string{"xyzzy", "romeo:", ":xyzzy", "a@b:xyzzy", "JULIET:xyzzy"} {
		o.write("accounts", "juliet:secret\n"+line)
		_, err := o.start()
		require.ErrorContains(t, err, "line 2", line)
		assert.NotContains(t, err.Error(), "xyzzy")
	}
}

// With another password than the one that was meant, no app could log in,
// and the start would sign the account out.
func TestFileOfAccountsIsNotMisread(t *testing.T) {
	o := newOperator(t)
	for text, want := range map[string]string{
		"a:b\nromeo:s3cret\xfc\r\n":           "line 2.*UTF-8",
		"a:b\nromeo:s3cret\uFFFD":             "line 2.*UTF-8",
		"a\x00:\x00b\x00\r\x00\n\x00":         "line 1.*UTF-8",
		"a:b\nromeo:s3cret\rnurse:s3cret\r":   "line 2.*CR",
		"a:b\n# a note\rromeo:s3cret":         "line 2.*CR",
		"a:b\nromeo:s3cret # his phone":       "line 2.*comment",
		"a:b\nromeo:s3cret\t#his phone":       "line 2.*comment",
		"a:b\nromeo:s3cret\u00a0# his phone":  "line 2.*comment",
		"a:b\nromeo s3cret:s3cret":            "line 2",
		"\xff\xfea\x00:\x00b\x00\r\x00\n\x00": "line 1.*UTF-8",
	} {
		o.write("accounts", text)
		_, err := o.start()
		require.Error(t, err, "%q", text)
		assert.Regexp(t, want, err.Error())
		assert.NotContains(t, err.Error(), "s3cret")
	}

	o.write("accounts", "# f\xfcr: all # of us\njuliet:no.#1: ü\r\nromeo: #c\r")
	options, err := o.start()
	require.NoError(t, err)
	want := map[string]string{"juliet@" + ownDomain: "no.#1: ü", "romeo@" + ownDomain: "#c"}
	assert.Equal(t, want, options.Users)
}

// A server without accounts would sign everybody out.
func TestFirstStartCreatesFileOfAccounts(t *testing.T) {
	o := newOperator(t)
	file := filepath.Join(o.dir, "accounts")
	require.NoError(t, os.Remove(file))
	for range 2 {
		_, err := o.start()
		assert.ErrorContains(t, err, file)
	}
	info, err := os.Stat(file)
	require.NoError(t, err)
	if runtime.GOOS != "windows" {
		assert.Zero(t, info.Mode()&0o077, "only its owner can read it")
	}
}

// Each user of the machine can read the command line of a running server.
func TestCommandLineTakesNoPassword(t *testing.T) {
	_, err := newOperator(t).start("juliet:xyzzy")
	require.Error(t, err)
	assert.NotContains(t, err.Error(), "xyzzy")
}
