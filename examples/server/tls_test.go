package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// issued is a certificate with its key.
type issued struct {
	*x509.Certificate
	private   *ecdsa.PrivateKey
	cert, key string // in PEM
}

// issue returns a certificate for a domain, or for an authority if the name
// ends with "CA". If by is nil, it is self-signed.
func issue(t testing.TB, by *issued, name string, changes ...func(*x509.Certificate)) *issued {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	c := &issued{private: key, Certificate: &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, BasicConstraintsValid: true,
		IsCA:      strings.HasSuffix(name, "CA"),
		NotBefore: time.Now().Add(-48 * time.Hour), NotAfter: time.Now().Add(48 * time.Hour),
	}}
	if !c.IsCA {
		c.DNSNames, c.ExtKeyUsage = []string{name}, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	}
	for _, change := range changes {
		change(c.Certificate)
	}
	if by == nil {
		by = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c.Certificate, by.Certificate, key.Public(),
		by.private)
	require.NoError(t, err)
	c.Certificate, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	private, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	c.cert, c.key = string(toPEM("CERTIFICATE", der)), string(toPEM("EC PRIVATE KEY", private))
	return c
}

// written returns the name of a new file with a text.
func written(t testing.TB, text string) string {
	file := filepath.Join(t.TempDir(), "file.pem")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

// withTLS returns a server for example.com with a certificate, and its log.
func withTLS(files ...string) (*Server, *output, error) {
	log := new(output)
	s := &Server{domain: "example.com", log: slog.New(slog.NewTextHandler(log, nil))}
	return s, log, s.UseTLS(files...)
}

// TestCertificateFiles reads a certificate in the forms that people have.
func TestCertificateFiles(t *testing.T) {
	root := issue(t, nil, "Root CA")
	middle := issue(t, root, "Middle CA")
	leaf, other := issue(t, middle, "example.com"), issue(t, middle, "example.net")
	const bom = "\ufeff"
	all := leaf.cert + middle.cert + leaf.key
	wide, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(bom+all)))
	private, _ := x509.MarshalPKCS8PrivateKey(leaf.private)
	for name, texts := range map[string][]string{
		"together":             {all},
		"apart":                {leaf.cert + middle.cert, leaf.key},
		"flags swapped":        {leaf.key, leaf.cert + middle.cert},
		"same file twice":      {all, all},
		"key and issuer first": {leaf.key + middle.cert + leaf.cert},
		"another certificate":  {other.cert + all},
		"byte order marks":     {bom + leaf.cert + bom + middle.cert, bom + leaf.key},
		"CRLF":                 {strings.ReplaceAll(all, "\n", "\r\n")},
		"UTF-16":               {string(wide)},
		"indented":             {strings.ReplaceAll("\n"+all, "\n", "\n  ")},
		"no line ends":         {strings.ReplaceAll(all, "\n", "")},
		"other text":           {"Bag Attributes\n" + string(toPEM("EC PARAMETERS", []byte{6, 0})) + all + "# end"},
		"key in DER":           {leaf.cert + middle.cert, string(private)},
		"certificate in DER":   {string(leaf.Raw), middle.cert + leaf.key},
	} {
		var files []string
		for _, text := range texts {
			files = append(files, written(t, text))
		}
		if s, log, err := withTLS(files...); assert.NoError(t, err, name) {
			assert.Equal(t, [][]byte{leaf.Raw, middle.Raw}, s.certificate.current.Certificate, name)
			assert.Contains(t, s.certificate.String(),
				`a certificate of "CN=Middle CA", valid until 2`, name)
			assert.Empty(t, log.String(), name)
		}
	}
	legacy := strings.Replace(leaf.key, "\n",
		"\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n", 1)
	huge := all + strings.Repeat("\n", 1<<20)
	for text, want := range map[string]string{
		huge:                  "has more than 1 MB",
		"":                    "is empty",
		leaf.key:              "found no certificate",
		leaf.cert:             "found no private key; name its file with -key",
		leaf.cert + other.key: "no private key that belongs",
		leaf.cert + legacy:    "the private key is encrypted",
		leaf.cert + strings.ReplaceAll(leaf.key, "EC ", "ENCRYPTED "): "the private key is encrypted",
		all[:len(all)-40]: `"BEGIN EC PRIVATE KEY" is damaged`,
	} {
		file := written(t, text)
		_, _, err := withTLS(file)
		assert.ErrorContains(t, err, want)
		assert.ErrorContains(t, err, file)
	}
}

