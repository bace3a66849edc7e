package handover

import (
	"context"
	"encoding/json"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/shell/relay"
)

// A postOffice is a Mailbox. Its rig records the calls "post" and "take".
type postOffice struct {
	*rig
	batches map[string][][]byte // rig.mu guards it
}

func (o *postOffice) PostReplies(_ context.Context, process string, replies []byte) error {
	if err := o.call("post"); err != nil {
		return err
	}
	o.change(func() { o.batches[process] = append(o.batches[process], replies) })
	return nil
}

func (o *postOffice) TakeReplies(_ context.Context, process string) (list [][]byte, err error) {
	if err := o.call("take"); err != nil {
		return nil, err
	}
	o.change(func() {
		list = o.batches[process]
		delete(o.batches, process)
	})
	return list, nil
}

// A peer is a process with a Courier. It collects the replies that it receives.
type peer struct {
	*Handover[int]
	exchange *relay.Exchange

	mu       sync.Mutex
	received []relay.Reply
}

func (o *postOffice) start() *peer {
	p := &peer{exchange: relay.New()}
	p.Handover = New[int](Config{Owner: o.rig, Courier: NewCourier(o, p.exchange)})
	p.Open()
	o.Cleanup(func() { p.End() })
	return p
}

func (p *peer) Receive(r relay.Reply) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.received = append(p.received, r)
	p.exchange.Forget(r.ID)
}

func (p *peer) replies() []relay.Reply {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.received
}

// publish returns the reply for which p now waits.
func (p *peer) publish() relay.Reply {
	id := p.exchange.NewID(nil)
	p.exchange.Await(id, p)
	p.ExpectReply(30 * second)
	return relay.Reply{From: "push.example.net", ID: id, MayBeIQ: true}
}

// exchange runs a story of two processes with different tags.
func exchange(t *testing.T, story func(o *postOffice, a, b *peer)) {
	play(t, func(r *rig) {
		o := &postOffice{r, map[string][][]byte{}}
		a, b := o.start(), o.start()
		for a.exchange.Tag() == b.exchange.Tag() {
			b = o.start()
		}
		story(o, a, b)
	})
}

func TestRepliesCrossOver(t *testing.T) {
	exchange(t, func(o *postOffice, a, b *peer) {
		result, refusal, other := a.publish(), a.publish(), b.publish()
		refusal.Error = &relay.Error{Type: "cancel", Condition: "gone", Text: "<&>"}
		other.XML = []byte("<iq/>")
		b.exchange.Pass(result)
		b.exchange.Pass(refusal)
		a.exchange.Pass(other)
		synctest.Sleep(250 * ms)
		assert.Equal(o, []relay.Reply{result, refusal}, a.replies())
		assert.Equal(o, []relay.Reply{other}, b.replies())
		synctest.Sleep(time.Hour)
		assert.Equal(o, calls{"post", "post", "take", "take"}, o.took())
	})
}

func TestRepliesForTwoProcessesArePostedApart(t *testing.T) {
	exchange(t, func(o *postOffice, a, b *peer) {
		third := o.start()
		for slices.Contains([]string{a.exchange.Tag(), b.exchange.Tag()}, third.exchange.Tag()) {
			third = o.start()
		}
		forA, forB := a.publish(), b.publish()
		third.exchange.Pass(forA)
		third.exchange.Pass(forB)
		synctest.Sleep(250 * ms)
		assert.Equal(o, []relay.Reply{forA}, a.replies())
		assert.Equal(o, []relay.Reply{forB}, b.replies())
	})
}

func TestMailboxIsReadOnlyWhileAPublishWaits(t *testing.T) {
	exchange(t, func(o *postOffice, a, _ *peer) {
		a.Receive(a.publish())
		synctest.Sleep(10 * second)
		assert.Empty(o, o.took())
		a.exchange.Await(a.exchange.NewID(nil), a) // the hooks have been slow
		a.ExpectReply(second)
		synctest.Sleep(time.Hour)
		assert.Len(o, o.took(), 4*20)
		a.publish()
		a.publish()
		synctest.Sleep(second)
		a.End()(o.Context())
		synctest.Sleep(time.Hour)
		assert.Len(o, o.took(), 4)
	})
}

func TestFurtherRepliesAreCollectedSooner(t *testing.T) {
	exchange(t, func(o *postOffice, a, b *peer) {
		b.exchange.Pass(a.publish())
		synctest.Sleep(240 * ms)
		b.exchange.Pass(a.publish())
		synctest.Sleep(60 * ms)
		assert.Len(o, a.replies(), 2)
	})
}

// A server can publish without its Engine, for example to test a push service.
func TestOverlapCollectsForAnyPublish(t *testing.T) {
	exchange(t, func(o *postOffice, a, b *peer) {
		cfg := o.config()
		cfg.Courier = a.Courier()
		o.h = New[int](cfg)
		o.grant(true, 1)
		o.begin()
		id := a.exchange.NewID(nil)
		a.exchange.Await(id, a)
		b.exchange.Pass(relay.Reply{ID: id})
		synctest.Sleep(second)
		assert.Len(o, a.replies(), 1)
	})
}

