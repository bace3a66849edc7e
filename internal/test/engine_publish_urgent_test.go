package test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// silence is a Publisher that records its calls, with a push service that does
// not answer while it is silent.
type silence struct {
	t      *testing.T
	mu     sync.Mutex
	began  time.Time
	silent bool
	deaf   time.Duration // how long the Publisher ignores its context
	asked  []string
	now    map[string]bool
}

func (s *silence) Publish(ctx context.Context, n *Notification) error {
	who := n.Account + " " + n.Node
	s.mu.Lock()
	assert.False(s.t, s.now[who], "concurrent publishes for one registration")
	if s.now == nil {
		s.now = map[string]bool{}
	}
	s.now[who] = true
	s.asked = append(s.asked, fmt.Sprintf("%v %s %v %d",
		time.Since(s.began).Round(time.Millisecond), n.Account[:1], n.Class, n.Count))
	silent := s.silent
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.now, who)
		s.mu.Unlock()
	}()
	if !silent {
		return nil
	}
	time.Sleep(s.deaf)
	<-ctx.Done()
	return ctx.Err()
}

// log returns the calls since reset.
func (s *silence) log() []string {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.asked)
}

func (s *silence) reset() {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began, s.asked = time.Now(), nil
}

func (s *silence) answers() {
	s.mu.Lock()
	s.silent = false
	s.mu.Unlock()
}

// lateYes is a Vetoer that allows everything after a delay.
type lateYes time.Duration

func (v lateYes) VetoStanza(*Registration, Stanza) string {
	time.Sleep(time.Duration(v))
	return ""
}
func (v lateYes) VetoPublish(context.Context, *Notification) string { return "" }

func incoming(id string) Stanza {
	st := message(id)
	st.Class = ClassUrgent
	return st
}

// TestCallPreemptsPublish raises a call during each step of a message's
// publish. The call must be sent at once, together with the message. The
// Publisher must never be called concurrently for a registration.
func TestCallPreemptsPublish(t *testing.T) {
	slowly := unread(func(string) (int, error) { time.Sleep(2 * time.Second); return 7, nil })
	for name, c := range map[string]struct {
		cfg  Config
		deaf time.Duration
		call time.Duration // time after the message
		want []string
	}{
		"no reply":                             {call: 3 * time.Second, want: []string{"0s j important 1", "3s j urgent 2"}},
		"call immediately after the message":   {want: []string{"0s j important 1", "1s j urgent 2"}},
		"call during UnreadCounter":            {cfg: Config{Unread: slowly}, call: 1500 * time.Millisecond, want: []string{"4s j urgent 2"}},
		"call after UnreadCounter":             {cfg: Config{Unread: slowly}, call: 5 * time.Second, want: []string{"2s j important 1", "7s j urgent 2"}},
		"slow Vetoer":                          {cfg: Config{Veto: lateYes(time.Second)}, call: 3 * time.Second, want: []string{"1s j important 1", "4s j urgent 2"}},
		"Publisher returns late":               {deaf: 10 * time.Second, call: 3 * time.Second, want: []string{"0s j important 1", "10s j urgent 2"}},
		"Publisher returns after ReplyTimeout": {deaf: 40 * time.Second, call: 3 * time.Second, want: []string{"0s j important 1", "40s j urgent 2"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := &silence{t: t, began: time.Now(), silent: true, deaf: c.deaf}
				c.cfg.Publisher = svc
				e := newEngine(t, c.cfg)
				handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone})
				svc.reset()
				go handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
				time.Sleep(c.call)
				synctest.Wait()
				go handle(t, e, Offline{Account: juliet, Stanza: incoming("c1")})
				pass(max(c.deaf, 8*time.Second) - time.Millisecond)
				svc.answers()
				pass(time.Minute)
				assert.Equal(t, c.want, svc.log()[:len(c.want)])
				closeAtOnce(t, e)
			})
		})
	}
}

