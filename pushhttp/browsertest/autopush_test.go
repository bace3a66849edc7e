package browsertest

import (
	"crypto/rand"
	"encoding/base64"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/websocket"
)

// autopush takes the place of Mozilla's push service. It serves one Firefox,
// which stays connected. The protocol is that of mozilla-services/autopush-rs
// (autoconnect/autoconnect-common/src/protocol.rs).
type autopush struct {
	socket    *httptest.Server // for Firefox
	endpoints *httptest.Server // for the XMPP server

	// busy delays the requests to the endpoints while the test holds it.
	busy sync.Mutex

	mu      sync.Mutex
	firefox *websocket.Conn
	keys    map[string]string // the server's key for each subscription, by channel
	held    chan object       // if not nil, it gets the messages instead of Firefox
}

const endpointPath = "/wpush/v2/"

func newAutopush(t *testing.T) *autopush {
	a := &autopush{keys: make(map[string]string)}
	a.socket = httptest.NewServer(websocket.Server{Handler: a.serveFirefox})
	t.Cleanup(a.socket.Close)
	a.endpoints = httptest.NewTLSServer(http.HandlerFunc(a.serveEndpoint))
	t.Cleanup(a.endpoints.Close)
	return a
}

// object is a JSON object.
type object = map[string]any

func (a *autopush) serveFirefox(conn *websocket.Conn) {
	for {
		var m struct{ MessageType, ChannelID, Key string }
		if websocket.JSON.Receive(conn, &m) != nil {
			return
		}
		reply := object{"messageType": m.MessageType, "status": http.StatusOK}
		a.mu.Lock()
		switch m.MessageType {
		case "hello":
			a.firefox = conn
			reply["uaid"] = "0123456789abcdef0123456789abcdef"
			reply["use_webpush"] = true
		case "register":
			a.keys[m.ChannelID] = strings.TrimRight(m.Key, "=")
			reply["channelID"] = m.ChannelID
			reply["pushEndpoint"] = a.endpoints.URL + endpointPath + m.ChannelID
		case "unregister":
			delete(a.keys, m.ChannelID)
			reply["channelID"] = m.ChannelID
		default: // an acknowledgement, for example
			reply = nil
		}
		a.mu.Unlock()
		if reply != nil && websocket.JSON.Send(conn, reply) != nil {
			return
		}
	}
}

func (a *autopush) serveEndpoint(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	a.busy.Lock()
	defer a.busy.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	channel := strings.TrimPrefix(r.URL.Path, endpointPath)
	key, ok := a.keys[channel]
	if !ok {
		w.WriteHeader(http.StatusGone)
		return
	}
	if !strings.HasSuffix(r.Header.Get("Authorization"), "k="+key) {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	message := object{
		"messageType": "notification", "channelID": channel, "version": rand.Text(),
		"data":    base64.RawURLEncoding.EncodeToString(body),
		"headers": object{"encoding": r.Header.Get("Content-Encoding")},
	}
	if a.held != nil {
		a.held <- message
	} else if err := websocket.JSON.Send(a.firefox, message); err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	w.WriteHeader(http.StatusCreated)
}

// hold lets the service accept further messages without delivering them.
func (a *autopush) hold() <-chan object {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.held = make(chan object, 16)
	return a.held
}

// release ends hold, and delivers the given messages.
func (a *autopush) release(t *testing.T, messages ...object) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.held = nil
	for _, m := range messages {
		require.NoError(t, websocket.JSON.Send(a.firefox, m))
	}
}

// subscriptions returns the number of subscriptions.
func (a *autopush) subscriptions() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.keys)
}
