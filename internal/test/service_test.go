package test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
)

// This file checks that one account cannot spoil a push service for the others.

const hostileAccount = "mallory@example.com"

// TestServiceEnd checks which replies count against a push service.
func TestServiceEnd(t *testing.T) {
	now := time.Unix(1000, 0)
	tests := []struct {
		reply  Reply
		counts bool // against the service
		clears bool // earlier failures
	}{
		{Reply{}, false, true},
		{Reply{Type: "wait", Condition: "resource-constraint"}, false, true},
		{Reply{Missing: true, Failure: ErrNoWayBack}, false, true},
		{Reply{Missing: true, Failure: ErrUnsendable}, false, false},
		{Reply{Vetoed: "no"}, false, false},
		{Reply{NotBefore: now}, false, false},
		{Reply{Missing: true}, true, false},
		{Reply{Missing: true, Failure: ErrNotReached}, true, false},
		{Reply{Type: "cancel", Condition: "remote-server-not-found"}, true, false},
	}
	for _, tt := range tests {
		s := NewService(&Policy{BreakAfter: 2})
		publish := func(account string, reply Reply) {
			s.AdmitCall()
			s.End(account, reply, now)
		}
		for range 10 {
			publish("first", Reply{Missing: true})
		}
		assert.False(t, s.Broken(), "after the failures of one account")
		publish("second", tt.reply)
		assert.Equal(t, tt.counts, s.Broken(), "after %+v", tt.reply)
		publish("third", Reply{Missing: true})
		assert.Equal(t, !tt.clears, s.Broken(), "after %+v and a missing reply", tt.reply)
		assert.Zero(t, s.InFlight())
	}
}

// hostileFailures contains the ways in which a Publisher can fail for one
// account. The channel is closed at the end of the test.
var hostileFailures = map[string]func(context.Context, <-chan struct{}) error{
	"error":       func(context.Context, <-chan struct{}) error { return errors.New("failed") },
	"not reached": func(context.Context, <-chan struct{}) error { return ErrNotReached },
	"panic":       func(context.Context, <-chan struct{}) error { panic("failed") },
	"error of a server on the way": func(context.Context, <-chan struct{}) error {
		return &ReplyError{Type: "wait", Condition: "remote-server-timeout"}
	},
	"no answer": func(ctx context.Context, _ <-chan struct{}) error {
		<-ctx.Done()
		return ctx.Err()
	},
	"never returns": func(_ context.Context, end <-chan struct{}) error {
		<-end
		return errors.New("failed")
	},
}

// testIsolation calls attack twelve times, each of which takes a minute. The
// publishes of hostileAccount fail in each possible way. Juliet's must be sent
// at once.
func testIsolation(t *testing.T, policy Policy, attack func(t *testing.T, e *Engine, minute int)) {
	for name, fail := range hostileFailures {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				end := make(chan struct{})
				var accepted atomic.Int64
				publish := func(ctx context.Context, n *Notification) error {
					if n.Account == hostileAccount {
						return fail(ctx, end)
					}
					accepted.Add(1)
					return nil
				}
				e := newEngine(t, Config{
					Publisher: PublisherFunc(publish),
					Policy:    policy,
					Logger:    slog.New(slog.DiscardHandler),
				})
				defer e.Close(t.Context())
				defer close(end)
				handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
				for minute := range 12 {
					attack(t, e, minute)
					assert.False(t, e.Services()[0].Broken, "minute %d", minute)
					before := accepted.Load()
					handle(t, e, Offline{Account: juliet, Stanza: message(fmt.Sprint(minute))})
					pass(time.Second)
					if !assert.Equal(t, before+1, accepted.Load(), "minute %d", minute) {
						return
					}
				}
			})
		})
	}
}

// enableHostile lets hostileAccount enable push for a node at Juliet's service.
func enableHostile(t *testing.T, e *Engine, node string) {
	key := Key{Service: phone.Service, Node: node}
	handle(t, e, PushEnable{Session: SessionID{Account: hostileAccount}, Key: key})
}

func TestAccountCannotBreakService(t *testing.T) {
	testIsolation(t, Policy{}, func(t *testing.T, e *Engine, minute int) {
		for i := range 5 {
			enableHostile(t, e, fmt.Sprint("n", i))
		}
		handle(t, e, Offline{Account: hostileAccount, Stanza: message(fmt.Sprint(minute))})
		pass(time.Minute)
	})
}

// TestAccountCannotUseUpSlots lets an account replace its registrations while
// their publishes are in flight.
func TestAccountCannotUseUpSlots(t *testing.T) {
	for _, slots := range []int{4, 64} {
		for _, class := range []Class{ClassImportant, ClassUrgent} {
			attack := func(t *testing.T, e *Engine, minute int) {
				pass(time.Minute)
				for i := range 70 {
					st := message(fmt.Sprint(minute, "-", i))
					st.Class = class
					enableHostile(t, e, st.ID)
					handle(t, e, Offline{Account: hostileAccount, Stanza: st})
					pass(time.Millisecond)
				}
			}
			t.Run(fmt.Sprint(slots, " ", class), func(t *testing.T) {
				testIsolation(t, Policy{ServiceInFlight: slots}, attack)
			})
		}
	}
}

// TestNoWayBack checks that a closed way back delays no device, repeats each
// publish twice, and is logged as a warning.
func TestNoWayBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const accounts = 20
		var sent atomic.Int64
		publish := func(context.Context, *Notification) error {
			sent.Add(1)
			return fmt.Errorf("%w: open the port", ErrNoWayBack)
		}
		var log strings.Builder
		warnings := slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})
		e := newEngine(t, Config{Publisher: PublisherFunc(publish), Logger: slog.New(warnings)})
		for i := range accounts {
			account := fmt.Sprintf("user%d@example.com", i)
			handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone})
			handle(t, e, Offline{Account: account, Stanza: message("m1")})
			synctest.Wait()
			assert.EqualValues(t, i+1, sent.Load())
		}
		pass(7 * 24 * time.Hour)
		assert.NoError(t, e.Close(t.Context()))
		assert.EqualValues(t, 3*accounts, sent.Load())
		assert.Equal(t, accounts, strings.Count(log.String(), "no way back: open the port"))
	})
}
