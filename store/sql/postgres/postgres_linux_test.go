package postgres

import (
	"crypto/tls"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/double"
)

// publicCert stands for a certificate that the system trusts. A process reads
// the system's roots only once, so all runs of a test need the same one.
var publicCert = double.Certificate("other.example")

// TestVerifyCAWithoutRoot checks that the public certificate of one host is not
// accepted for another (GHSA-w722-7wvf-5whx).
func TestVerifyCAWithoutRoot(t *testing.T) {
	home := t.TempDir()
	roots := filepath.Join(home, "roots.pem")
	block := &pem.Block{Type: "CERTIFICATE", Bytes: publicCert.Certificate[0]}
	require.NoError(t, os.WriteFile(roots, pem.EncodeToMemory(block), 0o600))
	t.Setenv("SSL_CERT_FILE", roots)
	t.Setenv("PGSSLROOTCERT", "")
	t.Setenv("HOME", home)

	listener, err := tls.Listen("tcp", "127.0.0.1:0",
		&tls.Config{Certificates: []tls.Certificate{publicCert}})
	require.NoError(t, err)
	defer listener.Close()
	handshake := func(host string) error {
		config, err := parse("postgres://xmpp@" + host + "/push?sslmode=verify-ca")
		require.NoError(t, err)
		go func() {
			if conn, err := listener.Accept(); err == nil {
				defer conn.Close()
				_ = conn.(*tls.Conn).Handshake()
			}
		}()
		conn, err := net.Dial("tcp", listener.Addr().String())
		require.NoError(t, err)
		defer conn.Close()
		return tls.Client(conn, config.TLSConfig).Handshake()
	}
	assert.NoError(t, handshake("other.example"))
	assert.ErrorContains(t, handshake("db.example"), "not db.example")
}
