package jetstream

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// TestAppender checks that events that are added while a group is in flight
// are sent together in the next group, even if the log does not answer the
// first group. Each caller gets its own result.
func TestAppender(t *testing.T) {
	t.Parallel()
	conn := plain(t)
	js, err := jetstream.New(conn)
	require.NoError(t, err)
	var ended atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	n := fakeNode(ctx, conn)
	n.js = js
	n.appender.init(n)
	_, err = conn.Subscribe("log.*", func(m *nats.Msg) {
		switch what := strings.TrimPrefix(m.Subject, "log."); {
		case what == "first": // the first group is lost
		case what == "ended":
			ended.Add(1)
		case m.Header.Get("Nats-Expected-Last-Subject-Sequence") == "7":
			_ = m.Respond([]byte(
				`{"error": {"code": 400, "err_code": 10071, "description": "wrong last sequence"}}`))
		default:
			_ = m.Respond(fmt.Appendf(nil, `{"stream": "FAKE", "seq": %s}`, m.Data))
		}
	})
	require.NoError(t, err)
	type result struct {
		seq uint64
		err error
	}
	var mu sync.Mutex
	got := make(map[string]result)
	begun := time.Now()
	var answered time.Time // when the last append has succeeded
	var all sync.WaitGroup
	add := func(what string, prev int64) {
		all.Add(1)
		within := time.Minute
		if what == "first" {
			within = time.Second
		}
		n.appender.add(func() *appendRequest {
			return &appendRequest{subject: "log." + what, data: []byte("12"), prev: prev,
				timeout: within, done: func(seq uint64, err error) {
					defer all.Done()
					mu.Lock()
					defer mu.Unlock()
					got[what] = result{seq, err}
					if err == nil {
						answered = time.Now()
					}
				}}
		})
	}
	add("first", -1)
	for i := range 50 {
		add(fmt.Sprint(i), -1)
	}
	add("late", 7)
	n.appender.add(func() *appendRequest { return nil }) // the event was withdrawn
	all.Wait()
	// If replies are slow, a smaller group is sent after each maxGroupDelay.
	assert.LessOrEqual(t, n.appender.groups, 10+int(answered.Sub(begun)/maxGroupDelay),
		"events that were added in flight were not grouped")
	require.ErrorIs(t, got["first"].err, partition.ErrDoubt)
	assert.True(t, isTimeout(got["first"].err))
	require.ErrorIs(t, got["late"].err, partition.ErrFenced)
	for i := range 50 {
		assert.Equal(t, result{seq: 12}, got[fmt.Sprint(i)])
	}
	assert.EqualValues(t, 50, n.counts.appends.Load())

	// If no group is in flight, an event is sent at once. When the node is
	// closed, the callers of all events get an error, and later events are not
	// sent.
	add("first", -1)
	cancel()
	add("ended", -1)
	all.Wait()
	require.ErrorIs(t, got["first"].err, context.Canceled)
	require.ErrorIs(t, got["ended"].err, context.Canceled)
	_, err = conn.Request("log.0", []byte("1"), time.Minute) // arrives after all groups
	require.NoError(t, err)
	assert.Zero(t, ended.Load())
}

// TestAppendOutlastsElection adds up the timeouts of an append whose leader is
// cut off. The last try must begin when NATS has elected another leader.
func TestAppendOutlastsElection(t *testing.T) {
	var lastTry, now time.Duration
	for missed := timeouts(0); now < timing.AppendFor; missed++ {
		lastTry = now
		now += responseTimeout(missed)
	}
	assert.Greater(t, lastTry, timing.Election)
}