func TestLateReplyIsNotPosted(t *testing.T) {
	exchange(t, func(o *postOffice, a, _ *peer) {
		late := a.publish()
		a.exchange.Forget(late.ID)
		a.exchange.Pass(late)
		synctest.Sleep(time.Minute)
		assert.Empty(o, o.took())
		a.exchange.Pass(a.publish()) // another Publisher of the process waits for it
		synctest.Sleep(second)
		assert.Len(o, a.replies(), 1)
	})
}

func TestEndPostsTheLastReplies(t *testing.T) {
	exchange(t, func(o *postOffice, a, b *peer) {
		o.slow("post", 100*ms)
		b.exchange.Pass(a.publish())
		b.End()(o.Context())
		o.change(func() { assert.Len(o, o.batches, 1) })
		b.exchange.Pass(a.publish()) // its connections are still open
		synctest.Sleep(second)
		assert.Len(o, a.replies(), 2)
	})
}

func TestCourierIsOpenWhileAnyHandoverIs(t *testing.T) {
	exchange(t, func(o *postOffice, a, b *peer) {
		other := New[int](Config{Owner: o.rig, Courier: b.Courier()})
		other.Open()
		b.exchange.Pass(a.publish())
		synctest.Sleep(100 * ms)
		assert.Equal(o, calls{"post"}, o.took())
		b.End()
		b.End()
		assert.False(o, b.Courier().IsClosed())
		other.End()
		assert.True(o, b.Courier().IsClosed())
	})
}

func TestCourierClosesWithAForgottenHandover(t *testing.T) {
	c := NewCourier(nil, relay.New())
	New[int](Config{Courier: c}).Open()
	isClosed := func() bool {
		runtime.GC()
		return c.IsClosed()
	}
	assert.Eventually(t, isClosed, time.Minute, ms)
}

func TestCourierGoesOnAfterErrors(t *testing.T) {
	for failing, want := range map[string]int{"post": 1, "take": 2} {
		exchange(t, func(o *postOffice, a, b *peer) {
			o.fail(failing, true)
			b.exchange.Pass(a.publish())
			synctest.Sleep(second)
			assert.Contains(o, o.took(), "warn")
			o.fail(failing, false)
			b.exchange.Pass(a.publish())
			synctest.Sleep(second)
			assert.Len(o, a.replies(), want)

			o.fail("post", true) // the server has closed its database
			b.End()
			b.exchange.Pass(a.publish())
			synctest.Sleep(second)
			assert.NotContains(o, o.took(), "warn")
		})
	}
}

func TestCrowdOfRepliesArrives(t *testing.T) {
	exchange(t, func(o *postOffice, a, b *peer) {
		for range 4 { // together they exceed the outbox
			for range 4000 {
				b.exchange.Pass(a.publish())
			}
			synctest.Sleep(second)
		}
		synctest.Sleep(second) // a call that just misses a batch is followed by a longer pause
		assert.Equal(o, 16_000, len(a.replies()))
	})
}

func TestStrangerCausesFewWrites(t *testing.T) {
	for name, tags := range map[string]int{"one process": 1, "many": 1000} {
		exchange(t, func(o *postOffice, _, b *peer) {
			b.Courier().Carry("huge", relay.Reply{XML: make([]byte, 32<<10)})
			for i := range 5000 {
				b.Courier().Carry(fmt.Sprint("tag", i%tags), relay.Reply{From: strings.Repeat("x", 1000)})
			}
			synctest.Sleep(second)
			assert.Len(o, o.took(), 20, name)
			synctest.Sleep(time.Hour)
			size := 0
			for _, batches := range o.batches {
				for _, batch := range batches {
					assert.LessOrEqual(o, len(batch), 32<<10)
					size += len(batch)
				}
			}
			assert.InDelta(o, 1<<20, size, 2000, name)
			assert.Empty(o, o.batches["huge"])
		})
	}
}

// Processes of other versions read and write these names.
func TestFormatOfABatch(t *testing.T) {
	const batch = `{"From":"a","ID":"1","MayBeIQ":true,"Error":{"Type":"wait"},"New":1}` +
		`{"ID":"2","MayBeMessage":true,"XML":"PGlxLz4="}{"ID":`
	assert.Equal(t, []relay.Reply{
		{From: "a", ID: "1", MayBeIQ: true, Error: &relay.Error{Type: "wait"}},
		{ID: "2", MayBeMessage: true, XML: []byte("<iq/>")},
	}, decodeBatch([]byte(batch)))
}

func FuzzDecodeBatch(f *testing.F) {
	f.Add([]byte(`{"From":"a","ID":"1","Error":{"Type":"wait"}}{"XML":"PGlxLz4="}null[`))
	f.Fuzz(func(t *testing.T, batch []byte) {
		for _, r := range decodeBatch(batch) {
			data, err := json.Marshal(r)
			require.NoError(t, err)
			require.Equal(t, []relay.Reply{r}, decodeBatch(data))
		}
	})
}

// BenchmarkCarry times the way of a reply through a Courier, without a database.
func BenchmarkCarry(b *testing.B) {
	c := NewCourier(nil, relay.New())
	c.posted.Set(false) // so that the benchmark takes the batches itself
	reply := relay.Reply{From: "push.example.net", ID: strings.Repeat("0", 36), MayBeIQ: true}
	for b.Loop() {
		for range 100 {
			c.Carry("other", reply)
		}
		_, batch := c.takeBatch()
		decodeBatch(batch)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(100*b.N), "ns/reply")
}
