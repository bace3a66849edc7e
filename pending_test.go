package push

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/seen"
)

// item is a stanza or a silent wake-up that a test adds to a batch.
type item struct {
	id    uint64 // multiple of 8, or 0 without an ID
	class Class
	event uint64
	at    instant
	// wake is set for a wake-up. text and carried are set if the batch gets a
	// text or the content of the stanza.
	wake, text, carried bool
}

// addTo adds i to b in the same way as judgement.judge.
func (i item) addTo(b *batch, policy *Policy) {
	b.latest[i.class] = i.at
	b.addStanza(i.id, i.class, i.event, policy)
	if i.wake {
		b.wakes = true
		return
	}
	b.count[i.class]++
	if i.id == 0 && i.class >= ClassImportant {
		b.unreadWithoutID++
	}
	if i.text {
		b.text = &text{at: i.at, hash: i.id}
	}
	if i.carried {
		b.carried = append(b.carried,
			carriedStanza{Carried: Carried{Stanza: Stanza{Class: i.class}}, at: i.at, hash: i.id})
	}
}

// batchOf returns a batch with the given items.
func batchOf(from *session, policy *Policy, items ...item) batch {
	b := batch{session: from}
	for _, i := range items {
		i.addTo(&b, policy)
	}
	return b
}

// describe returns the session, the number of stanzas and the noRetryReason of
// each batch. It adds an exclamation mark if noRetry is set.
func describe(batches []batch) string {
	var all []string
	for i := range batches {
		b, s := &batches[i], "none"
		if b.session != nil {
			s = b.session.id
		}
		s += fmt.Sprint(":", b.total())
		if b.noRetryReason != ReasonNone {
			s += ":" + b.noRetryReason.String()
		}
		if b.noRetry {
			s += "!"
		}
		all = append(all, s)
	}
	return strings.Join(all, " ")
}

// TestBatch adds random items to a batch, merges batches and removes stanzas.
// Each result must equal a batch that is computed from a list of the items.
func TestBatch(t *testing.T) {
	policy := (&Policy{Remember: 1000}).resolve()
	// normalize returns b without since and text. Adjacent stanzas without an
	// ID share an entry. Which ones are adjacent depends on earlier removals,
	// so normalize sorts them.
	normalize := func(b batch) batch {
		b.since, b.text = 0, nil
		b.stanzas, b.carried = append([]pendingStanza(nil), b.stanzas...),
			append([]carriedStanza(nil), b.carried...)
		slices.SortStableFunc(b.stanzas, func(x, y pendingStanza) int {
			if x.hasID() || y.hasID() {
				return cmp.Compare(x.hash&^seen.Flags, 0) - cmp.Compare(y.hash&^seen.Flags, 0)
			}
			return cmp.Or(cmp.Compare(x.hash, y.hash), cmp.Compare(x.event, y.event))
		})
		b.stanzas = slices.Compact(b.stanzas)
		return b
	}
	seeds := []uint64{190777} // has more than maxCarried items with content
	for seed := range uint64(3000) {
		seeds = append(seeds, seed)
	}
	for _, seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 1))
		var items []item
		var latest [ClassUrgent + 1]instant
		carried := 0
		random := func(limit int) (b batch) {
			for range 1 + rng.IntN(limit) {
				i := item{
					class: Class(rng.IntN(3)), event: uint64(1 + rng.IntN(4)),
					at: instant(1000 + len(items)), carried: rng.IntN(3) == 0,
				}
				switch rng.IntN(5) {
				case 0:
					i.wake, i.class, i.carried = true, ClassPlain, false
				case 1: // without an ID
				default:
					// A host can raise two events with the same stanza.
					n := 1 + rng.IntN(1<<(1+rng.IntN(20)))
					i.id, i.class = uint64(n)<<3, Class(n%3)
				}
				if i.carried {
					carried++
					i.carried = carried <= maxCarried // TestBatchLimits has more
				}
				i.addTo(&b, policy)
				items = append(items, i)
				latest[i.class] = i.at
			}
			return b
		}
		compare := func(what string, got batch, items []item) {
			t.Helper()
			want := batchOf(nil, policy, items...)
			for c := range want.latest {
				if want.latest[c] != 0 {
					want.latest[c] = latest[c]
				}
			}
			if expect(t, what, normalize(got), normalize(want)); t.Failed() {
				t.Fatalf("seed %d: items are %+v", seed, items)
			}
		}
		b := random(8)
		if rng.IntN(3) == 0 {
			o := random(4)
			b.merge(&o, policy)
		}
		compare("b", b, items)

		// Remove some stanzas by their IDs, and perhaps all of a class.
		var classes classSet
		if rng.IntN(2) == 0 {
			classes[rng.IntN(3)] = true
		}
		chosen := map[uint64]bool{}
		for _, i := range items {
			chosen[i.id] = chosen[i.id] || i.id != 0 && rng.IntN(3) == 0
		}
		removed := b.removeStanzas(classes, func(n pendingStanza) bool {
			return chosen[n.hash&^seen.Flags]
		})
		var wantLeft, wantRemoved []item
		for _, i := range items {
			if classes[i.class] || chosen[i.id] {
				i.carried = false // removeStanzas does not return the content
				wantRemoved = append(wantRemoved, i)
			} else {
				wantLeft = append(wantLeft, i)
			}
		}
		compare("b after removeStanzas", b, wantLeft)
		compare("b.removeStanzas()", removed, wantRemoved)
	}
}

