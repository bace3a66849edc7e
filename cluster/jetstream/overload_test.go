package jetstream

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// rangAfter returns when the phones were last notified, in order. It omits
// phones that were not notified.
func (f *fleet) rangAfter(since time.Time, list []connected) (after []time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range list {
		if f.told[c.account] > 0 {
			after = append(after, f.last[c.account].Sub(since))
		}
	}
	slices.Sort(after)
	return after
}

// TestSuspendedNodeIsNotDead suspends a process for longer than the lease, as
// on an overloaded machine. It must not count as dead, because NATS still has
// its connection. So phones that are connected to it and have just received a
// message must not be notified.
func TestSuspendedNodeIsNotDead(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	phones := f.connect("phone", 20, 0)
	f.call(phones, 0)
	began := time.Now()
	f.procs[0].signal(syscall.SIGSTOP)
	time.Sleep(5 * time.Second) // the lease is 4 seconds, and a node may hang for 8
	f.procs[0].signal(syscall.SIGCONT)
	f.owned()
	time.Sleep(4 * time.Second)
	assert.LessOrEqual(t, len(f.rangAfter(began, phones)), 1, "number of notified phones, of 20")
}

// TestNotifiedAfterKill kills a process to which 100 phones are connected. Each
// of them must be notified of a message that arrives right afterwards, 99 of
// them within ten seconds. Phones that are connected to other processes must
// not be notified.
func TestNotifiedAfterKill(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3, nil, nil)
	f.start()
	f.owned()
	dead, others := f.connect("dead", 100, 0), f.connect("other", 100, 1, 2)
	f.call(others, time.Second)
	f.procs[0].kill()
	killed := time.Now()
	f.call(dead, time.Second)
	f.rang(dead)
	time.Sleep(3 * time.Second)
	after, needless := f.rangAfter(killed, dead), len(f.rangAfter(killed, others))
	t.Logf("phones notified after %v (median), %v (99 of 100); %d of %d phones connected to other processes were notified",
		after[len(after)/2], after[len(after)*98/100], needless, len(others))
	assert.LessOrEqual(t, needless, len(others)/20)
	// Otherwise the time depends more on the machine than on the code.
	if testenv.Full {
		assert.Less(t, after[len(after)*98/100], 10*time.Second)
	}
}
