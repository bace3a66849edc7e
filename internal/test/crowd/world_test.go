package crowd

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

var (
	errBusy = &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
	errGone = &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
)

// A world is a server with a Router, and its push service. Set the fields of
// the first group before start.
type world struct {
	config push.Config
	router push.Router
	enable func(phone int) string // nil for XEP-0357
	// capacity is the stanzas a second that the service handles. Further ones
	// wait in the service. Zero is no limit.
	capacity int
	// quota is the publishes a second that the service accepts. Zero is no limit.
	quota int
	// pingsPass lets pings overtake the publishes that wait in the service.
	pingsPass bool
	// fault decides the fate of a stanza, or is nil. The phone of a ping is -1.
	// The function is called while mu is held.
	fault func(phone int) fault

	*Phones
	host *pushhost.Host
	trip time.Duration

	mu        sync.Mutex
	busyUntil time.Time // the service's queue is empty from then on
	quotaAt   time.Time // the quota is used up until then
	counts
}

// counts says what a push service has got.
type counts struct {
	tries, refused int // publishes
	pings          int
	open, mostOpen int // stanzas whose replies are on their way
}

// counted returns the counts so far.
func (w *world) counted() counts {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.counts
}

// A fault is what goes wrong with a stanza.
type fault struct {
	lost    bool             // the stanza does not arrive
	mute    bool             // its reply does not arrive
	refusal *push.ReplyError // the reply
	delay   time.Duration    // holds the reply back
}

// start starts the server with n sleeping phones.
func (w *world) start(t *testing.T, n int) {
	if w.enable == nil {
		w.enable = Enable
	}
	p := new(Phones)
	p.Start(t, w.setup(t, p, trip), n, w.enable)
}

// setup is a Setup.
func (w *world) setup(t *testing.T, p *Phones, trip time.Duration) *pushhost.Host {
	w.Phones = p
	w.trip = trip
	w.router.Host = Domain
	w.router.Send = w.send
	w.config.Host = Domain
	if w.config.Store == nil {
		w.config.Store = push.NewMemoryStore()
	}
	w.config.Publisher = &w.router
	var err error
	w.host, _, err = pushhost.New(w.config, push.New)
	require.NoError(t, err)
	return w.host
}

// send is the way to the push service and back.
func (w *world) send(_ context.Context, to string, stanza []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	phone, isPublish := PhoneIn(stanza)
	if isPublish {
		w.tries++
	} else {
		w.pings++
		phone = -1
	}
	var f fault
	if w.fault != nil {
		f = w.fault(phone)
	}
	if f.lost {
		return nil
	}
	done := time.Now().Add(w.trip / 2)
	if w.capacity > 0 && (isPublish || !w.pingsPass) {
		done = later(done, w.busyUntil).Add(time.Second / time.Duration(w.capacity))
		w.busyUntil = done
	}
	if isPublish && !w.takeQuota(done) {
		f.refusal = errBusy
		w.refused++
	}
	if isPublish && f.refusal == nil {
		w.Ring(phone, done)
	}
	isIQ := bytes.HasPrefix(stanza, []byte("<iq"))
	if !f.mute && (isIQ || f.refusal != nil) {
		w.reply(to, idOf(stanza), f.refusal, time.Until(done)+w.trip/2+f.delay)
	}
	return nil
}

// takeQuota reports whether the quota allows a publish. Unused quota lasts for
// a second. w.mu must be held.
func (w *world) takeQuota(at time.Time) bool {
	if w.quota == 0 {
		return true
	}
	next := later(w.quotaAt, at.Add(-time.Second)).Add(time.Second / time.Duration(w.quota))
	if next.After(at) {
		return false
	}
	w.quotaAt = next
	return true
}

// reply lets a reply arrive after a while. w.mu must be held.
func (w *world) reply(from, id string, e *push.ReplyError, after time.Duration) {
	w.open++
	w.mostOpen = max(w.mostOpen, w.open)
	time.AfterFunc(after, func() {
		w.mu.Lock()
		w.open--
		w.mu.Unlock()
		w.router.Reply(from, id, e)
	})
}

// failAt lets all stanzas have a fault for a while, from the given publish on.
func (w *world) failAt(try int, lasts time.Duration, f fault) {
	var until time.Time
	w.fault = func(int) fault {
		if until.IsZero() && w.tries >= try {
			until = time.Now().Add(lasts)
		}
		if time.Now().Before(until) {
			return f
		}
		return fault{}
	}
}

// longestWait sends the content to the phones from first on, one a second for
// ten seconds. It then waits for an hour, and returns their longest wait.
func (w *world) longestWait(first int, content string) (longest time.Duration) {
	var sent [probes]time.Time
	for i := range sent {
		time.Sleep(950 * time.Millisecond)
		sent[i] = w.Write(first+i, "chat", romeo, content)
	}
	time.Sleep(time.Hour)
	for i, at := range sent {
		longest = max(longest, w.Wait(first+i, at))
	}
	return longest
}

// probes is the number of phones that longestWait needs.
const probes = 10

func idOf(stanza []byte) string {
	_, rest, _ := bytes.Cut(stanza, []byte(" id="))
	id, _, _ := bytes.Cut(rest[1:], rest[:1])
	return string(id)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