func FuzzParseCertificate(f *testing.F) {
	c := issue(f, nil, "example.com")
	f.Add([]byte(c.cert), []byte(c.key))
	f.Add(c.Raw, []byte("-----BEGIN X-----"))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		pair, err := parseCertificate([][]byte{a, b})
		if err == nil {
			assert.Equal(t, pair.Leaf.Raw, pair.Certificate[0],
				"the chain does not begin with the server's certificate")
		}
	})
}

// TestCertificateWarnings uses certificates that clients will refuse.
func TestCertificateWarnings(t *testing.T) {
	for want, change := range map[string]func(*x509.Certificate){
		"valid for example.net, not example.com": func(c *x509.Certificate) {
			c.DNSNames[0] = "example.net"
		},
		"expired": func(c *x509.Certificate) {
			c.NotAfter = time.Now().Add(-time.Hour)
		},
		"not yet valid": func(c *x509.Certificate) {
			c.NotBefore = time.Now().Add(time.Hour)
		},
		"at most 825 days": func(c *x509.Certificate) {
			c.NotAfter = time.Now().AddDate(10, 0, 0)
		},
		"need the usage serverAuth": func(c *x509.Certificate) { c.ExtKeyUsage = nil },
	} {
		c := issue(t, nil, "example.com", change)
		_, log, err := withTLS(written(t, c.cert+c.key))
		require.NoError(t, err)
		assert.Contains(t, log.String(), want)
	}
}

// In an image without CA certificates, even a valid certificate is refused.
func TestCertificateWithoutAuthorities(t *testing.T) {
	c := issue(t, issue(t, nil, "Public CA"), "example.com")
	log := new(output)
	s := &Server{domain: "example.com", log: slog.New(slog.NewTextHandler(log, nil))}
	s.cfg.S2S = ":5269"
	s.cfg.Link.Roots = x509.NewCertPool()
	require.NoError(t, s.UseTLS(written(t, c.cert+c.key)))
	assert.Contains(t, log.String(), "this machine may lack CA certificates")
}

// TestCertificateRenewal replaces first the certificate and then its key, while
// clients connect.
func TestCertificateRenewal(t *testing.T) {
	old, next := issue(t, nil, "example.com"), issue(t, nil, "example.com")
	cert, key := written(t, old.cert), written(t, old.key)
	s, log, err := withTLS(cert, key)
	require.NoError(t, err)
	expect := func(want *issued) {
		t.Helper()
		for range 2 {
			expectInUse(t, s, want)
		}
	}
	require.NoError(t, os.Remove(cert))
	expect(old)
	require.NoError(t, os.WriteFile(cert, []byte(next.cert), 0o600))
	expect(old)
	require.NoError(t, os.WriteFile(key, []byte(next.key), 0o600))
	expect(next)
	assert.Equal(t, 2, strings.Count(log.String(), "the previous certificate stays in use"), log)
}

// expectInUse checks which certificate a client gets.
func expectInUse(t *testing.T, s *Server, want *issued) {
	t.Helper()
	pair, err := s.tls.GetCertificate(&tls.ClientHelloInfo{})
	require.NoError(t, err)
	assert.True(t, pair.Leaf.Equal(want.Certificate), "the wrong certificate is in use")
}

// The server was given cert.pem instead of fullchain.pem, and has no -s2s.
func TestMissingChainIsNamed(t *testing.T) {
	c := issue(t, issue(t, nil, "Middle CA"), "example.com")
	_, log, err := withTLS(written(t, c.cert+c.key))
	require.NoError(t, err)
	assert.Contains(t, log.String(), "whole chain")
}

