package parity_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/xmpp-push/push"
)

// After an outage of hours, a new message does not wait for an old one's retry.
func TestNewMessageAfterOutage(t *testing.T) {
	bothForHours(t, func(w *world) {
		w.service.SetReply(func(context.Context, *push.Notification) error {
			return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
		})
		w.start(push.Config{})
		w.enable(juliet)
		awaitFailure := func(try int) {
			w.until(fmt.Sprint("try ", try, " has failed"), func() bool {
				r := w.inspect(juliet).Registrations[0]
				return r.Tries >= try && !r.InFlight
			})
		}
		w.raise(message(juliet, "m1"))
		awaitFailure(1)
		tries := len(w.sent())
		w.pass(6 * time.Hour)
		w.raise(push.ChatChanged{Account: juliet})
		awaitFailure(tries + 1)

		w.service.SetReply(nil)
		w.raise(message(juliet, "m2"))
		w.pass(3 * time.Minute)
		w.raise(push.ChatChanged{Account: juliet})
		w.until("both messages have alerted", func() bool { return w.service.Accepted(juliet) == 2 })
	})
}
