package test

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// chaos is a host whose hooks do anything while on is set.
type chaos struct {
	*MemoryStore
	mu   sync.Mutex
	rng  *rand.Rand
	on   bool
	calm int  // 20 of so many calls have a fault
	away bool // the Store is unavailable
	free chan struct{}
	hung int
}

func (c *chaos) call(ctx context.Context) error {
	c.mu.Lock()
	n, free := c.rng.IntN(c.calm), c.free
	if !c.on || n == 0 && c.hung > 200 {
		n = c.calm
	}
	if n == 0 {
		c.hung++
	}
	c.mu.Unlock()
	switch {
	case n == 0:
		<-free
	case n == 1:
		panic("chaos")
	case n == 2:
		runtime.Goexit()
	case n < 8:
		select {
		case <-time.After(time.Duration(n) * time.Second):
		case <-ctx.Done():
		}
	case n < 10: // ignore ctx
		time.Sleep(time.Duration(n*n) * time.Second)
	case n < 20:
		return errFault
	}
	return nil
}

func (c *chaos) store(ctx context.Context) error {
	c.mu.Lock()
	away := c.on && c.away
	c.mu.Unlock()
	if away {
		return errFault
	}
	return c.call(ctx)
}

func (c *chaos) List(ctx context.Context, account string) ([]Registration, error) {
	if err := c.store(ctx); err != nil {
		return nil, err
	}
	return c.MemoryStore.List(ctx, account)
}

func (c *chaos) Enable(ctx context.Context, r Registration, limit int) ([]Registration, error) {
	if err := c.store(ctx); err != nil {
		return nil, err
	}
	return c.MemoryStore.Enable(ctx, r, limit)
}

func (c *chaos) Remove(ctx context.Context, account string, k Key) ([]Key, error) {
	if err := c.store(ctx); err != nil {
		return nil, err
	}
	return c.MemoryStore.Remove(ctx, account, k)
}

func (c *chaos) Update(ctx context.Context, account string, k Key, u Update) error {
	if err := c.store(ctx); err != nil {
		return err
	}
	return c.MemoryStore.Update(ctx, account, k, u)
}

func (c *chaos) Keep(ctx context.Context, account string, state []byte) error {
	if err := c.store(ctx); err != nil {
		return err
	}
	return c.MemoryStore.Keep(ctx, account, state)
}

func (c *chaos) Kept(ctx context.Context) iter.Seq2[Kept, error] { return c.MemoryStore.Kept(ctx) }
func (c *chaos) Cached()                                         {}

func (c *chaos) Unread(ctx context.Context, _ string) (int, error) { return 1, c.call(ctx) }
func (c *chaos) PendingSubscriptions(ctx context.Context, _ string) (int, error) {
	return 1, c.call(ctx)
}
func (c *chaos) Elsewhere(ctx context.Context, _ string) ([]Key, error) { return nil, c.call(ctx) }
func (c *chaos) Contact(ctx context.Context, _, _ string) (bool, error) { return true, c.call(ctx) }
func (c *chaos) Chat(ctx context.Context, _, _ string) (ChatInfo, error) {
	return ChatInfo{}, c.call(ctx)
}
func (c *chaos) VetoPublish(ctx context.Context, _ *Notification) string {
	_ = c.call(ctx)
	return ""
}
func (c *chaos) ResumeTimeout(SessionID, time.Duration, Reason) {
	_ = c.call(context.Background())
}
func (c *chaos) VetoStanza(_ *Registration, st Stanza) string {
	if c.call(context.Background()) != nil {
		return "chaos"
	}
	return ""
}

func (c *chaos) Publish(ctx context.Context, n *Notification) error {
	c.mu.Lock()
	dead := c.on && strings.HasPrefix(n.Service, "dead")
	c.mu.Unlock()
	if dead {
		<-ctx.Done()
		return ctx.Err()
	}
	if err := c.call(ctx); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.on {
		return nil
	}
	switch c.rng.IntN(30) {
	case 0:
		return &ReplyError{Type: "cancel", Condition: "gone"}
	case 1:
		return &ReplyError{Type: "auth", Condition: "forbidden"}
	case 2:
		return &ReplyError{Type: "wait", Condition: "resource-constraint"}
	}
	return nil
}