func TestSpoiltRenewal(t *testing.T) {
	root := issue(t, nil, "Root CA")
	middle := issue(t, root, "Middle CA")
	old, next := issue(t, middle, "example.com"), issue(t, middle, "example.com")
	other := issue(t, middle, "example.net")
	expired := issue(t, middle, "example.com", func(c *x509.Certificate) {
		c.NotAfter = time.Now().Add(-time.Hour)
	})
	for _, s2s := range []string{"", ":5269"} {
		for cause, text := range map[string]string{
			"expired":     expired.cert + middle.cert + expired.key,
			"whole chain": next.cert + next.key,
			"example.net": other.cert + middle.cert + other.key,
		} {
			log := new(output)
			s := &Server{domain: "example.com", log: slog.New(slog.NewTextHandler(log, nil))}
			s.cfg.S2S = s2s
			s.cfg.Link.Roots = x509.NewCertPool()
			s.cfg.Link.Roots.AddCert(root.Certificate)
			file := written(t, old.cert+middle.cert+old.key)
			require.NoError(t, s.UseTLS(file))

			require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
			expectInUse(t, s, old)
			expectInUse(t, s, old)
			assert.Contains(t, log.String(), cause)
			assert.Equal(t, 1, strings.Count(log.String(), "\n"), log)

			require.NoError(t, os.WriteFile(file, []byte(next.cert+middle.cert+next.key), 0o600))
			expectInUse(t, s, next)
		}
	}
}

// A certificate of a private authority gets a warning, but can be renewed.
func TestRenewalByPrivateAuthority(t *testing.T) {
	root := issue(t, nil, "Private CA")
	old, next := issue(t, root, "example.com"), issue(t, root, "example.com")
	expired := issue(t, root, "example.com", func(c *x509.Certificate) {
		c.NotAfter = time.Now().Add(-time.Hour)
	})
	file := written(t, old.cert+old.key)
	s, _, err := withTLS(file)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(file, []byte(expired.cert+expired.key), 0o600))
	expectInUse(t, s, old)
	require.NoError(t, os.WriteFile(file, []byte(next.cert+next.key), 0o600))
	expectInUse(t, s, next)
}

// A renewal that has to wait takes over without another change of its file.
func TestRenewalWaitsOnlyWhileItIsWorse(t *testing.T) {
	for wait, change := range map[time.Duration]func(*x509.Certificate){
		2 * time.Hour: func(c *x509.Certificate) { // it becomes valid
			c.NotBefore = time.Now().Add(time.Hour)
		},
		49 * time.Hour: func(c *x509.Certificate) { // the old one expires
			c.DNSNames[0] = "example.net"
			c.NotAfter = time.Now().AddDate(0, 3, 0)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			old, next := issue(t, nil, "example.com"), issue(t, nil, "example.com", change)
			file := written(t, old.cert+old.key)
			s, _, err := withTLS(file)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(file, []byte(next.cert+next.key), 0o600))
			expectInUse(t, s, old)
			time.Sleep(wait)
			expectInUse(t, s, next)
		})
	}
}

// TestSelfSigned checks that Apple's devices can trust the server's own
// certificate, that it is the same after a restart, and that others cannot read
// its key.
func TestSelfSigned(t *testing.T) {
	file := filepath.Join(t.TempDir(), "new", "certificate.pem")
	var leaves []*x509.Certificate
	for range 2 {
		var o options
		o.Data = filepath.Dir(file)
		log := new(output)
		s := &Server{domain: "bücher.example", log: slog.New(slog.NewTextHandler(log, nil))}
		require.NoError(t, useTLS(s, &o))
		assert.Empty(t, log.String())
		assert.Equal(t, "a self-signed certificate", s.certificate.String())
		leaves = append(leaves, s.certificate.current.Leaf)
	}
	leaf := leaves[0]
	assert.True(t, leaf.Equal(leaves[1]), "the certificate is new after a restart")
	assert.True(t, slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageServerAuth))
	assert.Less(t, leaf.NotAfter.Sub(leaf.NotBefore), 825*24*time.Hour)
	st, err := os.Stat(file)
	if assert.NoError(t, err) && os.PathSeparator == '/' {
		assert.Equal(t, os.FileMode(0o600), st.Mode().Perm())
	}
}

// TestMistypedCertificate checks that the server does not start without the
// file that the operator has named.
func TestMistypedCertificate(t *testing.T) {
	for _, flag := range [][]string{nil, {"-key", "main.go"}, {"-s2s", "127.0.0.1:0"}} {
		file := filepath.Join(t.TempDir(), "fulchain.pem")
		said, code := serves(t,
			append(flag, "-certificate", file, "-c2s", "127.0.0.1:0", "-component", "127.0.0.1:0"))
		assert.Equal(t, 1, code)
		assert.Contains(t, said, "open "+file)
		assert.NoFileExists(t, file)
	}
}
