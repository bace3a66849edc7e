package oddity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/webpush"
)

// This file contains the push services and the vendors. They open no socket.

// maxPayload is the limit of Web Push, FCM and APNs, in bytes.
const maxPayload = 4096

// services stands in for all push services. The test fails if they get a
// request that is malformed or too large.
type services struct {
	t      *testing.T
	keys   *device.Device // of all devices
	router push.Router
	server *httptest.Server
	isDown atomic.Bool

	mu     sync.Mutex
	alerts map[string][]string // the payloads of the accepted alerts, by token
}

func newServices(t *testing.T) *services {
	s := &services{t: t, keys: device.New(), alerts: make(map[string][]string)}
	s.router.Send = s.receiveStanza
	s.server = httptest.NewTestServer(t, s)
	return s
}

// newPublisher returns a Publisher for the services of XMPP and of Web Push.
func (s *services) newPublisher() *webpush.Publisher {
	transport := s.server.Client().Transport.(*http.Transport)
	roots := x509.NewCertPool()
	roots.AddCert(s.server.Certificate())
	key, err := webpush.GenerateKey()
	require.NoError(s.t, err)
	p, err := webpush.New(webpush.Config{
		Next: &s.router, Key: key, Contact: "mailto:admin@example.com", Roots: roots,
		Networks: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")},
		Resolve: func(context.Context, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
		},
		Dial: func(ctx context.Context, _ netip.AddrPort) (net.Conn, error) {
			conn, err := transport.DialTLSContext(ctx, "tcp", "")
			if err != nil {
				return nil, err
			}
			return conn.(*tls.Conn).NetConn(), nil // the Publisher adds TLS itself
		},
	})
	require.NoError(s.t, err)
	s.t.Cleanup(p.Close)
	return p
}

// accept records a request, unless the services are down.
func (s *services) accept(token, payload string, isAlert bool) bool {
	if s.isDown.Load() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if isAlert {
		s.alerts[token] = append(s.alerts[token], payload)
	}
	return true
}

// takeAlerts returns a device's alerts since the last call.
func (s *services) takeAlerts(token string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer delete(s.alerts, token)
	return s.alerts[token]
}

func (s *services) decrypt(secret []byte) string {
	assert.LessOrEqual(s.t, len(secret), maxPayload)
	if len(secret) == 0 {
		return ""
	}
	plain, err := s.keys.Read(secret)
	assert.NoError(s.t, err)
	return plain
}

// receiveStanza is the push service of XEP-0357 and of Push 2.0.
func (s *services) receiveStanza(_ context.Context, to string, stanza []byte) error {
	var p struct {
		ID      string `xml:"id,attr"`
		Publish struct {
			Node     string `xml:"node,attr"`
			Priority string `xml:"item>notification>priority"` // of Tigase
			Payload  string `xml:"item>notification>encrypted"`
		} `xml:"pubsub>publish"`
		Client   string `xml:"notification>client"`
		Priority string `xml:"notification>priority"`
		Payload  string `xml:"notification>encrypted>payload"`
	}
	assert.NoError(s.t, xml.Unmarshal(stanza, &p))
	assert.LessOrEqual(s.t, len(p.Publish.Payload), maxPayload)
	payload := string(stanza)
	isAlert := p.Publish.Priority == "high" || strings.Contains(payload, "last-message-body")
	if p.Client != "" {
		secret, err := base64.StdEncoding.DecodeString(p.Payload)
		assert.NoError(s.t, err)
		payload = s.decrypt(secret)
		isAlert = p.Priority != "low"
	}
	if !s.accept(p.Publish.Node+p.Client, payload, isAlert) {
		return push.ErrNotReached
	}
	if p.Client == "" { // Push 2.0 answers only with errors
		s.router.Reply(to, p.ID, nil)
	}
	return nil
}

// ServeHTTP is FCM, APNs and a service of Web Push.
func (s *services) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil { // a call has interrupted the request
		return
	}
	token := path.Base(r.URL.Path)
	payload := string(body)
	var isAlert bool
	switch r.Host {
	case "fcm.invalid":
		var fcm struct {
			Message struct {
				Token   string
				Data    json.RawMessage
				Android struct{ Priority string }
			}
		}
		assert.NoError(s.t, json.Unmarshal(body, &fcm))
		assert.LessOrEqual(s.t, len(fcm.Message.Data), maxPayload)
		token = fcm.Message.Token
		isAlert = fcm.Message.Android.Priority == "high"
	case "apns.invalid":
		assert.True(s.t, json.Valid(body))
		assert.LessOrEqual(s.t, len(body), maxPayload)
		isAlert = r.Header.Get("apns-push-type") == "alert"
	default:
		payload = s.decrypt(body)
		isAlert = r.Header.Get("Urgency") == "high"
	}
	if !s.accept(token, payload, isAlert) {
		w.WriteHeader(http.StatusBadGateway)
	}
}