func (c *chaos) observer(quick bool) *Observer {
	see := func() {
		if !quick {
			_ = c.call(context.Background())
			return
		}
		c.mu.Lock() // a quick Observer promises not to block
		n := c.rng.IntN(c.calm)
		if !c.on {
			n = c.calm
		}
		c.mu.Unlock()
		switch n {
		case 1:
			panic("chaos")
		case 2:
			runtime.Goexit()
		}
	}
	return &Observer{
		Quick: quick, Read: func(string, time.Time, []Registration) {
			see()
		}, Decided: func(uint64, time.Time, Event, *Decision, time.Duration) { see() },
		Affected: func(string, time.Time, *Effects) {
			see()
		}, Sent: func(time.Time, *Notification) { see() },
		Stored: func(string, time.Time, string, time.Duration, error) {
			see()
		}, Replied: func(time.Time, *Notification, Reply, Result, time.Duration) { see() },
	}
}

// anyEvent returns a random event of an account. Registrations are at the push
// service.
func anyEvent(numbers *rand.Rand, name, service string) Event {
	s := SessionID{Account: name, ID: fmt.Sprint("s", numbers.IntN(3))}
	st := message(fmt.Sprint("m", numbers.IntN(1_000_000)))
	st.To = name
	if numbers.IntN(10) == 0 {
		st.Class = ClassUrgent
	} else if numbers.IntN(3) == 0 {
		st.Class = ClassPlain
	}
	key := Key{Service: service, Node: fmt.Sprint("n", numbers.IntN(8))}
	evs := []Event{
		SessionOpen{Session: s, JID: name + "/x", Client: fmt.Sprint("c", numbers.IntN(3))},
		PushEnable{Session: s, Key: key, Options: usualRegistration(0, "").Options},
		PushEnable{
			Session: s, Key: key, Wishes: &wishes.Wishes{IgnoreUnknown: true},
		}, PushDisable{Session: s, Key: key}, PushDisable{
			Session: s, Key: Key{Service: key.Service},
		}, SessionClose{Session: s}, SessionClose{Session: s},
		AckDelayed{Session: s, Stanzas: []Stanza{st}}, Acknowledged{
			Session: s, IDs: []string{st.ID},
		}, HibernationStart{
			Session: s, Stanzas: []Stanza{st},
		}, StanzaQueued{Session: s, Stanza: st}, HibernationEnd{Session: s},
		ArchiveAdded{Account: name, Stanza: st}, ArchiveAdded{Account: name, Stanza: st},
		Offline{Account: name, Stanza: st}, Offline{Account: name, Stanza: st},
		RoomMessage{Account: name, Stanza: st}, Displayed{
			Account: name, Chat: "romeo@example.net", UpTo: "", Session: "",
		}, ChatChanged{Account: name, Chat: ""}, Ping{Account: name},
		AffiliationNone{Account: name, Key: key},
		AccountRemoved{Account: name}, SessionActive{Session: s}, SessionPresence{Session: s,
			Away: true}, SessionRestored{Session: s, Bound: key, IsBound: true, Hibernated: true},
	}
	return evs[numbers.IntN(len(evs))]
}

