package test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestServicesAreRemembered checks that a push service is remembered while it
// has publishes, and for ten to twenty minutes afterwards.
func TestServicesAreRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		takes := make(map[string]time.Duration)
		e := newEngine(t, Config{
			Publisher: PublisherFunc(func(_ context.Context, n *Notification) error {
				time.Sleep(takes[n.Node])
				return nil
			}),
		})
		began := time.Now()
		ping := func(service, node string) {
			account := node + "@example.com"
			handle(t, e, PushEnable{
				Session: SessionID{Account: account}, Key: Key{Service: service, Node: node},
			}, Ping{Account: account})
			synctest.Wait()
		}
		until := func(d time.Duration) { pass(d - time.Since(began)) }
		names := func() (list []string) {
			for _, s := range e.Services() {
				list = append(list, s.Service)
			}
			return list
		}
		var all []string
		for i := range 20 {
			all = append(all, fmt.Sprintf("push%02d.example.net", i))
			ping(all[i], fmt.Sprint("n", i))
		}
		assert.Equal(t, all, names())
		until(10*time.Minute + 30*time.Second) // the Engine checks this every ten minutes
		assert.Equal(t, all, names())
		ping("later.example.net", "n")
		until(20*time.Minute + 30*time.Second)
		assert.Equal(t, []string{"later.example.net"}, names())

		takes["slow"], takes["hung"] = 20*time.Second, 12*time.Minute
		ping("slow.example.net", "slow")
		until(29 * time.Minute)
		ping("hung.example.net", "hung")
		// Idle for slightly more than ten minutes at the next check.
		until(40*time.Minute - 10*time.Second)
		ping("slow.example.net", "slow")
		until(40*time.Minute + time.Second)
		assert.Equal(t, []string{"hung.example.net", "slow.example.net"}, names())
		assert.Equal(t, 1, e.Services()[0].Hanging)
		assert.Equal(t, 1, e.Services()[1].InFlight)
		pass(24 * time.Hour)
		assert.Empty(t, names())
		ping("again.example.net", "n")
		pass(time.Hour)
		assert.Empty(t, names())
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestServiceStatusWaiting counts the notifications that wait for a push
// service that accepts two publishes at a time. It counts them before, during
// and after the call of UnreadCounter.
func TestServiceStatusWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		asked, most := 0, 0
		e := newEngine(t, Config{
			Policy: Policy{ServiceInFlight: 2},
			Publisher: PublisherFunc(func(context.Context, *Notification) error {
				time.Sleep(time.Second)
				return nil
			}),
			Unread: unread(func(string) (int, error) {
				mu.Lock()
				asked++
				most = max(most, asked)
				mu.Unlock()
				time.Sleep(20 * time.Millisecond)
				mu.Lock()
				asked--
				mu.Unlock()
				return 1, nil
			}),
		})
		const all = 10
		for i := range all {
			account := fmt.Sprintf("user%d@example.com", i)
			handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone},
				Ping{Account: account})
		}
		for done := 0; done < all; done += 2 {
			for _, d := range []time.Duration{10 * time.Millisecond, 500 * time.Millisecond} {
				pass(d)
				s := e.Services()[0]
				assert.Equal(t, all-done, s.InFlight+s.Waiting)
				assert.LessOrEqual(t, s.InFlight, 2)
			}
			pass(510 * time.Millisecond)
		}
		pass(time.Minute)
		assert.Zero(t, e.Services()[0].Waiting)
		assert.LessOrEqual(t, most, 3, "too many concurrent calls of Unread")
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestHangingPublishLimit uses a Publisher that never returns. When 64 calls
// for a push service hang, it must not be called again for that service until
// one returns.
func TestHangingPublishLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		free := make(chan struct{})
		svc := service{answer: func(n *Notification) error {
			if n.Service == phone.Service {
				<-free
			}
			return nil
		}}
		e := newEngine(t,
			Config{Publisher: &svc, Policy: Policy{Expire: time.Hour, BreakAfter: 1000}})
		for i := range 200 {
			account := fmt.Sprintf("user%d@example.com", i)
			handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone},
				Offline{Account: account, Stanza: message("m1")})
		}
		pass(10 * time.Minute)
		hanging := len(svc.published())
		assert.Less(t, hanging, 2*64, "the limit, and those that were in flight by then")
		assert.Equal(t, hanging, e.Services()[0].Hanging)
		handle(t, e, PushEnable{
			Session: SessionID{Account: juliet}, Key: Key{Service: "other.example.net"},
		}, Offline{Account: juliet, Stanza: message("m1")})
		synctest.Wait()
		assert.Len(t, svc.published(), hanging+1, "a notification for another service was not sent")
		close(free)
		pass(time.Minute)
		assert.Len(t, svc.published(), 201)
		assert.Equal(t, StoreStatus{}, e.Store())
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestDownServiceMemory sends more notifications to an unavailable push service
// than it can receive. Registrations that have nothing left to send must use no
// memory, and the others must be sent later.
func TestDownServiceMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := on()
		svc := service{answer: func(*Notification) error {
			if down.Load() {
				return errors.New("no route")
			}
			return nil
		}}
		host := &directory{chat: func(string) (ChatInfo, error) {
			time.Sleep(time.Minute)
			return ChatInfo{}, nil
		}}
		e := newEngine(t, Config{
			Publisher: &svc, Chats: host, HookTimeout: time.Hour,
			Policy: Policy{Expire: 24 * time.Hour},
		})
		enable := func(account, node string) {
			handle(t, e, PushEnable{
				Session: SessionID{Account: account}, Key: Key{Service: phone.Service, Node: node},
			}, Ping{Account: account})
		}
		for i := range 10 { // now the service counts as broken
			enable(fmt.Sprintf("first%d@example.com", i), "n")
		}
		synctest.Wait()
		enable(juliet, "hers")
		// The Engine is making a Decision about this account.
		go func() {
			_, _ = e.Handle(context.Background(),
				RoomMessage{Account: juliet, Stanza: room("r1", "hi")})
		}()
		synctest.Wait()
		for i := range 3000 {
			account := "nurse@example.com"
			if i%3 == 0 {
				account = fmt.Sprintf("user%d@example.com", i)
			}
			enable(account, "n") // the same registration is enabled again and again
			handle(t, e, AccountRemoved{Account: account})
		}
		assert.LessOrEqual(t, e.Services()[0].Waiting, 1030)
		down.Store(false)
		pass(10 * time.Minute)
		sent := 0
		for _, n := range svc.published() {
			if n.Account == juliet {
				sent++
			}
		}
		assert.Equal(t, 2, sent, "publishes for juliet, want the ping and the room's message")
		require.NoError(t, e.Close(t.Context()))
	})
}