// TestBatchMerge checks that merge keeps the flags of both batches.
func TestBatchMerge(t *testing.T) {
	policy := (&Policy{}).resolve()
	flags := batch{wakes: true, updatesCount: true, callEnded: true}
	var b batch
	b.merge(&flags, policy)
	expect(t, "b after merge", b, flags)
	b.merge(&batch{}, policy)
	expect(t, "b after merge of an empty batch", b, flags)
}

// TestBatchText checks which text a batch has after stanzas were added or
// removed.
func TestBatchText(t *testing.T) {
	policy := (&Policy{}).resolve()
	with := func(c Class, at instant) *batch {
		b := batchOf(nil, policy, item{id: uint64(at) << 3, class: c, at: at, text: true})
		return &b
	}
	silent := func() *batch { return &batch{latest: [3]instant{ClassImportant: 1}} }
	for i, c := range []struct {
		b, o *batch
		want bool
	}{
		{with(ClassImportant, 2), with(ClassImportant, 1), true},
		{with(ClassImportant, 1), with(ClassImportant, 1), true},
		{with(ClassImportant, 1), with(ClassImportant, 2), false},
		{with(ClassImportant, 1), with(ClassPlain, 2), true},
		{with(ClassPlain, 2), with(ClassImportant, 1), false},
		{with(ClassPlain, 1), silent(), true},
		{with(ClassPlain, 1), nil, true},
		{silent(), with(ClassPlain, 1), false},
		{silent(), silent(), false},
		{silent(), nil, false},
	} {
		if got := c.b.hasBetterText(c.o); got != c.want {
			t.Errorf("case %d: b.hasBetterText(o) = %v, want %v", i, got, c.want)
		}
		if c.o != nil && c.b.text != nil {
			want := c.o.text
			if c.want {
				want = c.b.text
			}
			c.o.merge(c.b, policy)
			expect(t, fmt.Sprintf("case %d: text after o.merge(b)", i), c.o.text, want)
		}
	}
	for _, c := range []struct {
		textOf, remove uint64
		classes        classSet
		want           bool // whether the text stays
	}{
		{2 << 3, 1 << 3, classSet{}, true},
		{2 << 3, 2 << 3, classSet{}, false},
		{0, 1 << 3, classSet{}, true},
		{0, 0, classSet{ClassImportant: true}, false},
	} {
		b := batchOf(nil, policy, item{id: 1 << 3, class: ClassImportant, at: 1},
			item{id: c.textOf, class: ClassImportant, at: 2, text: true})
		b.removeStanzas(c.classes, func(n pendingStanza) bool {
			return n.hasID() && n.hash&^seen.Flags == c.remove
		})
		if got := b.text != nil; got != c.want {
			t.Errorf("text of %d after removal of %d, %v: b.text != nil = %v, want %v", c.textOf,
				c.remove, c.classes, got, c.want)
		}
	}
}

