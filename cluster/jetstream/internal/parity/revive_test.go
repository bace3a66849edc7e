package parity_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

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
