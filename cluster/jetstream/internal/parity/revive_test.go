package parity_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// An operator enables a device again while its session lasts. The app does not
// enable push in that session, whose queue must notify the device nevertheless.
func TestSessionOfRevivedDevice(t *testing.T) {
	hibernate := push.HibernationStart{Session: phoneSession}
	resume := push.HibernationEnd{Session: phoneSession}
	line := message(juliet, "2").Stanza
	for name, c := range map[string]struct{ before, after []push.Event }{
		"connected": {nil, []push.Event{
			hibernate, push.StanzaQueued{Session: phoneSession, Stanza: line},
		}},
		"hibernated": {[]push.Event{hibernate}, []push.Event{
			resume, push.AckDelayed{Session: phoneSession, Stanzas: []push.Stanza{line}},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			both(t, func(w *world) {
				w.start(push.Config{})
				w.logIn()
				w.raise(c.before...)
				w.service.SetReply(func(context.Context, *push.Notification) error {
					return errGone
				})
				w.raise(push.Offline{Account: juliet, Stanza: message(juliet, "1").Stanza})
				w.until("the device is revived", func() bool {
					n, err := w.Revive(w.limited(), push.Revival{Service: phone.Service})
					return n == 1 && err == nil
				})
				w.service.SetReply(nil)
				w.raise(c.after...)
				require.Len(w, w.settle(), 2)
			})
		})
	}
}

func TestReviveOneAccount(t *testing.T) {
	both(t, func(w *world) {
		w.service.SetReply(func(context.Context, *push.Notification) error { return errGone })
		w.start(push.Config{})
		w.enable(juliet, nurse)
		revive := func(account string) {
			w.until(account+" is revived", func() bool {
				n, err := w.Revive(w.limited(), push.Revival{Service: phone.Service, Account: account})
				require.LessOrEqual(w, n, 1)
				return n == 1 && err == nil
			})
		}
		w.raise(message(juliet, "m1"), message(nurse, "m1"))
		w.settle()
		revive(juliet)
		revive(nurse)
	})
}