// TestBatchLimits checks that a batch lists a limited number of stanzas and
// counts all of them.
func TestBatchLimits(t *testing.T) {
	policy := (&Policy{Remember: 8, Causes: 3}).resolve()
	var b batch
	for i := range 100 {
		item{id: uint64(i+1) << 3, class: ClassImportant, event: uint64(i), at: 1}.addTo(&b, policy)
		want := i + 1
		if i >= 16 {
			want = 8 + (i-16)%9 // the list is shortened to 8 when it exceeds 16
		}
		if n := len(b.stanzas); n != want || b.stanzas[n-1].event != uint64(i) {
			t.Fatalf("after stanza %d, b.stanzas = %v", i, b.stanzas)
		}
	}
	o := b
	o.stanzas = slices.Clone(b.stanzas)
	for i := range 2 * maxCarried {
		b.carried = append(b.carried, carriedStanza{at: instant(i)})
		o.carried = append(o.carried, carriedStanza{at: instant(1000 + i)})
	}
	b.merge(&o, policy)
	expect(t, "len(b.stanzas)", len(b.stanzas), 8)
	expect(t, "b.total()", b.total(), 200)
	expect(t, "b.carried", b.carried, o.carried[maxCarried:])

	// Stanzas of one event without an ID share an entry. Stanzas that are no
	// longer listed do not count as stanzas without an ID.
	b = batchOf(nil, policy, slices.Repeat([]item{{class: ClassImportant, at: 1}}, 100)...)
	expect(t, "b.stanzas", b.stanzas, []pendingStanza{{hash: uint64(ClassImportant)}})
	for i := range 40 {
		item{id: uint64(i+1) << 3, class: ClassUrgent, at: 1}.addTo(&b, policy)
	}
	removed := b.removeStanzas(classSet{ClassImportant: true, ClassUrgent: true},
		func(pendingStanza) bool { return false })
	expect(t, "removed.unreadWithoutID", removed.unreadWithoutID, 100)
	expect(t, "b.unreadWithoutID", b.unreadWithoutID, 0)
}

// TestPacerTakeExpired checks that the stanzas of each class expire on time.
func TestPacerTakeExpired(t *testing.T) {
	policy := (&Policy{}).resolve()
	start, s := time.Unix(1000, 0), &session{id: "s"}
	var p pacer
	for _, c := range []struct {
		from  *session
		class Class
		after time.Duration
	}{{nil, ClassPlain, 0}, {nil, ClassUrgent, 10 * time.Minute}, {s, ClassImportant, time.Minute},
		{s, ClassUrgent, 20 * time.Minute}} {
		item{id: 8, class: c.class, at: toInstant(start.Add(c.after))}.addTo(p.batchFrom(c.from),
			policy)
	}
	expect(t, "firstExpiry()", firstExpiry(p.waiting, policy),
		start.Add(10*time.Minute+policy.ExpireUrgent))
	expect(t, "lastExpiry()", lastExpiry(p.waiting, policy),
		start.Add(time.Minute+policy.ExpireImportant))
	for _, c := range []struct {
		after     time.Duration
		from      string
		wantClass Class
	}{
		{10*time.Minute + policy.ExpireUrgent, "none:1", ClassUrgent},
		{20*time.Minute + policy.ExpireUrgent, "s:1", ClassUrgent},
		{policy.Expire, "none:1", ClassPlain},
		{time.Minute + policy.ExpireImportant, "s:1", ClassImportant},
	} {
		expect(t, "p.takeExpired() before",
			describe(p.takeExpired(start.Add(c.after-1), policy)), "")
		expired := p.takeExpired(start.Add(c.after), policy)
		if expect(t, "p.takeExpired()", describe(expired), c.from); !t.Failed() {
			expect(t, "class", expired[0].class(), c.wantClass)
		}
	}
	expect(t, "p.waiting", describe(p.waiting), "")
	expect(t, "firstExpiry(nil)", firstExpiry(nil, policy), time.Time{})
	expect(t, "lastExpiry(nil)", lastExpiry(nil, policy), time.Time{})
}