// TestDownServiceQueueIsBounded uses an unavailable push service. It disables
// and enables one registration again and again, and then the registrations of
// many accounts once. The service's queue must remain short.
func TestDownServiceQueueIsBounded(t *testing.T) {
	if testing.Short() || testenv.Race {
		t.Skip("raises thousands of events")
	}
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(t, Config{
			Publisher: PublisherFunc(func(context.Context, *Notification) error {
				return errors.New("no route")
			}),
		})
		nurse := SessionID{Account: "nurse@example.com"}
		for range 3000 {
			handle(t, e, PushDisable{Session: nurse, Key: phone},
				PushEnable{Session: nurse, Key: phone}, Ping{Account: nurse.Account})
		}
		assert.LessOrEqual(t, e.Services()[0].Waiting, 1100)
		for i := range 3000 {
			s := SessionID{Account: fmt.Sprintf("user%d@example.com", i)}
			handle(t, e, PushEnable{Session: s, Key: phone}, Ping{Account: s.Account},
				PushDisable{Session: s, Key: phone}, PushEnable{Session: s, Key: phone})
		}
		assert.LessOrEqual(t, e.Services()[0].Waiting, 1100)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = e.Close(ctx)
	})
}

// TestLongReplyTimeout uses a policy that waits longer for a reply than idle
// push services are remembered.
func TestLongReplyTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(t, Config{
			Publisher: PublisherFunc(func(context.Context, *Notification) error {
				time.Sleep(time.Hour)
				return nil
			}), Policy: Policy{ReplyTimeout: 2 * time.Hour, Expire: 12 * time.Hour},
		})
		raise(t, e, message("m1"), juliet)
		pass(50 * time.Minute)
		assert.Equal(t, []ServiceStatus{{Service: phone.Service, InFlight: 1}}, e.Services())
		pass(time.Hour)
		assert.Empty(t, parts(e))
		closeAtOnce(t, e)
	})
}

// TestCloseProbesBrokenService closes the Engine while a push service is broken
// and its next probe is not due yet. Waiting notifications must be sent
// nevertheless.
func TestCloseProbesBrokenService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := on()
		svc := service{answer: func(*Notification) error {
			if down.Load() {
				return errors.New("no route")
			}
			return nil
		}}
		e := newEngine(t, Config{
			Publisher: &svc, Policy: Policy{
				BreakAfter: 1, ServiceInFlight: 1, ProbeEvery: time.Hour, Expire: 12 * time.Hour,
			},
		})
		raise(t, e, message("m1"), juliet)
		synctest.Wait()
		raise(t, e, message("m1"), "nurse@example.com")
		handle(t, e, AccountRemoved{Account: juliet})
		down.Store(false)
		closeAtOnce(t, e)
		assert.Equal(t, []string{juliet, "nurse@example.com"}, accounts(svc.published()))
	})
}