// TestMessagePreemptsSilentWakeUp checks that an important notification waits
// at most a second for the reply to a silent wake-up, and that a silent wake-up
// waits for all other publishes.
func TestMessagePreemptsSilentWakeUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &silence{t: t, began: time.Now(), silent: true}
		e := newEngine(t, Config{Publisher: svc})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Ping{Account: juliet})
		time.Sleep(300 * time.Millisecond)
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		time.Sleep(3 * time.Second)
		handle(t, e, Offline{Account: juliet, Stanza: message("m2")}, Ping{Account: juliet})
		time.Sleep(20 * time.Second)
		assert.Equal(t, []string{"0s j plain 0", "1s j important 1"}, svc.log())
		svc.answers()
		pass(time.Minute)
		assert.Len(t, svc.log(), 3)
		closeAtOnce(t, e)
	})
}

// TestCallSlots raises calls for a push service that is busy or does not
// answer. Calls must be sent at once and before all waiting notifications. They
// have as many additional slots as other notifications.
func TestCallSlots(t *testing.T) {
	for _, hooked := range []bool{false, true} {
		for _, broken := range []bool{false, true} {
			t.Run(fmt.Sprintf("hooked=%v/broken=%v", hooked, broken), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					svc := &silence{t: t, silent: true}
					cfg := Config{
						Publisher: svc, Policy: Policy{
							ServiceInFlight: 2, BreakAfter: 1000, ReplyTimeout: time.Hour,
							ProbeEvery: time.Hour,
						},
					}
					if broken {
						cfg.Policy.BreakAfter, cfg.Policy.ReplyTimeout = 1, time.Second
					}
					if hooked {
						cfg.Unread = unread(func(string) (int, error) { return 7, nil })
					}
					e := newEngine(t, cfg)
					for i := range 9 {
						account := fmt.Sprint(i, "@example.com")
						handle(t, e, PushEnable{Session: SessionID{Account: account}, Key: phone})
						if i < 5 {
							handle(t, e, Offline{Account: account, Stanza: message("m1")})
						}
						synctest.Wait()
					}
					time.Sleep(2 * time.Second)
					svc.reset()
					for i := range 4 { // one of these accounts has a waiting message
						account := fmt.Sprint([]int{8, 4, 6, 5}[i], "@example.com")
						handle(t, e, Offline{Account: account, Stanza: incoming("c1")})
						synctest.Wait()
					}
					want := []string{"0s 8 urgent 1", "0s 4 urgent 2"}
					if broken { // no other publish is in flight
						want = append(want, "0s 6 urgent 1", "0s 5 urgent 1")
					}
					assert.Equal(t, want, svc.log())
					_ = e.Close(t.Context())
				})
			})
		}
	}
}

// TestCallAfterRestart closes an Engine while a push service does not answer.
// The tries of Close must not increase the delay after the restart.
func TestCallAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := NewMemoryStore()
		svc := &silence{t: t, began: time.Now()}
		down := PublisherFunc(func(context.Context, *Notification) error {
			return &ReplyError{Type: "wait", Condition: "internal-server-error"}
		})
		e := newEngine(t, Config{Publisher: down, Store: memory})
		handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: phone},
			Offline{Account: juliet, Stanza: incoming("c1")})
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.NoError(t, e.Close(ctx), "Close failed, although the Store keeps the notification")
		svc.reset()
		e = newEngine(t, Config{Publisher: svc, Store: memory})
		e.Resumed()
		time.Sleep(100 * time.Millisecond)
		assert.Equal(t, []string{"0s j urgent 1"}, svc.log())
		require.NoError(t, e.Close(t.Context()))

		e = newEngine(t, Config{Publisher: down, Store: memory})
		handle(t, e, Offline{Account: juliet, Stanza: incoming("c2")})
		require.NoError(t, e.Close(ctx))
		time.Sleep(time.Minute)
		svc.reset()
		e = newEngine(t, Config{Publisher: svc, Store: memory})
		handle(t, e, Offline{Account: juliet, Stanza: incoming("c2")})
		pass(time.Hour)
		assert.Equal(t, []string{"0s j important 1"}, svc.log(),
			"want a missed call with class important")
		closeAtOnce(t, e)
	})
}
