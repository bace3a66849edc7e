package apps

import (
	"context"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/webpush"
)

// This file contains the push services. They open no socket.

const (
	otherService   = "other.example.net" // of her other devices
	browserService = "web.example.com"   // the certificate of httptest covers it
)

// start starts the library, and lets the phone log in with push.
func (w *world) start() {
	cfg := push.Config{Host: "example.com", Publisher: w, Logger: slog.New(slog.DiscardHandler)}
	cfg.Store = push.NewMemoryStore()
	switch w.kind.request {
	case "":
		w.startOwnApp(cfg)
		return
	case enableBrowser:
		cfg.Publisher = w.startWebPush()
	}
	host, _, err := pushhost.New(cfg, push.New)
	require.NoError(w, err)
	w.host = host
	w.phone = w.login("phone")
	w.enable(w.phone, w.kind.request)
}

func (w *world) startOwnApp(cfg push.Config) {
	token := func(context.Context) (string, error) { return "made-up", nil }
	cfg.Policy.CarryStanzas = true
	host, _, devices, err := ownapp.Start(ownapp.Config{
		IncludeSender: true,
		FCM: []ownapp.App{{Service: "fcm.example.com", AccessToken: token,
			URL: "https://fcm.invalid/v1/projects/chat/messages:send"}},
		APNs: []ownapp.App{{Service: "apns.example.com", AccessToken: token,
			URL: "https://apns.invalid", BundleID: "com.example.chat"}},
		SharedTokens: true,
		Client:       &http.Client{Transport: w},
	}, cfg, push.New)
	require.NoError(w, err)
	w.host = host
	tokens := ownapp.Tokens{Service: w.kind.name + ".example.com", Token: "aa01", VoIP: "bb02"}
	require.NoError(w, devices.Register(w.Context(), juliet, "phone", tokens))
	w.phone = w.login("phone")
}

func (w *world) startWebPush() push.Publisher {
	listener := make(pipes)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: w}}
	server.StartTLS()
	w.Cleanup(server.Close)
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	key, err := webpush.GenerateKey()
	require.NoError(w, err)
	loopback := netip.MustParsePrefix("127.0.0.1/32")
	publisher, err := webpush.New(webpush.Config{
		Next:     w,
		Key:      key,
		Contact:  "mailto:admin@example.org",
		Services: []string{browserService},
		Networks: []netip.Prefix{loopback},
		Resolve: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{loopback.Addr()}, nil
		},
		Dial:  listener.dial,
		Roots: roots,
	})
	require.NoError(w, err)
	return publisher
}

// Publish is a push service of XMPP.
func (w *world) Publish(_ context.Context, n *push.Notification) error {
	if n.Service == otherService {
		return nil
	}
	for _, part := range n.Split() {
		w.packets <- packet{body: string(part.AppendStanza(nil, "example.com", "p"))}
	}
	return nil
}

// ServeHTTP is the push service of a browser.
func (w *world) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	assert.NoError(w, err)
	w.packets <- packet{header: r.Header, body: string(body)}
}

// RoundTrip is the push service of Apple and of Google.
func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	reply := httptest.NewRecorder()
	w.ServeHTTP(reply, r)
	return reply.Result(), nil
}

// pipes is a net.Listener that works in virtual time.
type pipes chan net.Conn

func (p pipes) dial(context.Context, netip.AddrPort) (net.Conn, error) {
	client, server := net.Pipe()
	p <- server
	return client, nil
}

func (p pipes) Accept() (net.Conn, error) {
	conn, isOpen := <-p
	if !isOpen {
		return nil, net.ErrClosed
	}
	return conn, nil
}

// Close does nothing if p is closed, because httptest calls it twice.
func (p pipes) Close() error {
	select {
	case <-p:
	default:
		close(p)
	}
	return nil
}

func (p pipes) Addr() net.Addr { return &net.TCPAddr{} }
