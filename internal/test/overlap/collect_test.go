package overlap

import (
	"context"
	"encoding/xml"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/handover"
	"github.com/xmpp-push/push/internal/shell/relay"
	"github.com/xmpp-push/push/internal/test/double"
)

// Processes that share no Lease, such as those with an owner each, do not know
// that they overlap. So each publish must make its Engine look for the reply.
func TestReplyArrivesFromAnUnknownProcess(t *testing.T) {
	play(t, func(s *site) {
		mailbox := new(double.Mailbox)
		other := double.NewProcess(s)
		other.AddCarrier(handover.NewCourier(mailbox, other))

		var publishes atomic.Int32
		send := func(_ context.Context, to string, stanza []byte) error {
			publishes.Add(1)
			var iq struct {
				ID string `xml:"id,attr"`
			}
			assert.NoError(s, xml.Unmarshal(stanza, &iq))
			reply := relay.Reply{From: to, ID: iq.ID, MayBeIQ: true}
			time.AfterFunc(20*time.Second, func() { other.Pass(reply) })
			return nil
		}
		double.NewProcess(s)
		e, err := push.New(push.Config{
			Host: "example.com", Publisher: &push.Router{Host: "example.com", Send: send},
			Store: (&double.Store{Store: s.db}).Full().WithMailbox(s.db, mailbox),
		})
		require.NoError(s, err)
		defer e.Close(context.Background())

		time.Sleep(time.Hour)
		st := push.Stanza{ID: "1", From: romeo, To: juliet, Class: push.ClassImportant}
		_, err = e.Handle(s.Context(), push.Offline{Account: juliet, Stanza: st})
		require.NoError(s, err)
		time.Sleep(5 * time.Minute)
		assert.EqualValues(s, 1, publishes.Load())
	})
}
