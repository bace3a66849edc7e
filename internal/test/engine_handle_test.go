package test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// listOutage is a Store that cannot be read while down is set.
type listOutage struct {
	Store
	down atomic.Bool
}

func (s *listOutage) List(ctx context.Context, account string) ([]Registration, error) {
	if s.down.Load() {
		return nil, errors.New("connection refused")
	}
	return s.Store.List(ctx, account)
}

// Many more events than the limits allow arrive while the Store is down.
// Afterwards the Engine must know exactly the last session.
func TestSessionsSurviveFullQueue(t *testing.T) {
	for _, limit := range []int{0, 10} {
		synctest.Test(t, func(t *testing.T) {
			store := &listOutage{Store: NewMemoryStore()}
			store.down.Store(true)
			accept := PublisherFunc(func(context.Context, *Notification) error { return nil })
			e, err := New(Config{
				Host: "example.com", Publisher: accept, Store: store, MaxDeferred: limit,
			})
			require.NoError(t, err)
			defer e.Close(t.Context())
			var last SessionID
			for i := range 1000 {
				if _, err := e.Handle(t.Context(), Ping{Account: juliet}); err != nil {
					require.ErrorIs(t, err, ErrStore)
				}
				s := SessionID{Account: juliet, ID: fmt.Sprint(i)}
				for _, ev := range []Event{
					SessionOpen{Session: s}, HibernationStart{Session: s},
					HibernationEnd{Session: s},
					SessionPresence{Session: s, Away: true}, HibernationStart{Session: s},
					SessionClose{Session: SessionID{Account: juliet, ID: last.ID}},
				} {
					_, err := e.Handle(t.Context(), ev)
					require.NoError(t, err)
				}
				last = s
				require.LessOrEqual(t, e.Store().Deferred, map[int]int{0: 512, 10: 20}[limit])
			}
			store.down.Store(false)
			time.Sleep(time.Minute)
			status, err := e.Inspect(t.Context(), juliet)
			require.NoError(t, err)
			require.Len(t, status.Sessions, 1)
			require.Equal(t, last.ID, status.Sessions[0].ID)
			require.True(t, status.Sessions[0].Hibernated)
		})
	}
}
