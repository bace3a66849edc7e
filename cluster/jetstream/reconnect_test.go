package jetstream

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestReconnects repeatedly ends the connections of both nodes to NATS.
// Forwarded events and replies in flight are lost each time. No event may be
// lost, and no notification may be sent twice.
func TestReconnects(t *testing.T) {
	skipShort(t)
	t.Parallel()
	s := ownNATS(t, nil)
	svc := newService()
	var conns []*nats.Conn
	var nodes []*Node
	for _, name := range []string{"a", "b"} {
		conn := dial(t, s, nats.ReconnectWait(10*time.Millisecond))
		conns = append(conns, conn)
		nodes = append(nodes, joinConn(t, conn, name, svc, func(c *Config) {
			c.Push.Policy.MinInterval = -1
		}))
	}
	require.Eventually(t, func() bool {
		st := nodes[1].Status()
		return st.Sum().Owned == st.Share("b")
	}, time.Minute, 10*time.Millisecond)
	const accounts = 20
	for i := range accounts {
		handle(t, nodes[0],
			push.PushEnable{Session: push.SessionID{Account: userAccount(i)}, Key: phone})
	}
	var accepted atomic.Int64
	var off atomic.Bool
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for i := 0; !off.Load(); i++ {
				u := userAccount((i*8 + w) % accounts)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				_, err := nodes[w%2].Handle(ctx, push.ArchiveAdded{
					Account: u, Stanza: push.Stanza{
						ID: fmt.Sprint(w, "-", i), To: u, Class: push.ClassImportant,
					},
				})
				cancel()
				if assert.NoError(t, err) {
					accepted.Add(1)
				}
			}
		})
	}
	for i := range 20 {
		time.Sleep(150 * time.Millisecond)
		assert.NoError(t, conns[i%2].ForceReconnect())
	}
	off.Store(true)
	wg.Wait()
	told := func() (sum int64) {
		svc.mu.Lock()
		defer svc.mu.Unlock()
		for _, n := range svc.notes {
			sum += int64(n.Count)
		}
		return sum
	}
	assert.Eventually(t, func() bool {
		return told() >= accepted.Load()
	}, time.Minute, 20*time.Millisecond)
	assert.Equal(t, accepted.Load(), told())
}

// refuser is a server.Authentication that can refuse all logins.
type refuser struct {
	refuses atomic.Bool
	refused atomic.Int32
}

func (r *refuser) Check(server.ClientAuthentication) bool {
	if r.refuses.Load() {
		r.refused.Add(1)
		return false
	}
	return true
}

// TestLoginRefusedBriefly lets NATS refuse a node for a while, as during a
// change of passwords.
func TestLoginRefusedBriefly(t *testing.T) {
	skipShort(t)
	t.Parallel()
	var logins refuser
	s := ownNATS(t, func(o *server.Options) { o.CustomClientAuthentication = &logins })
	conn := dial(t, s, nats.ReconnectWait(10*time.Millisecond),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	n := joinConn(t, conn, "a", newService())
	logins.refuses.Store(true)
	require.NoError(t, conn.ForceReconnect())
	require.Eventually(t, func() bool {
		return logins.refused.Load() > 3 || conn.IsClosed()
	}, time.Minute, 10*time.Millisecond)
	require.False(t, conn.IsClosed())
	logins.refuses.Store(false)
	handle(t, n, push.PushEnable{Session: session(""), Key: phone})
}
