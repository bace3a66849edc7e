package parity_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// When SignOut returns, the account's owner has dropped the waiting alert. The
// device does not return after a restart.
func TestSignOut(t *testing.T) {
	both(t, func(w *world) {
		w.service.SetReply(func(context.Context, *push.Notification) error { return double.ErrDown })
		host := w.startHost(push.Config{})
		w.enable(juliet)
		w.raise(message(juliet, "1"))
		w.awaitSent(1)
		require.NoError(w, host.SignOut(w.limited(), juliet))
		require.Empty(w, w.Waiting())

		w.stop()
		w.service.Take()
		w.start(push.Config{})
		w.raise(message(juliet, "2"))
		require.Empty(w, w.settle())
		require.Empty(w, w.inspect(juliet).Registrations)
	})
}
