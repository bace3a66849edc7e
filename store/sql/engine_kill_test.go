package sqlstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
)

// publisher is a push service that is unavailable until it is repaired. It
// records the notifications.
type publisher struct {
	mu   sync.Mutex
	down bool
	sent map[string]int // by account
	some chan struct{}
}

func newPublisher(down bool) *publisher {
	return &publisher{down: down, sent: map[string]int{}, some: make(chan struct{}, 10_000)}
}

func (p *publisher) Publish(_ context.Context, n *push.Notification) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.down {
		return errors.New("no answer")
	}
	p.sent[n.Account] += n.Count
	p.some <- struct{}{}
	return nil
}

func (p *publisher) counts() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := map[string]int{}
	for a, n := range p.sent {
		all[a] = n
	}
	return all
}

func newWaiting(tb testing.TB, s push.Store, p push.Publisher, mode push.KeepMode) *push.Engine {
	tb.Helper()
	e, err := push.New(push.Config{Host: "example.com", Store: s, Publisher: p, Keep: mode})
	if err != nil {
		tb.Fatal(err)
	}
	return e
}

const keptAccounts = 10

func offlineMessage(i int) push.Offline {
	a := account(i % keptAccounts)
	return push.Offline{
		Account: a, Stanza: push.Stanza{
			ID: fmt.Sprint("m", i), Kind: push.KindMessage, To: a, From: "romeo@example.net/x",
			Class: push.ClassImportant,
		},
	}
}

// TestPendingAfterRestart closes an Engine with no time left while its push
// service is unavailable. The next Engine must send all notifications exactly
// once.
func TestPendingAfterRestart(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		open := func() *sqlstore.Store {
			return d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
		}
		s := open()
		for i := range keptAccounts {
			mustEnable(t, s, registration(account(i), "n1", 0), 5)
		}
		e := newWaiting(t, s, newPublisher(true), push.KeepLate)
		const messages = 5 * keptAccounts
		for i := range messages {
			if _, err := e.Handle(ctx, offlineMessage(i)); err != nil {
				t.Fatal(err)
			}
		}
		short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		begin := time.Now()
		// Close may report notifications as unsent although they are stored, if
		// its time ended before the database answered.
		var unsent *push.UnsentError
		doubt := map[string]bool{}
		if err := e.Close(short); errors.As(err, &unsent) {
			t.Logf("Close: %v", err)
			for _, u := range unsent.Unsent {
				doubt[u.Account] = true
			}
			for _, ev := range unsent.Undecided {
				doubt[ev.Subject().Account] = true
			}
		} else if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(begin); took > promptly {
			t.Errorf("Close took %v", took)
		}
		stored := snapshots(t, s)
		for i := range keptAccounts {
			if a := account(i); stored[a] == "" && !doubt[a] {
				t.Errorf("Close has neither kept nor reported the notification for %s", a)
			}
		}

		well := newPublisher(false)
		next := newWaiting(t, open(), well, push.KeepLate)
		// The host raises the same stanzas again, because it reads its offline
		// storage after the restart.
		for i := range messages {
			if _, err := next.Handle(ctx, offlineMessage(i)); err != nil {
				t.Fatal(err)
			}
		}
		timeout := time.After(20 * time.Second)
		for sum(well.counts()) < messages {
			select {
			case <-well.some:
			case <-timeout:
				t.Fatalf("not all %d messages were sent within 20 s: %v", messages, well.counts())
			}
		}
		late, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		if err := next.Close(late); err != nil {
			t.Error(err)
		}
		for a, n := range well.counts() {
			if n != messages/keptAccounts {
				t.Errorf("%s was notified of %d messages, want %d", a, n, messages/keptAccounts)
			}
		}
		for k, err := range s.Kept(ctx) {
			if err != nil {
				t.Fatal(err)
			}
			if !doubt[k.Account] {
				t.Errorf("a notification for %s is still kept", k.Account)
			}
		}
	})
}

// snapshots returns the kept states by account.
func snapshots(t *testing.T, s *sqlstore.Store) map[string]string {
	t.Helper()
	states := map[string]string{}
	for k, err := range s.Kept(ctx) {
		if err != nil {
			t.Fatal(err)
		}
		states[k.Account] = string(k.State)
	}
	return states
}

