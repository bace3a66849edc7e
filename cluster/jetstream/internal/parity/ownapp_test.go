package parity_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests apps that send their tokens outside a session.

const appService = "fcm-ios.example.com"

// An appWorld has an iOS app with tokens of FCM. It is also the stand-in for
// FCM, and the server's push.Resumption.
type appWorld struct {
	*world
	host    *pushhost.Host
	devices *ownapp.Devices
	bodies  chan string // of the requests to FCM
	refuses atomic.Bool // FCM answers that Apple does not know the token

	isExtended atomic.Bool  // according to the latest advice
	extensions atomic.Int32 // advices to extend a session
}

func bothWithApp(t *testing.T, body func(w *appWorld)) {
	both(t, func(base *world) {
		w := &appWorld{world: base, bodies: make(chan string, 100)}
		own := ownapp.Config{
			IncludeSender: true,
			FCM: []ownapp.App{{
				Service: appService, URL: "https://fcm.invalid", BundleID: "com.example.chat",
				AccessToken: func(context.Context) (string, error) { return "key", nil },
			}},
			Holders: func(context.Context, push.Key) ([]string, error) {
				return []string{juliet, nurse}, nil
			},
			Client: &http.Client{Transport: w},
		}
		cfg := w.complete(push.Config{Resumption: w, Policy: push.Policy{CarryStanzas: true}})
		var err error
		w.host, _, w.devices, err = ownapp.Start(own, cfg, w.create)
		require.NoError(w, err)
		w.Cleanup(func() { _ = w.host.Close(w.Context()) })
		body(w)
	})
}

func (w *appWorld) RoundTrip(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	w.bodies <- string(body)
	if !w.refuses.Load() {
		return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
	}
	answer := strings.NewReader(`{"error": {"details": [{"reason": "Unregistered",
		"statusCode": 410, "@type": "type.googleapis.com/google.firebase.fcm.v1.ApnsError"}]}}`)
	return &http.Response{StatusCode: http.StatusBadRequest, Body: io.NopCloser(answer)}, nil
}

// ResumeTimeout ignores a cluster's repeated advice. An owner sends one again
// if the session's node is slow to confirm it.
func (w *appWorld) ResumeTimeout(_ push.SessionID, timeout time.Duration, _ push.Reason) {
	wasExtended := w.isExtended.Swap(timeout > 0)
	isRepeated := wasExtended && w.nats != nil
	if timeout > 0 && !isRepeated {
		w.extensions.Add(1)
	}
}

func (w *appWorld) register(account, device, token string) {
	w.Helper()
	tokens := ownapp.Tokens{Service: appService, Token: token}
	require.NoError(w, w.devices.Register(w.Context(), account, device, tokens))
}

// fallAsleep gives Juliet's phone a token and an extended session.
func (w *appWorld) fallAsleep() *pushhost.Session {
	w.register(juliet, "phone", "token")
	s := w.host.Open(pushhost.Client{JID: juliet + "/a", ID: "phone"})
	s.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" resume="true" id="x"/>`))
	s.Disconnected()
	w.until("the session is extended", func() bool { return w.extensions.Load() == 1 })
	return s
}

func TestOwnAppAlertsOnlyNextUser(t *testing.T) {
	bothWithApp(t, func(w *appWorld) {
		w.register(juliet, "phone", "token")
		w.register(nurse, "phone", "token")
		w.raise(message(juliet, "1"), call(juliet), message(nurse, "2"))
		w.settle()
		require.Len(w, w.bodies, 1)
		assert.Regexp(w, `"aps":{"alert":.*"account":"nurse@`, <-w.bodies)
	})
}

func TestOwnAppIsDisabledByApple(t *testing.T) {
	bothWithApp(t, func(w *appWorld) {
		w.register(juliet, "phone", "token")
		w.refuses.Store(true)
		w.raise(message(juliet, "1"))
		w.settle()
		assert.NotZero(w, w.inspect(juliet).Registrations[0].Health.Disabled)
	})
}

func TestOwnAppGetsTokenWhileAsleep(t *testing.T) {
	bothWithApp(t, func(w *appWorld) {
		w.fallAsleep()
		w.register(juliet, "phone", "new-token")
		w.settle()
		session := w.inspect(juliet).Sessions[0]
		assert.Equal(w, "new-token", session.Bound.Node)
		assert.True(w, session.IsBound && session.Extended)
		assert.EqualValues(w, 1, w.extensions.Load(), "the extension has never ended")
	})
}

// An app without a client ID logs in, and then sends its account's first token.
func TestOwnAppIsNamedByResource(t *testing.T) {
	bothWithApp(t, func(w *appWorld) {
		w.host.Open(pushhost.Client{JID: juliet + "/7f3a9c"})
		require.NoError(w, w.host.Wait(w.limited(), juliet))
		w.register(juliet, "/7f3a9c", "token")
		w.raise(message(juliet, "1"))
		w.settle()
		assert.Empty(w, w.bodies, "the app is open")
	})
}

func TestOwnAppWithNewDeviceID(t *testing.T) {
	bothWithApp(t, func(w *appWorld) {
		old := w.fallAsleep()
		w.host.Open(pushhost.Client{JID: juliet + "/b", ID: "new-id"})
		w.register(juliet, "new-id", "token")
		old.Close()
		w.until("the old session has ended", func() bool {
			return len(w.inspect(juliet).Sessions) == 1
		})
		w.raise(message(juliet, "1"))
		w.settle()
		assert.Empty(w, w.bodies, "the app is open")
	})
}
