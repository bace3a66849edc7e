package sqlstore_test

import (
	"bytes"
	"context"
	"crypto/ecdh"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
	"github.com/xmpp-push/push/webpush"
)

// storedBrowser runs an Engine with the database and the server's key from a
// folder. It returns a browser, which is already registered there, and the
// messages that the browser's push service receives.
func storedBrowser(t *testing.T,
	dir string) (*push.Engine, *device.Device, <-chan *http.Request) {
	private, err := ecdh.P256().NewPrivateKey(bytes.Repeat([]byte{7}, 32))
	require.NoError(t, err)
	received := make(chan *http.Request, 1)
	service := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		w.WriteHeader(http.StatusCreated)
		received <- r
	}))
	t.Cleanup(service.Close)
	roots := x509.NewCertPool()
	roots.AddCert(service.Certificate())
	key, err := webpush.KeyFile(filepath.Join(dir, "webpush.key"))
	require.NoError(t, err)
	p, err := webpush.New(webpush.Config{
		Next: push.PublisherFunc(func(context.Context, *push.Notification) error {
			panic("not a browser")
		}),
		Key: key, Contact: "mailto:admin@example.com", Roots: roots,
		Resolve: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
		},
		Networks: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
		// The port differs from the stored one.
		Dial: func(ctx context.Context, _ netip.AddrPort) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", service.Listener.Addr().String())
		},
	})
	require.NoError(t, err)
	db, err := sqlite.Open(filepath.Join(dir, "push.db"))
	require.NoError(t, err)
	store, err := sqlstore.Open(t.Context(), db, sqlstore.SQLite, nil)
	require.NoError(t, err)
	e, err := push.New(push.Config{Host: "example.com", Publisher: p, Store: store})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, e.Close(context.Background()))
		require.NoError(t, db.Close())
	})
	return e, &device.Device{Private: private, Secret: bytes.Repeat([]byte{9}, 16)}, received
}

// TestStoredBrowser notifies a browser that was registered with version
// 59fc106. Its push service knows the server by the key that was stored then.
func TestStoredBrowser(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/browser-59fc106")))
	e, d, received := storedBrowser(t, dir)
	st, err := push.ParseStanza(
		"m1", []byte(`<message from="romeo@example.net" to="juliet@example.com" type="chat"><body>Hi</body></message>`))
	require.NoError(t, err)
	_, err = e.Handle(t.Context(), push.Offline{Account: "juliet@example.com", Stanza: st})
	require.NoError(t, err)
	select {
	case r := <-received:
		require.Equal(t, "/juliet", r.URL.Path)
		body, err := io.ReadAll(r.Body)
		require.NoError(t, err)
		text, err := d.Read(body)
		require.NoError(t, err)
		require.Contains(t, text, `"body":"Hi"`)
		_, key, _ := strings.Cut(r.Header.Get("Authorization"), ", k=")
		require.Equal(t,
			"BArx4SV3TJpaYDgDlEaABC0UAPTURHChoXP2FJYsYcKBj6EQpTaIgDWiyn9SgXgV5ZeKP64l4Of8yinvtfRZuR8", key)
	case <-time.After(20 * time.Second):
		t.Fatal("the push service received nothing")
	}
}
