package overlap

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/relay"
	"github.com/xmpp-push/push/internal/test/double"
)

func TestDomainsOfAProcessPostAReplyOnce(t *testing.T) {
	play(t, func(s *site) {
		mailbox := new(double.Mailbox)
		newStore := func() push.Store {
			return (&double.Store{Store: s.db}).Full().WithMailbox(s.db, mailbox)
		}
		start := func(host string, store push.Store) {
			e, err := push.New(push.Config{Host: host, Store: store, Publisher: &s.service})
			require.NoError(s, err)
			s.Cleanup(func() { _ = e.Close(context.Background()) })
		}
		other := double.NewProcess(s)
		start("example.com", newStore())
		id := other.NewID(nil)
		double.NewProcess(s)
		shared := newStore()
		start("example.com", shared)
		start("example.org", shared)

		relay.Process.Pass(relay.Reply{From: phoneKey.Service, ID: id, MayBeIQ: true})
		time.Sleep(time.Second)
		batches, err := mailbox.TakeReplies(s.Context(), other.Tag())
		require.NoError(s, err)
		assert.Len(s, batches, 1)
	})
}
