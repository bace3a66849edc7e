package shapes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// hibernationCost returns the processor time of one HibernationStart. The queue
// has n copies of Juliet's lines to Romeo. His n answers have notified her
// phone, or still wait if the push service is down.
func hibernationCost(t *testing.T, n int, isDown bool) (took time.Duration) {
	const juliet, romeo = "juliet@example.com", "romeo@example.net"
	synctest.Test(t, func(t *testing.T) {
		publish := func(context.Context, *push.Notification) error {
			if isDown {
				return errors.New("down")
			}
			return nil
		}
		e, err := push.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(),
			Publisher: push.PublisherFunc(publish),
			Logger:    slog.New(slog.DiscardHandler),
		})
		require.NoError(t, err)
		defer e.Close(t.Context())
		raise := func(ev push.Event) {
			_, err := e.Handle(t.Context(), ev)
			require.NoError(t, err)
		}
		line := func(from, to string, i int) push.Stanza {
			const format = `<message type="chat" from="%s/laptop" to="%s"><body>Hi</body></message>`
			st, err := push.ParseStanza(fmt.Sprint(from, i), fmt.Appendf(nil, format, from, to))
			require.NoError(t, err)
			return st
		}
		logIn := func(name string) push.SessionID {
			id := push.SessionID{Account: juliet, ID: name}
			raise(push.SessionOpen{Session: id, JID: juliet + "/" + name})
			raise(push.PushEnable{Session: id, Service: "p.example.net", Node: name})
			return id
		}
		raise(push.SessionClose{Session: logIn("phone")})
		tablet := logIn("tablet")
		var queue []push.Stanza
		for i := range n {
			queue = append(queue, line(juliet, romeo, i))
			raise(push.ArchiveAdded{Account: juliet, Stanza: queue[i]})
		}
		for i := range n {
			raise(push.ArchiveAdded{Account: juliet, Stanza: line(romeo, juliet, i)})
		}
		time.Sleep(10 * time.Second)
		began := testenv.ProcessorTime(t)
		raise(push.HibernationStart{Session: tablet, Stanzas: queue})
		took = testenv.ProcessorTime(t) - began
	})
	return took
}

// The event holds the lock of a shard, so other accounts wait for it.
func TestWaitingAlertsDoNotSlowAQueue(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	sent := hibernationCost(t, 1000, false)
	waiting := hibernationCost(t, 1000, true)
	assert.Less(t, waiting, 4*sent+50*time.Millisecond)
}
