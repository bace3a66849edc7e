package ownapp

import (
	"context"
	"fmt"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// A stallingStore takes 60 milliseconds for a read, unless the read hangs.
type stallingStore struct {
	push.Store
	toHang   atomic.Int32 // the number of further reads that hang
	canceled atomic.Int32
}

func (s *stallingStore) List(ctx context.Context, account string) ([]push.Registration, error) {
	if s.toHang.Add(-1) >= 0 {
		<-ctx.Done()
		s.canceled.Add(1)
		return nil, ctx.Err()
	}
	time.Sleep(60 * time.Millisecond)
	return s.Store.List(ctx, account)
}

func numberedUser(i int) string { return fmt.Sprintf("user%d@example.com", i) }

func numberedTokens(i int) Tokens {
	return Tokens{Service: serviceAPNs, Token: fmt.Sprintf("%04x", i)}
}

// writeToUsers sends a text to n users, beginning with the number first.
func (w *world) writeToUsers(first, n int, id string) {
	const format = `<message type="chat" id=%q from=%q to=%q>%s</message>`
	for i := range n {
		user := numberedUser(first + i)
		w.host.Message(user, id, pushhost.XML(fmt.Sprintf(format, id, romeo, user, textHi)))
	}
}

// withUsersInMemory is like withJulietInMemory for n users.
func withUsersInMemory(t *testing.T, n int, test func(*testing.T, *world, *stallingStore)) {
	store := new(stallingStore)
	inWorld(t, func(t *testing.T, w *world) {
		for i := range n {
			user := numberedUser(i)
			w.host.Open(pushhost.Client{JID: user + "/laptop"})
			require.NoError(t, w.devices.Register(t.Context(), user, "phone", numberedTokens(i)))
		}
		w.writeToUsers(0, n, "first")
		require.Equal(t, n, len(w.after(20*time.Second)))
		test(t, w, store)
	}, func(s *setup) {
		store.Store = s.cfg.Store
		s.cfg.Store = store
	})
}

func TestStallCostsFewReadsAndNoAlert(t *testing.T) {
	const users = 100
	for _, burst := range []int{1, 20} {
		withUsersInMemory(t, users, func(t *testing.T, w *world, store *stallingStore) {
			store.toHang.Store(math.MaxInt32)
			pause := time.Duration(burst) * 20 * time.Second / users
			for first := 0; first < users; first += burst {
				w.writeToUsers(first, burst, "second")
				assert.Equal(t, burst, len(w.after(pause)))
			}
			store.toHang.Store(0)
			assert.Less(t, int(store.canceled.Load()), 48)
		})
	}
}

func TestBurstIsCheckedAfterTimeouts(t *testing.T) {
	const sold = 20
	for name, c := range map[string]struct {
		timeouts int
		pause    time.Duration
		dead     int // the connections that the burst finds dead
	}{
		"dead connections":   {timeouts: 1, dead: 1},
		"just after a stall": {timeouts: stallTimeouts},
		"long after a stall": {timeouts: stallTimeouts, pause: stallMemory, dead: 1},
	} {
		test := func(t *testing.T, w *world, store *stallingStore) {
			for i := range sold {
				w.registerElsewhere(tybalt, numberedTokens(i).Token)
			}
			store.toHang.Store(int32(c.timeouts))
			w.writeToUsers(sold, c.timeouts, "second")
			require.Equal(t, c.timeouts, len(w.after(takenReadTimeout+c.pause+time.Millisecond)))
			store.toHang.Store(int32(c.dead))
			w.writeToUsers(0, sold, "second")
			assert.Equal(t, c.dead, len(w.after(time.Second)), "unchecked texts")
		}
		t.Run(name, func(t *testing.T) { withUsersInMemory(t, sold+c.timeouts, test) })
	}
}

// A Store that fails at once costs no connections, so the checks go on.
func TestTokenIsCheckedAfterQuickFailures(t *testing.T) {
	const failures = stallTimeouts + 1
	withUsersInMemory(t, failures+1, func(t *testing.T, w *world, _ *stallingStore) {
		w.registerElsewhere(tybalt, numberedTokens(0).Token)
		w.store.listFails.Store(true)
		for i := range failures {
			w.writeToUsers(1+i, 1, "second")
			w.one(100 * time.Millisecond)
		}
		w.store.listFails.Store(false)
		w.writeToUsers(0, 1, "second")
		w.expect(time.Second)
	})
}
