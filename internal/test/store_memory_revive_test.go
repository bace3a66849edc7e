package test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestRevive uses a push service that refuses this server until the server's
// secret is corrected. Revive must enable the registrations that were disabled
// because of that, and no others.
func TestRevive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var refuses atomic.Bool
		refuses.Store(true)
		var accepted atomic.Int64
		store := push.NewMemoryStore()
		e, err := push.New(push.Config{Host: "example.com", Store: store,
			Policy: push.Policy{MinInterval: -1},
			Publisher: push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
				switch {
				case n.Node == "gone":
					return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
				case refuses.Load():
					return &push.ReplyError{Type: "auth", Condition: "forbidden"}
				}
				accepted.Add(1)
				return nil
			})})
		require.NoError(t, err)
		user := func(i int) string { return fmt.Sprintf("user%d@example.com", i) }
		messages := 0
		message := func() {
			messages++
			for i := range 10 {
				st := push.Stanza{
					ID: fmt.Sprint("m", messages), Kind: push.KindMessage, To: user(i),
					From: "romeo@example.net", Class: push.ClassImportant,
				}
				_, err := e.Handle(t.Context(), push.Offline{Account: user(i), Stanza: st})
				require.NoError(t, err)
			}
			time.Sleep(time.Minute)
			synctest.Wait()
		}
		for i := range 10 {
			k := push.Key{Service: "push.example.net", Node: "phone"}
			if i == 0 {
				k.Node = "gone"
			}
			_, err := e.Handle(t.Context(),
				push.PushEnable{Session: push.SessionID{Account: user(i)}, Key: k})
			require.NoError(t, err)
		}
		began := time.Now()
		for range 14 { // refusals count once an hour
			message()
			time.Sleep(time.Hour)
		}
		c, err := store.Count(t.Context())
		require.NoError(t, err)
		require.Equal(t, 10, c.Disabled)
		refuses.Store(false)
		message()
		require.Zero(t, accepted.Load(), "a disabled registration was notified")

		for name, r := range map[string]push.Revival{
			"another service":  {Service: "push.example.org"},
			"another cause":    {Service: "push.example.net", Cause: "not-authorized"},
			"disabled earlier": {Service: "push.example.net", Since: time.Now()},
		} {
			n, err := e.Revive(t.Context(), r)
			assert.NoError(t, err, name)
			assert.Zero(t, n, name)
		}
		n, err := e.Revive(t.Context(),
			push.Revival{Service: "push.example.net", Cause: "forbidden", Since: began})
		require.NoError(t, err)
		assert.Equal(t, 9, n)
		message()
		assert.EqualValues(t, 9, accepted.Load())
		_, err = e.Revive(t.Context(), push.Revival{})
		assert.ErrorIs(t, err, push.ErrEvent)
		require.NoError(t, e.Close(t.Context()))

		e, err = push.New(push.Config{
			Host: "example.com", Store: struct{ push.Store }{store},
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				return errors.New("")
			}),
		})
		require.NoError(t, err)
		_, err = e.Revive(t.Context(), push.Revival{Service: "push.example.net"})
		assert.ErrorIs(t, err, push.ErrNoReviver)
		require.NoError(t, e.Close(t.Context()))
	})
}
