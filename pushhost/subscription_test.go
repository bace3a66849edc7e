package pushhost_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// TestWithdrawnRequest lets Paris take his request back while its alert waits
// for the push service.
func TestWithdrawnRequest(t *testing.T) {
	withdrawal := el(`<presence type="unsubscribe" from="paris@example.net"/>`)
	for name, c := range map[string]struct {
		then   func(w *world, phone *pushhost.Session)
		alerts int
	}{
		"for good": {func(_ *world, phone *pushhost.Session) { phone.ToClient(withdrawal) }, 0},
		"and asks again": {func(w *world, phone *pushhost.Session) {
			phone.ToClient(withdrawal)
			w.Offline(juliet, el(parisRequest))
			phone.ToClient(el(parisRequest))
		}, 1},
		"and the new request is stored first": {func(w *world, phone *pushhost.Session) {
			w.Offline(juliet, el(parisRequest))
			phone.ToClient(withdrawal)
			phone.ToClient(el(parisRequest))
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				phone := w.phone("phone")
				phone.Disconnected()
				w.service.SetReply(func(context.Context, *push.Notification) error {
					return stanza.Error{Type: stanza.Wait, Condition: stanza.ResourceConstraint}
				})
				w.Offline(juliet, el(parisRequest))
				phone.ToClient(el(parisRequest))
				time.Sleep(time.Minute)
				c.then(w, phone)
				time.Sleep(time.Second)
				w.forget()
				w.service.SetReply(nil)
				time.Sleep(time.Hour)
				phone.Close()
				time.Sleep(time.Minute)
				assert.Len(w, w.service.Take(), c.alerts)
			})
		})
	}
}
