package pushhttp

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestNextTry checks that the time of the next try on a page is never in the
// past.
func TestNextTry(t *testing.T) {
	for name, raise := range map[string]push.Event{
		"message": push.Offline{Account: juliet, Stanza: chat("m1", juliet)},
		"wake-up": push.Ping{Account: juliet},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t, Config{}, func(context.Context, *push.Notification) error {
					return context.DeadlineExceeded
				})
				// Their retries take turns.
				for _, account := range []string{"romeo@example.com", juliet} {
					s.enable(account, phone)
				}
				s.raise(raise, push.Offline{
					Account: "romeo@example.com", Stanza: chat("m1", "romeo@example.com"),
				})
				seen := 0
				for i := range 60 {
					time.Sleep(time.Duration(7+2*i) * time.Second)
					for _, next := range nextTryAt.FindAllStringSubmatch(s.says("account?jid="+
						juliet), -1) {
						require.GreaterOrEqual(t, next[1], time.Now().UTC().Format("15:04:05"))
						seen++
					}
				}
				assert.NotZero(t, seen)
				s.Close(t.Context())
			})
		})
	}
}

// TestSeenLast checks that a device counts as last seen when it was active, not
// when the server noticed the loss of its connection.
func TestSeenLast(t *testing.T) {
	for name, lost := range map[string]func(push.SessionID) push.Event{
		"asleep": func(id push.SessionID) push.Event {
			return push.HibernationStart{Session: id, Stanzas: []push.Stanza{chat("m1", juliet)}}
		},
		"ended": func(id push.SessionID) push.Event { return push.SessionClose{Session: id} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(11 * time.Hour)
				s := newScene(t, Config{}, nil)
				id := push.SessionID{Account: juliet, ID: "s1"}
				s.raise(push.SessionOpen{Session: id, JID: juliet + "/phone"},
					push.PushEnable{Session: id, Key: phone})
				time.Sleep(35 * time.Minute)
				s.raise(push.SessionActive{Session: id})
				assert.NotContains(t, s.says("account?jid="+juliet), "seen last",
					"the page must not show this for a connected device")
				time.Sleep(12 * time.Minute)
				s.raise(lost(id))
				assert.Contains(t, s.says("account?jid="+juliet), "seen last11:35:00")
			})
		})
	}
}
