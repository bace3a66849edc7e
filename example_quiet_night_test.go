package push_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// countingKeeper is a Store that counts the calls of Keep.
type countingKeeper struct {
	push.MemoryStore
	writes atomic.Int32
}

func (s *countingKeeper) Keep(ctx context.Context, account string, state []byte) error {
	s.writes.Add(1)
	return s.MemoryStore.Keep(ctx, account, state)
}

// With the example's quiet hours, an alert waits for a whole night, and causes
// no work meanwhile.
func TestQuietNight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const juliet = "juliet@example.com"
		const night = 8 * time.Hour
		var recorder pushtest.Recorder
		var store countingKeeper
		quiet := &quietHours{morning: time.Now().Add(night)}
		cfg := push.Config{Host: "example.com", Publisher: &recorder, Store: &store, Veto: quiet}
		host, _, err := pushhost.New(cfg, push.New)
		require.NoError(t, err)
		defer host.Close(t.Context())
		host.Raise(push.PushEnable{
			Session: push.SessionID{Account: juliet},
			Service: "push.example.net", Node: "phone",
		})

		host.Message(juliet, "a1", pushhost.XML(`<message type="chat"
			from="nurse@example.com/kitchen" to="juliet@example.com"><body>Hi</body></message>`))
		time.Sleep(night - time.Second)
		assert.Empty(t, recorder.Take())
		time.Sleep(time.Hour)
		assert.Len(t, recorder.Take(), 1)
		assert.LessOrEqual(t, store.writes.Load(), int32(3))
	})
}
