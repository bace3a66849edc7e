package test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// A login gives a disabled registration one more try, even if weeks and
// restarts lie between the error, the login and the next message.
func TestLoginIsRememberedInStore(t *testing.T) {
	for name, c := range map[string]struct {
		resource     string
		stays, works bool
		want         int // publishes for two messages
	}{
		"the service has recovered": {resource: "phone", works: true, want: 2},
		"the session stays":         {resource: "phone", stays: true, works: true, want: 2},
		"the device is gone":        {resource: "phone", want: 1},
		"another device logs in":    {resource: "laptop", works: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				memory := NewMemoryStore()
				svc := &service{answer: func(*Notification) error {
					return &ReplyError{Type: "cancel", Condition: "item-not-found"}
				}}
				run := func(evs ...Event) {
					e := newEngine(t, Config{Publisher: svc, Store: struct{ Store }{memory}})
					for _, ev := range evs {
						handle(t, e, ev)
						pass(time.Hour)
					}
					require.NoError(t, e.Close(t.Context()))
					pass(14 * 24 * time.Hour)
				}
				run(SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
					PushEnable{Session: phoneSession, Key: phone},
					SessionClose{Session: phoneSession},
					Offline{Account: juliet, Stanza: message("m1")},
					Offline{Account: juliet, Stanza: message("m2")})
				require.Len(t, svc.published(), 1)

				var last Event = SessionClose{Session: phoneSession}
				if c.stays {
					last = HibernationStart{Session: phoneSession}
				}
				run(SessionOpen{Session: phoneSession, JID: juliet + "/" + c.resource}, last)
				require.Len(t, svc.published(), 1, "a login alone notifies nobody")

				if svc.got = nil; c.works {
					svc.answer = nil
				}
				run(Offline{Account: juliet, Stanza: message("m3")})
				run(Offline{Account: juliet, Stanza: message("m4")})
				assert.Len(t, svc.published(), c.want)
				if h := health(t, memory); c.want == 2 {
					assert.Zero(t, h.Disabled)
				} else {
					assert.Equal(t, "item-not-found", h.Cause)
				}
			})
		})
	}
}
