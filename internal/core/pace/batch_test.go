package pace

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/xmpp-push/push/internal/core/seen"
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

// addTo adds i to b in the same way as Pacer.Add.
func (i item) addTo(b *testBatch, cfg *Settings) {
	b.latest[i.class] = i.at
	b.appendEntry(i.id, i.class, i.event, cfg)
	if i.wake {
		b.wakes = true
		return
	}
	b.count[i.class]++
	if i.id == 0 && i.class >= Important {
		b.unreadWithoutID++
	}
	if i.text {
		b.text = &text{at: i.at, id: i.id}
	}
	if i.carried {
		b.carried = append(b.carried,
			carried[content]{content: content{class: i.class}, at: i.at, id: i.id})
	}
}

// batchOf returns a batch with the given items.
func batchOf(from string, cfg *Settings, items ...item) testBatch {
	b := testBatch{session: from}
	for _, i := range items {
		i.addTo(&b, cfg)
	}
	return b
}

// describe returns the session, the number of stanzas and the noRetryReason of
// each batch. It adds an exclamation mark if noRetry is set.
func describe(batches testList) string {
	var all []string
	for i := range batches {
		b, s := &batches[i], "none"
		if b.session != "" {
			s = b.session
		}
		s += fmt.Sprint(":", b.total())
		if b.noRetryReason != 0 {
			s += ":" + reasonNames[b.noRetryReason]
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
	cfg := &Settings{MaxStanzas: 1000}
	// normalize returns b without since and text. Adjacent stanzas without an
	// ID share an entry. Which ones are adjacent depends on earlier removals,
	// so normalize sorts them.
	normalize := func(b testBatch) testBatch {
		b.since, b.text = 0, nil
		b.stanzas, b.carried = append([]Stanza(nil), b.stanzas...),
			append([]carried[content](nil), b.carried...)
		slices.SortStableFunc(b.stanzas, func(x, y Stanza) int {
			if x.hasID() || y.hasID() {
				return cmp.Compare(x.hash&^seen.SpareBits, 0) - cmp.Compare(y.hash&^seen.SpareBits, 0)
			}
			return cmp.Or(cmp.Compare(x.hash, y.hash), cmp.Compare(x.event, y.event))
		})
		b.stanzas = slices.Compact(b.stanzas)
		return b
	}
	seeds := []uint64{190777} // has more than MaxContents items with content
	for seed := range uint64(3000) {
		seeds = append(seeds, seed)
	}
	for _, seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 1))
		var items []item
		var latest [Urgent + 1]instant
		contents := 0
		random := func(limit int) (b testBatch) {
			for range 1 + rng.IntN(limit) {
				i := item{
					class: Class(rng.IntN(3)), event: uint64(1 + rng.IntN(4)),
					at: instant(1000 + len(items)), carried: rng.IntN(3) == 0,
				}
				switch rng.IntN(5) {
				case 0:
					i.wake, i.class, i.carried = true, Plain, false
				case 1: // without an ID
				default:
					// A host can raise two events with the same stanza.
					n := 1 + rng.IntN(1<<(1+rng.IntN(20)))
					i.id, i.class = uint64(n)<<3, Class(n%3)
				}
				if i.carried {
					contents++
					i.carried = contents <= MaxContents // TestBatchLimits has more
				}
				i.addTo(&b, cfg)
				items = append(items, i)
				latest[i.class] = i.at
			}
			return b
		}
		compare := func(what string, got testBatch, items []item) {
			t.Helper()
			want := batchOf("", cfg, items...)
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
			b.merge(&o, cfg)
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
		removed := b.take(classes, func(n Stanza) bool {
			return chosen[n.hash&^seen.SpareBits]
		})
		var wantLeft, wantRemoved []item
		for _, i := range items {
			if classes[i.class] || chosen[i.id] {
				i.carried = false // take does not return the content
				wantRemoved = append(wantRemoved, i)
			} else {
				wantLeft = append(wantLeft, i)
			}
		}
		compare("b after take", b, wantLeft)
		compare("b.take()", removed, wantRemoved)
	}
}

// TestBatchMerge checks that merge keeps the flags of both batches.
func TestBatchMerge(t *testing.T) {
	cfg := &Settings{MaxStanzas: 100}
	flags := testBatch{wakes: true, updatesCount: true, callEnded: true}
	var b testBatch
	b.merge(&flags, cfg)
	expect(t, "b after merge", b, flags)
	b.merge(&testBatch{}, cfg)
	expect(t, "b after merge of an empty batch", b, flags)
}

// TestBatchText checks which text a batch has after stanzas were added or
// removed.
func TestBatchText(t *testing.T) {
	cfg := &Settings{MaxStanzas: 100}
	with := func(c Class, at instant) *testBatch {
		b := batchOf("", cfg, item{id: uint64(at) << 3, class: c, at: at, text: true})
		return &b
	}
	silent := func() *testBatch { return &testBatch{latest: [3]instant{Important: 1}} }
	for i, c := range []struct {
		b, o *testBatch
		want bool
	}{
		{with(Important, 2), with(Important, 1), true},
		{with(Important, 1), with(Important, 1), true},
		{with(Important, 1), with(Important, 2), false},
		{with(Important, 1), with(Plain, 2), true},
		{with(Plain, 2), with(Important, 1), false},
		{with(Plain, 1), silent(), true},
		{with(Plain, 1), nil, true},
		{silent(), with(Plain, 1), false},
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
			c.o.merge(c.b, cfg)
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
		{0, 0, classSet{Important: true}, false},
	} {
		b := batchOf("", cfg, item{id: 1 << 3, class: Important, at: 1},
			item{id: c.textOf, class: Important, at: 2, text: true})
		b.take(c.classes, func(n Stanza) bool {
			return n.hasID() && n.hash&^seen.SpareBits == c.remove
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
	cfg := &Settings{MaxStanzas: 8}
	var b testBatch
	for i := range 100 {
		item{id: uint64(i+1) << 3, class: Important, event: uint64(i), at: 1}.addTo(&b, cfg)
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
	for i := range 2 * MaxContents {
		b.carried = append(b.carried, carried[content]{at: instant(i)})
		o.carried = append(o.carried, carried[content]{at: instant(1000 + i)})
	}
	b.merge(&o, cfg)
	expect(t, "len(b.stanzas)", len(b.stanzas), 8)
	expect(t, "b.total()", b.total(), 200)
	expect(t, "b.carried", b.carried, o.carried[MaxContents:])

	// Stanzas of one event without an ID share an entry. Stanzas that are no
	// longer listed do not count as stanzas without an ID.
	b = batchOf("", cfg, slices.Repeat([]item{{class: Important, at: 1}}, 100)...)
	expect(t, "b.stanzas", b.stanzas, []Stanza{{hash: uint64(Important)}})
	for i := range 40 {
		item{id: uint64(i+1) << 3, class: Urgent, at: 1}.addTo(&b, cfg)
	}
	removed := b.take(classSet{Important: true, Urgent: true},
		func(Stanza) bool { return false })
	expect(t, "removed.unreadWithoutID", removed.unreadWithoutID, 100)
	expect(t, "b.unreadWithoutID", b.unreadWithoutID, 0)
}
