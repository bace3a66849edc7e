package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/double"
)

const byteOrderMark = "\ufeff"

// written returns the name of a new file with a text.
func written(t *testing.T, text string) string {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

func TestAccountsFile(t *testing.T) {
	for _, text := range []string{
		"juliet:a b\nromeo:c:d",
		"# a note\njuliet:a b\n#nurse:x\nromeo: c:d\n",
		byteOrderMark + "Juliet:a b\r\n\r\n romeo:c:d \r\n",
	} {
		passwords, err := readAccounts(written(t, text))
		require.NoError(t, err)
		assert.Equal(t, map[string]string{"juliet": "a b", "romeo": "c:d"}, passwords)
	}
	for text, want := range map[string]string{
		"\n":                          "NAME:PASSWORD",
		"juliet:s3cret\n\ns3cret":     "line 3",
		"juliet:":                     "line 1",
		":s3cret":                     "line 1",
		"juliet@example.com:s3cret":   "line 1",
		strings.Repeat("\n", 1<<20+1): "more than 1 MB",
	} {
		_, err := readAccounts(written(t, text))
		require.ErrorContains(t, err, want)
		assert.NotContains(t, err.Error(), "s3cret")
	}
}

// With another password than the one that was meant, no app could log in.
func TestAccountsFileIsNotMisread(t *testing.T) {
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
		_, err := readAccounts(written(t, text))
		require.Error(t, err, "%q", text)
		assert.Regexp(t, want, err.Error())
		assert.NotContains(t, err.Error(), "s3cret")
	}

	passwords, err := readAccounts(written(t, "# f\xfcr: all # of us\njuliet:no.#1: ü\r\nromeo: #c\r"))
	require.NoError(t, err)
	assert.Equal(t, map[string]string{"juliet": "no.#1: ü", "romeo": "#c"}, passwords)
}

// issued is a certificate with its key.
type issued struct {
	template  *x509.Certificate
	private   ed25519.PrivateKey
	cert, key string // in PEM
}

// issue returns a certificate that can issue others. If by is nil, it is
// self-signed.
func issue(t *testing.T, by *issued, validFor time.Duration) *issued {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	c := &issued{private: private, template: &x509.Certificate{
		Subject: pkix.Name{CommonName: "for " + validFor.String()},
		IsCA:    true, BasicConstraintsValid: true, NotAfter: time.Now().Add(validFor),
	}}
	if by == nil {
		by = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c.template, by.template, public, by.private)
	require.NoError(t, err)
	c.cert = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	der, err = x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	c.key = string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	return c
}

// logOfStart starts and stops the program, and returns its log.
func logOfStart(t *testing.T, cert, key string) string {
	var out double.Log
	defer log.SetOutput(log.Writer())
	log.SetOutput(&out)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, run(ctx, options{
		domain: "example.com", cert: written(t, cert), key: written(t, key),
		userFile: written(t, "juliet:pw"), listen: "127.0.0.1:0", s2s: "127.0.0.1:0",
	}))
	return out.String()
}

// root is the only authority that the tests trust. A process can set that once.
var root *issued

func TestCertificateFiles(t *testing.T) {
	t.Setenv("GODEBUG", "x509usefallbackroots=1")
	if root == nil {
		root = issue(t, nil, 72*time.Hour)
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(root.cert))
		x509.SetFallbackRoots(roots)
	}
	middle := issue(t, root, 48*time.Hour)
	leaf := issue(t, middle, time.Hour)
	for name, chain := range map[string]string{
		"plain":            leaf.cert + middle.cert,
		"byte-order marks": byteOrderMark + leaf.cert + byteOrderMark + middle.cert,
		"missing line end": strings.TrimSpace(leaf.cert) + middle.cert,
	} {
		assert.NotContains(t, logOfStart(t, chain, byteOrderMark+leaf.key), "x509", name)
	}

	assert.Regexp(t, "chain.*unknown authority", logOfStart(t, leaf.cert, leaf.key))
	old := issue(t, middle, -time.Hour)
	assert.Contains(t, logOfStart(t, old.cert+middle.cert, old.key), "expired")
}
