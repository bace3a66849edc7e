package jetstream

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
)

// TestSnapshotKeepsPrevious checks that a new snapshot does not overwrite the
// previous one, so that the previous one remains complete if the node dies in
// the meantime. This also applies if the owner has written nothing between two
// snapshots, because all messages were for a connected session. Older snapshots
// and incomplete ones must be deleted completely.
func TestSnapshotKeepsPrevious(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{})
	var mu sync.Mutex
	written := make(map[string]int)
	sub, err := srv.Conn().Subscribe("$KV.push_snapshots.p0.>", func(m *nats.Msg) {
		mu.Lock()
		defer mu.Unlock()
		written[m.Subject]++
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = sub.Unsubscribe() })
	n := join(t, srv, "a", newService(), func(c *Config) {
		c.Partitions, c.SnapshotEvery, c.Wait = 1, 5, true
	})
	js := manage(t, srv.Conn())
	handle(t, n, push.SessionOpen{Session: session("s1"), JID: juliet + "/phone"})
	handle(t, n, push.PushEnable{Session: session("s1"), Key: phone})
	kv, err := js.KeyValue(t.Context(), "push_snapshots")
	require.NoError(t, err)
	_, err = kv.Put(t.Context(), "p0.left.0", []byte("of an owner that ended in between"))
	require.NoError(t, err)
	for i := range 8 {
		before := n.Status().Snapshots
		for j := 0; n.Status().Snapshots == before; j++ {
			require.Less(t, j, 1000, "no snapshot")
			handle(t, n, message(fmt.Sprint("m", i, "-", j)))
		}
	}
	require.Eventually(t, func() bool {
		s, err := js.Stream(t.Context(), "KV_push_snapshots")
		if err != nil {
			return false
		}
		info, err := s.Info(t.Context(), jetstream.WithSubjectFilter("$KV.push_snapshots.p0.>"))
		return err == nil && len(info.State.Subjects) == 1
	}, time.Minute, 20*time.Millisecond, "older snapshots were not deleted")
	mu.Lock()
	defer mu.Unlock()
	assert.GreaterOrEqual(t, len(written), 8)
	for subject, times := range written {
		if !strings.Contains(subject, ".left.") {
			assert.Equal(t, 1, times, "number of writes to %s", subject)
		}
	}
}