// TestPacerWithdraw checks that stanzas are removed from the waiting
// notification at once, and from the notification in flight when the publish
// has failed.
func TestPacerWithdraw(t *testing.T) {
	policy := (&Policy{}).resolve()
	mine, other := &session{id: "mine"}, &session{id: "other"}
	batches := func() []batch {
		items := []item{{id: 1 << 3, at: 1}, {id: 2 << 3, at: 1}, {id: 3 << 3, at: 1}, {at: 1}}
		return []batch{batchOf(mine, policy, items...), batchOf(other, policy, items...)}
	}
	isMine := func(b *batch) bool { return b.session == mine }
	all := func(pendingStanza) bool { return true }
	second := func(n pendingStanza) bool { return n.hash&^seen.Flags == 2<<3 || !n.hasID() }

	p := pacer{waiting: batches()}
	expect(t, "p.withdraw()", describe(p.withdraw(isMine, second, ReasonRead)), "mine:1")
	expect(t, "p.waiting", describe(p.waiting), "mine:3 other:4")

	p = pacer{flight: batches(), state: paceInFlight}
	expect(t, "p.withdraw() in flight", describe(p.withdraw(isMine, second, ReasonRead)), "")
	expect(t, "p.takeCancelled()", describe(p.takeCancelled()), "mine:1:read")
	expect(t, "p.flight", describe(p.flight), "mine:3 other:4")
	p.withdraw(isMine, all, ReasonRetracted)
	expect(t, "p.takeCancelled() again", describe(p.takeCancelled()), "mine:2:retracted")
	p = pacer{flight: []batch{batchOf(mine, policy, item{id: 8, at: 1})}, state: paceInFlight}
	p.withdraw(isMine, all, ReasonRead)
	expect(t, "p.takeCancelled() of all stanzas", describe(p.takeCancelled()), "mine:1:read")
	expect(t, "p.flight", describe(p.flight), "")

	p = pacer{flight: batches(), waiting: batches(), state: paceInFlight}
	expect(t, "p.takeSession()", describe(p.takeSession(mine, ReasonResumed)), "mine:4")
	expect(t, "p.waiting", describe(p.waiting), "other:4")
	p.withdraw(isMine, second, ReasonRead) // does not change the reason
	expect(t, "p.takeCancelled()", describe(p.takeCancelled()), "mine:4:resumed!")
	expect(t, "p.flight", describe(p.flight), "other:4")
}

// TestPacerTakeWaiting checks that takeWaiting prevents a retry of the publish
// in flight.
func TestPacerTakeWaiting(t *testing.T) {
	flight := []batch{{noRetryReason: ReasonResumed, noRetry: true}, {}}
	p := pacer{flight: flight, waiting: []batch{{}}, state: paceInFlight}
	expect(t, "p.takeWaiting()", describe(p.takeWaiting(ReasonDisabled)), "none:0")
	expect(t, "p.waiting", describe(p.waiting), "")
	expect(t, "p.flight", describe(p.flight), "none:0:resumed! none:0:disabled!")

	p = pacer{waiting: []batch{{}}, tries: 3, withoutText: true, failingSince: 7, retryAt: 9}
	p.takeAll()
	expect(t, "p after takeAll", p, pacer{})
}