// awaitSnapshots waits until the messages that another process has handled so
// far are kept. That takes two more snapshots of each account, because the
// first may have been made before the call.
func awaitSnapshots(t *testing.T, s *sqlstore.Store) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	last := snapshots(t, s)
	changes := map[string]int{}
	for done := 0; done < keptAccounts; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("want two snapshots of each account, got %v", changes)
		}
		for a, state := range snapshots(t, s) {
			if state == last[a] {
				continue
			}
			last[a] = state
			changes[a]++
			if changes[a] == 2 {
				done++
			}
		}
	}
}

func sum(counts map[string]int) (all int) {
	for _, n := range counts {
		all += n
	}
	return all
}

func init() {
	// wait handles a message every 10 ms while its push service is unavailable,
	// and prints each.
	roles["wait"] = func() {
		_, s := roleDatabase()
		var mode push.KeepMode
		if err := mode.UnmarshalText([]byte(os.Getenv("PUSH_TEST_KEEP"))); err != nil {
			log.Fatal(err)
		}
		e, err := push.New(push.Config{
			Host: "example.com", Store: s, Publisher: newPublisher(true), Keep: mode,
		})
		if err != nil {
			log.Fatal(err)
		}
		for i := 0; ; i++ {
			if _, err := e.Handle(ctx, offlineMessage(i)); err != nil {
				log.Fatal(err)
			}
			if _, err := os.Stdout.WriteString(fmt.Sprintln(i,
				time.Now().UnixMilli())); err != nil {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// TestPendingAfterKill kills a process whose push service is unavailable. It
// must lose no more than its KeepMode allows, and nothing may be sent twice.
func TestPendingAfterKill(t *testing.T) {
	if testing.Short() {
		t.Skip("kills many processes")
	}
	for mode, lag := range map[push.KeepMode]time.Duration{
		push.KeepNone: time.Hour,
		// A second until the notification counts as late, a second between two
		// writes for an account, and the write.
		push.KeepLate: 3 * time.Second,
		push.KeepAll:  2 * time.Second, // the write, and a second between two writes for an account
	} {
		t.Run(mode.String(), func(t *testing.T) {
			backends(t, func(t *testing.T, d database) {
				t.Parallel()
				s := d.open(t, nil)
				for i := range keptAccounts {
					mustEnable(t, s, registration(account(i), "n1", 0), 5)
				}
				p := run(t, d, "wait", "PUSH_TEST_KEEP="+mode.String())
				defer func() { _ = p.Process.Kill() }()
				var handled []time.Time
				readUpTo := func(n int) {
					for len(handled) < n {
						line, ok := <-p.lines
						if !ok {
							return
						}
						var i int
						var ms int64
						if _, err := fmt.Sscan(line, &i, &ms); err != nil || i != len(handled) {
							t.Fatal(line, err)
						}
						handled = append(handled, time.UnixMilli(ms))
					}
				}
				const early, total = 50, 350 // messages
				readUpTo(early)
				if mode != push.KeepNone {
					awaitSnapshots(t, s)
				}
				readUpTo(total)
				_ = p.Process.Kill()
				readUpTo(math.MaxInt)
				_ = p.Wait()
				if len(handled) < total {
					t.Fatalf("the process has ended after %d messages", len(handled))
				}
				killed := handled[len(handled)-1]
				// The lag depends more on the machine than on the code.
				timed := os.Getenv("PUSH_TEST_FULL") == "1"
				safe, all := map[string]int{}, map[string]int{}
				for i, at := range handled {
					a := account(i % keptAccounts)
					all[a]++
					if mode != push.KeepNone && i < early || timed && killed.Sub(at) > lag {
						safe[a]++
					}
				}
				// The process may have been killed before it printed a message.
				all[account(len(handled)%keptAccounts)]++

				well := newPublisher(false)
				next := newWaiting(t, s, well, mode)
				for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline) &&
					len(well.counts()) < len(safe); {
					time.Sleep(20 * time.Millisecond)
				}
				late, cancel := context.WithTimeout(ctx, 20*time.Second)
				defer cancel()
				if err := next.Close(late); err != nil {
					t.Error(err)
				}
				for a, n := range all {
					if got := well.counts()[a]; got < safe[a] || got > n ||
						mode == push.KeepNone && got != 0 {
						t.Errorf("%s was notified of %d messages; %d were handled, and %d had to be kept",
							a, got, n, safe[a])
					}
				}
				t.Logf("%d messages, %d of them kept, at least %d had to be kept", len(handled),
					sum(well.counts()), sum(safe))
				if left := kept(t, s); left != "" {
					t.Errorf("a notification for %s is still kept", strings.Fields(left)[0])
				}
			})
		})
	}
}
