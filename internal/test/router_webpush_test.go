package test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/wishes"
)

// TestErrWebPush checks registrations for Web Push if the host no longer uses
// package webpush. The Engine must not send anything to the endpoint as if it
// were a JID. It keeps the registration for some hours, in case the host uses
// the package again, and then disables it.
func TestErrWebPush(t *testing.T) {
	const endpoint = "https://push.example.net/secret"
	k := push.Key{Service: "https://push.example.net", Node: push.Push2Node + "browser"}
	w := &wishes.Wishes{
		Push2: &wishes.Push2{Client: wishes.NewSecret(endpoint), Matches: make([]wishes.Match, 1)},
	}
	n := &push.Notification{Account: "juliet@example.com", Key: k, Wishes: w}

	err := mellium.Publisher{}.Publish(t.Context(), n)
	assert.ErrorIs(t, err, push.ErrWebPush)

	synctest.Test(t, func(t *testing.T) {
		router := &push.Router{Host: "example.com", Send: func(_ context.Context, to string,
			_ []byte) error {
			t.Errorf("sent to %s", to)
			return errors.New("no such server")
		}}
		store := push.NewMemoryStore()
		_, err := store.Enable(t.Context(),
			push.Registration{Account: n.Account, Key: k, Wishes: w, Enabled: time.Now()}, 0)
		require.NoError(t, err)
		e, err := push.New(push.Config{Host: "example.com", Publisher: router, Store: store})
		require.NoError(t, err)
		defer func() { _ = e.Close(t.Context()) }()
		health := func() push.Health {
			rs, err := store.List(t.Context(), n.Account)
			require.NoError(t, err)
			require.Len(t, rs, 1)
			return rs[0].Health
		}
		for range 24 {
			_, err = e.Handle(t.Context(), push.Ping{Account: n.Account})
			require.NoError(t, err)
			time.Sleep(time.Hour)
			if health().Refusals == 3 {
				assert.Zero(t, health().Disabled)
			}
		}
		assert.Zero(t, health().Succeeded)
		assert.Equal(t, "not-allowed", health().Cause)
	})

	q, err := push.ParseRequest(push.SessionID{Account: n.Account, ID: "s1"},
		[]byte(`<iq type="set" id="e1"><enable xmlns="urn:xmpp:push2:0"><service>`+endpoint+
			`</service><client>c</client><match profile="urn:xmpp:push2:match:all"/></enable></iq>`))
	require.NoError(t, err)
	require.NotNil(t, q.Refusal, "a new registration for Web Push was accepted")
	assert.Equal(t, stanza.BadRequest, q.Refusal.Condition)
}
