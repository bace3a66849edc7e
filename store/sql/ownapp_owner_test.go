package sqlstore_test

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/store/sql"
)

// This file tests a phone whose next user registers at another Host.

// acceptingVendor accepts each request, and opens no connection.
type acceptingVendor struct{}

func (acceptingVendor) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

// An appServer is a Host with an own app.
type appServer struct {
	host    *pushhost.Host
	devices *ownapp.Devices
	store   tokenStore
	replies chan push.Reply
}

func startAppServer(t *testing.T, domain string, store tokenStore) *appServer {
	s := &appServer{store: store, replies: make(chan push.Reply, 100)}
	own := ownapp.Config{
		IncludeSender: true,
		APNs: []ownapp.App{{
			Service: appService, URL: "https://apns.invalid", BundleID: "com.example.chat",
			AccessToken: func(context.Context) (string, error) { return "key", nil },
		}},
		Holders: store.Holders,
		Client:  &http.Client{Transport: acceptingVendor{}},
	}
	cfg := push.Config{Host: domain, Store: store, Policy: push.Policy{CarryStanzas: true}}
	cfg.Observer = &push.Observer{Replied: s.replied}
	var err error
	s.host, _, s.devices, err = ownapp.Start(own, cfg, push.New)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.host.Close(context.Background())) })
	return s
}

func (s *appServer) replied(
	_ time.Time, _ *push.Notification, reply push.Reply, _ push.Result, _ time.Duration,
) {
	s.replies <- reply
}

// register registers a phone, and keeps its account in the Engine's memory and
// in the Store's cache.
func (s *appServer) register(t *testing.T, account, token string) {
	s.host.Open(pushhost.Client{JID: account + "/laptop"})
	tokens := ownapp.Tokens{Service: appService, Token: token}
	require.NoError(t, s.devices.Register(t.Context(), account, "phone", tokens))
	_, err := s.store.List(t.Context(), account)
	require.NoError(t, err)
}

// alerts reports whether a message for an account reaches the vendor.
func (s *appServer) alerts(t *testing.T, account, content string) bool {
	const format = `<message type="chat" from="romeo@example.net/a" to=%q>%s</message>`
	s.host.Message(account, "m1", pushhost.XML(fmt.Sprintf(format, account, content)))
	select {
	case reply := <-s.replies:
		return reply.Vetoed == ""
	case <-time.After(time.Minute):
		t.Fatal("the message has caused no publish")
		return false
	}
}

func TestNextUserAtAnotherDomain(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		store := d.open(t, &sqlstore.Options{IndexTokens: true})
		passPhones(t, store, store)
	})
}

func TestNextUserInAnotherProcess(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		first := d.open(t, &sqlstore.Options{IndexTokens: true, Owner: "first"})
		second := d.open(t, &sqlstore.Options{IndexTokens: true, Owner: "second"})
		passPhones(t, first, second)
	})
}

// passPhones checks that a phone gets only the texts and calls of its new user.
func passPhones(t *testing.T, first, second tokenStore) {
	com := startAppServer(t, "example.com", first)
	org := startAppServer(t, "example.org", second)
	contents := []string{
		`<body>Hi</body>`,
		`<propose xmlns="urn:xmpp:jingle-message:0" id="c1">
			<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`,
	}
	// On a busy machine, a read can exceed its time limit. The test then tries
	// the same content with another phone.
	for phone := 0; len(contents) > 0; phone++ {
		require.Less(t, phone, 15, "each phone has got its previous user's alert")
		token := fmt.Sprintf("%04x", phone)
		previous := token + "@example.com"
		next := token + "@example.org"
		com.register(t, previous, token)
		org.register(t, next, token)
		require.True(t, org.alerts(t, next, contents[0]))
		began := time.Now()
		if com.alerts(t, previous, contents[0]) {
			require.Greater(t, time.Since(began), 100*time.Millisecond, "an alert without a check")
			continue
		}
		contents = contents[1:]
	}
}