// TestMemoryAfterFaults simulates an hour with all kinds of events and faults:
// clients that connect and disconnect, push services that are unavailable,
// hooks that panic, hang, fail or end their goroutines, and an unavailable
// Store. After that and some time, the Engine must use as much memory as
// before.
func TestMemoryAfterFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("sets very many timers")
	}
	// TestFaults has far fewer timers, and yet the race detector sometimes
	// crashed in it under load. A check of the detector's own data fails, which
	// code without cgo and unsafe cannot cause. The Go issue with a small
	// example for Go 1.26 is open.
	if testenv.Race {
		t.Skip(
			"the race detector crashes in Go 1.26 with many timers in a bubble (golang/go#78156)")
	}
	if os.Getenv("PUSH_QUIET") == "" { // memory of other tests would be counted
		cmd := exec.Command(os.Args[0], "-test.run=^TestMemoryAfterFaults$", "-test.v")
		cmd.Env = append(os.Environ(), "PUSH_QUIET=1")
		out, err := cmd.CombinedOutput()
		t.Log(string(out))
		require.NoError(t, err)
		return
	}
	residents, strangers, each := 100, 4000, 500
	if testenv.Full {
		residents, strangers, each = 200, 20_000, 3000
	}
	synctest.Test(t, func(t *testing.T) {
		c := &chaos{
			calm: 400, MemoryStore: NewMemoryStore(), rng: rand.New(rand.NewPCG(1, 2)),
			free: make(chan struct{}),
		}
		e, err := New(Config{
			Host: "example.com", Publisher: c, Store: c, Unread: c, Subscriptions: c, Liveness: c,
			Contacts: c, Chats: c, Veto: c, Resumption: c,
			Observer: Observers(c.observer(false), c.observer(true)), Keep: KeepAll,
		})
		require.NoError(t, err)
		ctx := t.Context()
		do := func(ev Event) { _, _ = e.Handle(ctx, ev) }
		resident := func(i int) SessionID {
			return SessionID{Account: fmt.Sprintf("resident%d@example.com", i), ID: "s1"}
		}
		settle := func() {
			for range 110 {
				pass(time.Hour)
			}
		}
		for i := range residents {
			s := resident(i)
			do(SessionOpen{Session: s, JID: s.Account + "/phone", Client: "c"})
			do(PushEnable{Session: s, Key: phone, Wishes: &wishes.Wishes{IgnoreUnknown: true}})
			do(HibernationStart{Session: s})
			do(Offline{Account: s.Account, Stanza: message("first")})
		}
		settle()
		// The runtime keeps memory for the largest number of goroutines that
		// ever existed.
		var crowd sync.WaitGroup
		for range each + 2000 {
			crowd.Go(func() { time.Sleep(time.Second) })
		}
		crowd.Wait()
		before, sizes := heap(), parts(e)

		c.mu.Lock()
		c.on = true
		c.mu.Unlock()
		numbers := rand.New(rand.NewPCG(3, 4))
		account := func() string {
			if numbers.IntN(20) == 0 {
				return resident(numbers.IntN(residents)).Account
			}
			return fmt.Sprintf("stranger%d@example.com", numbers.IntN(strangers))
		}
		service := func() string {
			switch numbers.IntN(10) {
			case 0:
				return fmt.Sprintf("made-up%d.example.net", numbers.IntN(strangers/10))
			case 1:
				return fmt.Sprintf("dead%d.example.net", numbers.IntN(3))
			}
			return phone.Service
		}
		most := 0
		for minute := range 60 {
			c.mu.Lock()
			c.away = minute >= 20 && minute < 30
			c.mu.Unlock()
			var wg sync.WaitGroup
			for range each {
				name := account()
				ev := anyEvent(numbers, name, service())
				if _, ok := ev.(AccountRemoved); ok && name[0] == 'r' {
					continue
				}
				wg.Go(func() { do(ev) })
			}
			pass(time.Minute)
			wg.Wait()
			n := 0
			for _, v := range parts(e) {
				n += v
			}
			most = max(most, n)
		}
		c.mu.Lock()
		c.on = false
		close(c.free)
		c.mu.Unlock()
		pass(time.Hour)
		for i := range strangers {
			do(AccountRemoved{Account: fmt.Sprintf("stranger%d@example.com", i)})
		}
		for i := range residents { // restore their state
			s := resident(i)
			for n := range 3 {
				do(SessionClose{Session: SessionID{Account: s.Account, ID: fmt.Sprint("s", n)}})
			}
			rs, err := c.MemoryStore.List(ctx, s.Account)
			require.NoError(t, err)
			for _, r := range rs {
				do(PushDisable{Session: SessionID{Account: s.Account}, Key: r.Key})
			}
			s.ID = "again"
			do(SessionOpen{Session: s, JID: s.Account + "/phone", Client: "c"})
			do(PushEnable{Session: s, Key: phone, Wishes: &wishes.Wishes{IgnoreUnknown: true}})
			do(HibernationStart{Session: s})
			do(Offline{Account: s.Account, Stanza: message("last")})
		}
		settle()
		after := heap()
		t.Logf("at most %d items held; %v before; heap %.0f KB before, %.0f KB after", most, sizes,
			before/1024, after/1024)
		assert.Equal(t, sizes, parts(e))
		assert.InDelta(t, before, after, before/10, "heap size in bytes")
		require.NoError(t, e.Close(ctx))
		assert.Empty(t, parts(e))
		runtime.KeepAlive(c)
	})
}
