package jetstream

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
)

// connected is an account with a phone that has a session at a process.
type connected struct {
	account string
	at      int
}

// connect creates phones that are connected to the given processes.
func (f *fleet) connect(name string, each int, procs ...int) (list []connected) {
	var wg sync.WaitGroup
	sem := make(chan struct{}, 32)
	for _, p := range procs {
		for i := range each {
			c := connected{fmt.Sprintf("%s-%d-%d@example.com", name, p, i), p}
			list = append(list, c)
			sem <- struct{}{}
			wg.Go(func() {
				defer func() { <-sem }()
				id := push.SessionID{Account: c.account, ID: "s1"}
				for _, ev := range []push.Event{
					push.SessionOpen{Session: id, JID: c.account + "/phone"}, push.PushEnable{
						Session: id, Key: push.Key{Service: "push.example.net", Node: "n1"},
					},
				} {
					ctx, cancel := context.WithTimeout(f.t.Context(), 30*time.Second)
					_, err := f.procs[c.at].handle(ctx, ev)
					cancel()
					assert.NoError(f.t, err)
				}
			})
		}
	}
	wg.Wait()
	return list
}

// call sends a message to each phone through any process. It returns when all
// messages are accepted.
func (f *fleet) call(list []connected, over time.Duration) {
	var wg sync.WaitGroup
	for i, c := range list {
		wg.Go(func() {
			time.Sleep(over * time.Duration(i) / time.Duration(len(list)))
			h := f.must(rand.IntN(len(f.procs)), push.ArchiveAdded{
				Account: c.account, Stanza: push.Stanza{
					ID: "call", From: "romeo@example.net/x", To: c.account,
					Class: push.ClassImportant,
				},
			})
			assert.NotEqual(f.t, "no-registration", h.Decision)
		})
	}
	wg.Wait()
}

// rang waits until all phones were notified, and returns how many stanzas
// caused two notifications.
func (f *fleet) rang(list []connected) (twice int) {
	f.t.Helper()
	silent := func() (n int) {
		for _, c := range list {
			if f.toldOf(c.account) == 0 {
				n++
			}
		}
		return n
	}
	assert.Eventually(f.t, func() bool { return silent() == 0 }, time.Minute, 50*time.Millisecond)
	if n := silent(); n > 0 {
		f.t.Errorf("%d of %d phones were not notified", n, len(list))
	}
	for _, c := range list {
		twice += max(f.toldOf(c.account)-1, 0)
	}
	return twice
}

// TestKillAndStart kills a process under load, and starts it again some seconds
// later, before or after it counts as dead. All phones that were connected to
// it must be notified of the messages that arrived in the meantime.
func TestKillAndStart(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	l := f.load(100, 2, 10*time.Millisecond)
	phones, twice := 0, 0
	times := rounds(50)
	for round := range times {
		victim := round % 3
		away := 3 * time.Second
		if round > 0 {
			away = time.Duration(100+rand.IntN(9900)) * time.Millisecond
		}
		list := f.connect(fmt.Sprint("r", round), 40, victim)
		f.procs[victim].kill()
		var wg sync.WaitGroup
		wg.Go(func() { f.call(list, away) })
		time.Sleep(away)
		f.procs[victim].start()
		wg.Wait()
		twice += f.rang(list)
		phones += len(list)
		f.owned()
	}
	t.Logf(
		"killed and restarted %d times; %d connected phones notified, %d stanzas published twice",
		times, phones, twice)
	l.end(t)
}

// TestRestartOfAll ends all processes one after another under load, by a kill
// or an orderly end, and starts them again. Messages for phones whose process
// had already ended must cause notifications after the restart.
func TestRestartOfAll(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	l := f.load(100, 2, 10*time.Millisecond)
	phones, twice := 0, 0
	times := max(2, rounds(10)) // half of them by a kill
	for round := range times {
		list := f.connect(fmt.Sprint("r", round), 20, 0, 1, 2)
		var wg sync.WaitGroup
		for i, p := range f.procs {
			time.Sleep(200 * time.Millisecond)
			if round%2 == 0 {
				p.kill()
			} else {
				p.leave()
			}
			wg.Go(func() { f.call(list[20*i:20*i+20], 400*time.Millisecond) })
		}
		time.Sleep(time.Duration(rand.IntN(5000)) * time.Millisecond)
		f.start()
		wg.Wait()
		twice += f.rang(list)
		phones += len(list)
		f.owned()
	}
	t.Logf("%d restarts of all processes; %d connected phones notified, %d stanzas published twice",
		times, phones, twice)
	l.end(t)
}

// TestStopAll stops all nodes and their NATS servers within seconds, one after
// another or all at once. The last node cannot hand over its partitions, and
// has no log.
func TestStopAll(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	list := f.connect("stop", 10, 0, 1, 2)
	for _, p := range f.procs {
		began := time.Now()
		p.leave()
		assert.Less(t, time.Since(began), time.Minute, "%s", p.cfg.Name)
		t.Logf("%s stopped in %v", p.cfg.Name, time.Since(began).Round(10*time.Millisecond))
	}
	f.start()
	f.owned()
	f.call(list, 0)
	f.rang(list)
	var wg sync.WaitGroup
	began := time.Now()
	for _, p := range f.procs {
		wg.Go(p.leave)
	}
	wg.Wait()
	assert.Less(t, time.Since(began), time.Minute)
	t.Logf("all processes stopped in %v", time.Since(began).Round(10*time.Millisecond))
}