// TestPacerBegin checks that without a minimum interval, the next publish does
// not wait, even if the clock is set back.
func TestPacerBegin(t *testing.T) {
	p := pacer{waiting: []batch{{}}}
	p.begin(time.Unix(1000, 0), 0)
	expect(t, "p.pausedUntil", p.pausedUntil, 0)
}

// TestPacerFinish checks that finish keeps no data of the publish in memory,
// and keeps its list only if another notification is waiting.
func TestPacerFinish(t *testing.T) {
	sent := func() []batch {
		return []batch{{session: &session{}, text: &text{body: "x"}, carried: []carriedStanza{{}}}}
	}
	p := pacer{flight: sent(), waiting: []batch{{}}, state: paceInFlight}
	p.finish()
	expect(t, "p.flight[:1]", p.flight[:1], []batch{{}})
	p = pacer{flight: sent(), waiting: make([]batch, 0, 4), state: paceInFlight}
	p.finish()
	expect(t, "p", p, pacer{})
}

// TestDetach checks that the stanzas of a closed session are merged with those
// that belong to no session, except in final batches.
func TestDetach(t *testing.T) {
	policy := (&Policy{}).resolve()
	s, other := &session{id: "s"}, &session{id: "other"}
	of := func(from *session, n int32, final bool) batch {
		return batch{session: from, noRetry: final, count: [3]int32{n}, latest: [3]instant{1}}
	}
	for _, c := range []struct {
		batches []batch
		want    string
	}{
		{[]batch{of(other, 1, false), of(s, 2, false)}, "other:1 none:2"},
		{[]batch{of(nil, 1, false), of(s, 2, false)}, "none:3"},
		{[]batch{of(nil, 1, true), of(s, 2, false)}, "none:1! none:2"},
		{[]batch{of(nil, 1, false), of(s, 2, true)}, "none:1 s:2!"},
		{[]batch{of(nil, 1, false), of(other, 2, false)}, "none:1 other:2"},
	} {
		before := describe(c.batches)
		expect(t, "detach("+before+")", describe(detach(c.batches, s, policy)), c.want)
	}
	batches := []batch{of(other, 1, false), of(s, 2, true), of(s, 3, false), of(nil, 4, false)}
	expect(t, "findBatch(batches, s)", findBatch(batches, s), &batches[2])
	expect(t, "findBatch(batches, &session{})", findBatch(batches, &session{}), nil)
	expect(t, "countUpdate(batches)", countUpdate(batches), nil)
}

// TestPacerRestart checks that no notification waits for a time far in the
// future after the clock was set back. A retry is due at once. All other times
// must stay the same.
func TestPacerRestart(t *testing.T) {
	now := time.Unix(1000, 0)
	at := func(after time.Duration) instant { return toInstant(now.Add(after)) }
	// waiting returns two batches. The first has an important stanza and a text
	// of the given time.
	waiting := func(after time.Duration) []batch {
		return []batch{
			{latest: [3]instant{ClassPlain: at(-time.Second), ClassImportant: at(after)}, text: &text{at: at(after)}},
			{latest: [3]instant{ClassUrgent: at(-time.Minute)}, text: &text{at: at(-time.Minute)}},
		}
	}
	for i, c := range []struct{ p, want pacer }{
		{
			pacer{sendAt: at(time.Hour), pausedUntil: at(time.Hour), retryAt: at(time.Hour), waiting: waiting(time.Hour)},
			pacer{sendAt: at(0), pausedUntil: at(time.Second), waiting: waiting(0)},
		},
		{
			pacer{sendAt: at(time.Second), pausedUntil: at(time.Millisecond), retryAt: at(time.Second), waiting: waiting(0)},
			pacer{sendAt: at(time.Second), pausedUntil: at(time.Millisecond), waiting: waiting(0)},
		},
		{pacer{retryAt: at(time.Hour)}, pacer{}},
	} {
		c.p.restart(now, time.Second)
		expect(t, fmt.Sprintf("case %d: p", i), c.p, c.want)
	}
}
