package pace

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/core/seen"
)

// This file stores and counts the stanzas that have come from one session. A
// method whose name begins with "take" removes stanzas, and returns them.

// batch is a part of a notification that is waiting or in flight. The stanzas
// of a batch all come from the same session, or all belong to no session.
//
// The field count is exact, but the list of stanzas has a limit, and can be
// shorter. All stanzas of a class expire together with the newest one. A class
// has a time in the field latest exactly if it has stanzas or, for Plain,
// a wake-up. The method check tests these invariants.
type batch[S comparable, C Content[C]] struct {
	// session is the session from which the stanzas came, or zero.
	session S
	// count is the number of stanzas of each class.
	count [Urgent + 1]int32
	// unreadWithoutID is the number of unread stanzas without an ID.
	unreadWithoutID int32
	// latest is the time of the newest stanza of each class, or zero if there
	// is none. For calls, it is the time at which the newest call began.
	//
	// Limit: An expired call rings if it has waited out an outage together with
	// a newer call.
	latest [Urgent + 1]instant
	// since is the time at which the first stanza arrived. The method
	// Pacer.Schedule sets it.
	since instant
	// text is the text that the notification shows, or nil. It comes from the
	// newest alert or call. If there is none, it comes from a plain stanza.
	text *text
	// carried has the contents that were passed to Pacer.Add, oldest first.
	// MaxContents limits its length.
	carried []carried[C]
	// stanzas identifies the stanzas, oldest first. It has at most twice
	// Settings.MaxStanzas entries. Stanzas without an ID share an entry if they
	// have the same class and belong to the same event.
	stanzas []Stanza
	// noRetry is set if the batch is in flight and must not be sent again when
	// the publish fails.
	noRetry bool
	// noRetryReason says why the batch, or some of its stanzas, must not be
	// sent again.
	noRetryReason Reason
	// wakes is set if the device must be woken even if the batch has no stanza,
	// for example because of a Ping.
	wakes bool
	// updatesCount is set if the notification must include the unread count,
	// even if it is zero.
	updatesCount bool
	// callEnded is set if one of the stanzas ends a call.
	callEnded bool
}

// check returns an error if the counters and times of a batch do not
// match its stanzas.
func (b *batch[S, C]) check() error {
	if b.isEmpty() {
		return errors.New("empty batch")
	}
	var named [Urgent + 1]int32
	for _, st := range b.stanzas {
		if st.Class() > Urgent {
			return errors.New("stanza with an unknown class")
		}
		if st.hasID() {
			named[st.Class()]++
		}
	}
	for c := range b.count {
		isUsed := b.count[c] > 0 || Class(c) == Plain && b.wakes
		hasTime := b.latest[c] != 0
		if named[c] > b.count[c] || isUsed != hasTime {
			return errors.New("inconsistent counts of a batch")
		}
	}
	if int(b.unreadWithoutID) > b.total() {
		return errors.New("inconsistent counts of a batch")
	}
	return nil
}

// A Stanza identifies a stanza that is waiting or in flight.
type Stanza struct {
	// hash contains the stanza's ID, if there is one. The three lowest bits
	// (seen.SpareBits) are zero in an ID, and contain the stanza's class and
	// noRetryFlag here. Fields of their own would make each entry half as large
	// again, and snapshots store the hash with these bits.
	hash uint64
	// event is the number of the event that contained the stanza.
	event uint64
}

// These are the lowest bits of Stanza.hash.
const (
	// classBits contain the stanza's class.
	classBits = 3
	// noRetryFlag is set if the stanza is in flight and must not be sent again
	// when the publish fails.
	noRetryFlag = 4
)

// Class returns the class of the stanza.
func (st Stanza) Class() Class { return Class(st.hash & classBits) }

// withClass returns the same stanza with another class.
func (st Stanza) withClass(c Class) Stanza {
	return Stanza{st.hash&^classBits | uint64(c), st.event}
}

// hasID reports whether the stanza has an ID.
func (st Stanza) hasID() bool { return st.hash > seen.SpareBits }

// ID returns the stanza's ID, or zero if it has none.
func (st Stanza) ID() uint64 { return st.hash &^ seen.SpareBits }

// IsCall reports whether the stanza announces a call that can still ring.
func (st Stanza) IsCall() bool { return st.Class() == Urgent }

// isCancelled reports whether the stanza has noRetryFlag.
func (st Stanza) isCancelled() bool { return st.hash&noRetryFlag != 0 }

// IsAmong reports whether the stanza has one of the IDs, which must be in
// ascending order.
func (st Stanza) IsAmong(ids []uint64) bool {
	_, found := slices.BinarySearch(ids, st.ID())
	return found
}

// This part answers questions about a batch.

// isEmpty reports whether the batch gives no reason to notify the device.
func (b *batch[S, C]) isEmpty() bool { return b.latest == [len(b.latest)]instant{} }

// class returns the highest class in the batch, or Plain if the batch is
// empty.
func (b *batch[S, C]) class() Class {
	for c := Urgent; c > Plain; c-- {
		if b.latest[c] != 0 {
			return c
		}
	}
	return Plain
}

// total returns the number of stanzas.
func (b *batch[S, C]) total() int {
	return int(b.count[Plain] + b.count[Important] + b.count[Urgent])
}

// countWithoutID returns the number of stanzas of class c that came without an
// ID. Several of them can share an entry, so it subtracts the other stanzas. In
// old snapshots, a cancelled stanza can lack its ID.
func (b *batch[S, C]) countWithoutID(c Class) int32 {
	count := b.count[c]
	for _, st := range b.stanzas {
		if st.Class() == c && (st.hasID() || st.isCancelled()) {
			count--
		}
	}
	return max(count, 0)
}

// contains reports whether the batch has a stanza with the given ID.
func (b *batch[S, C]) contains(id uint64) bool {
	return slices.ContainsFunc(b.stanzas, func(st Stanza) bool { return st.ID() == id })
}

// hasExpired reports whether the batch has stanzas of class c that are too old
// to be sent.
func (b *batch[S, C]) hasExpired(c Class, now instant, cfg *Settings) bool {
	return b.latest[c] != 0 && now >= b.latest[c]+instant(cfg.Expire[c])
}

// firstArrival returns the time at which the first stanza arrived. If b.since
// is not set yet, firstArrival returns the same as the method earliest.
func (b *batch[S, C]) firstArrival() instant { return cmp.Or(b.since, b.earliest()) }

// earliest returns the earliest time in b.latest.
func (b *batch[S, C]) earliest() instant {
	var first instant
	for _, at := range b.latest {
		if at != 0 && (first == 0 || at < first) {
			first = at
		}
	}
	return first
}

// appendEvents appends the numbers of the events that contained the stanzas of
// b.
func (b *batch[S, C]) appendEvents(events []uint64) []uint64 {
	if events == nil {
		events = make([]uint64, 0, min(len(b.stanzas), 8))
	}
	for _, st := range b.stanzas {
		if len(events) == 0 || events[len(events)-1] != st.event {
			events = append(events, st.event)
		}
	}
	return events
}

// This part adds to a batch.

// add adds a stanza or a wake-up, without its text and content.
func (b *batch[S, C]) add(added *Arrival, cfg *Settings) {
	switch added.Kind {
	case Counted:
		b.addStanza(added, cfg)
	case WakeUp:
		b.addWakeUp(added.At)
	case Ping:
		b.addWakeUp(added.At)
		b.appendEntry(0, Plain, added.Event, cfg)
	case CountUpdate:
		b.addWakeUp(added.At)
		b.updatesCount = true
	}
}

// addStanza adds a stanza. Its class expires with the newest one.
func (b *batch[S, C]) addStanza(added *Arrival, cfg *Settings) {
	if added.Class == Urgent {
		b.latest[Urgent] = max(b.latest[Urgent], added.CallBegan)
	} else {
		b.latest[added.Class] = added.At
	}
	b.count[added.Class]++
	b.appendEntry(added.ID, added.Class, added.Event, cfg)
	b.callEnded = b.callEnded || added.EndsCall
	if added.IsUnread && added.ID == 0 {
		b.unreadWithoutID++
	}
}

// addWakeUp adds a silent wake-up.
func (b *batch[S, C]) addWakeUp(at instant) {
	b.latest[Plain] = at
	b.wakes = true
}

// appendEntry adds a stanza to b.stanzas. Its ID can be zero.
func (b *batch[S, C]) appendEntry(id uint64, c Class, event uint64, cfg *Settings) {
	st := Stanza{id | uint64(c), event}
	if last := len(b.stanzas) - 1; id == 0 && last >= 0 && b.stanzas[last] == st {
		return
	}
	b.stanzas = append(b.stanzas, st)
	// Removing the oldest stanza at each call would move the whole list each
	// time.
	if limit := cfg.MaxStanzas; len(b.stanzas) > 2*limit {
		b.stanzas = newest(b.stanzas, limit)
	}
}

// merge adds the stanzas of o to b. They must be newer than those of b, or
// come from the same session.
func (b *batch[S, C]) merge(o *batch[S, C], cfg *Settings) {
	b.mergeText(o)
	for c := range b.count {
		b.count[c] += o.count[c]
		b.latest[c] = max(b.latest[c], o.latest[c])
	}
	if first := o.firstArrival(); b.since == 0 || first < b.since {
		b.since = first
	}
	b.unreadWithoutID += o.unreadWithoutID
	b.wakes = b.wakes || o.wakes
	b.updatesCount = b.updatesCount || o.updatesCount
	b.callEnded = b.callEnded || o.callEnded
	b.noRetryReason = cmp.Or(b.noRetryReason, o.noRetryReason)
	b.carried = trimCarried(append(b.carried, o.carried...))
	b.stanzas = newest(append(b.stanzas, o.stanzas...), cfg.MaxStanzas)
}

// This part changes the stanzas of a batch.

// cancel ensures that the batch, which is in flight, is not sent again.
func (b *batch[S, C]) cancel(reason Reason) {
	b.noRetry = true
	b.noRetryReason = reason
}

// undoCancel takes back a call of cancel, if that call had the given reason.
// Stanzas that cancelMatching has marked stay cancelled.
func (b *batch[S, C]) undoCancel(reason Reason) {
	if b.noRetryReason == reason {
		b.noRetry = false
	}
}

// cancelMatching is like cancel, for the stanzas that match.
func (b *batch[S, C]) cancelMatching(match func(Stanza) bool, reason Reason) {
	for i, st := range b.stanzas {
		if !match(st) {
			continue
		}
		b.stanzas[i].hash |= noRetryFlag
		if !b.noRetry {
			b.noRetryReason = reason
		}
	}
}

// missCalls turns the calls that match into missed calls, and reports whether
// there were any.
func (b *batch[S, C]) missCalls(match func(Stanza) bool) bool {
	calls := b.markMissed(match)
	b.countAsMissed(calls)
	return calls > 0
}

// missAllCalls is like missCalls for all calls, even those that have no entry
// of their own in b.stanzas.
func (b *batch[S, C]) missAllCalls() bool {
	calls := b.count[Urgent]
	b.markMissed(Stanza.IsCall)
	b.countAsMissed(calls)
	return calls > 0
}

// markMissed changes the entries and the content of the calls that match. It
// returns the number of these entries.
func (b *batch[S, C]) markMissed(match func(Stanza) bool) (calls int32) {
	for i, st := range b.stanzas {
		if !st.IsCall() || !match(st) {
			continue
		}
		b.stanzas[i] = st.withClass(Important)
		calls++
		for j := range b.carried {
			if c := &b.carried[j]; c.content.Class() == Urgent && c.id == st.ID() {
				c.content = c.content.AsMissed()
			}
		}
	}
	return calls
}

// countAsMissed moves a number of calls from the urgent to the important count.
func (b *batch[S, C]) countAsMissed(calls int32) {
	if calls == 0 {
		return
	}
	b.count[Important] += calls
	b.latest[Important] = max(b.latest[Important], b.latest[Urgent])
	b.count[Urgent] -= calls
	if b.count[Urgent] == 0 {
		b.latest[Urgent] = 0
	}
}

// clampTimes replaces times in the future by now. It reports whether b.latest
// had one.
func (b *batch[S, C]) clampTimes(now instant) (wasAhead bool) {
	for c, at := range b.latest {
		if at > now {
			b.latest[c] = now
			wasAhead = true
		}
	}
	for t := range b.texts {
		t.at = min(t.at, now)
	}
	return wasAhead
}

// This part removes stanzas from a batch.

// takeAll empties b, and returns what it had.
func (b *batch[S, C]) takeAll() batch[S, C] {
	all := *b
	*b = batch[S, C]{}
	return all
}

// takeMatching removes the stanzas that match, and returns them.
func (b *batch[S, C]) takeMatching(match func(Stanza) bool) batch[S, C] {
	return b.take(classSet{}, match)
}

// takeExpired removes the stanzas that are too old, and returns them.
func (b *batch[S, C]) takeExpired(now time.Time, cfg *Settings) batch[S, C] {
	var classes classSet
	for c := range classes {
		classes[c] = b.hasExpired(Class(c), toInstant(now), cfg)
	}
	return b.take(classes, matchNone)
}

// takeCancelled removes the stanzas that cancelMatching has marked, and
// returns them in a new batch.
func (b *batch[S, C]) takeCancelled() batch[S, C] {
	removed := b.takeMatching(Stanza.isCancelled)
	removed.noRetryReason = b.noRetryReason
	b.noRetryReason = 0
	return removed
}

// takeAlerts removes the important stanzas, and returns them in a new batch.
// Unlike take, it includes their text and content, because they are sent later.
func (b *batch[S, C]) takeAlerts() batch[S, C] {
	// The method take changes the texts and the list.
	texts := slices.Collect(b.texts)
	all := slices.Clone(b.carried)
	alerts := b.take(classSet{Important: true}, matchNone)
	if i := slices.IndexFunc(texts, alerts.hasStanzaOf); i >= 0 {
		alerts.text = texts[i]
		alerts.text.covered = nil
	}
	if !alerts.isEmpty() { // a call has not waited for as long as the alerts
		b.since = b.earliest()
	}
	for _, c := range all {
		if c.content.Class() == Important {
			alerts.carried = append(alerts.carried, c)
		}
	}
	return alerts
}

// classSet contains true for each class that belongs to the set.
type classSet [Urgent + 1]bool

// matchNone selects no stanza.
func matchNone(Stanza) bool { return false }

// take removes stanzas, and returns them in a new batch without their text and
// content. It removes all stanzas of the given classes, and those for which
// match returns true. The function match must not select stanzas that came
// without an ID, because several of them can share an entry.
func (b *batch[S, C]) take(classes classSet, match func(Stanza) bool) batch[S, C] {
	removed := b.selectStanzas(classes, match)
	if removed.isEmpty() {
		return removed
	}
	b.stanzas = slices.DeleteFunc(b.stanzas, func(st Stanza) bool {
		return classes[st.Class()] || match(st)
	})
	b.wakes = b.wakes && !removed.wakes
	for c := range b.count {
		b.count[c] -= removed.count[c]
		if b.count[c] == 0 && (Class(c) != Plain || !b.wakes) {
			b.latest[c] = 0
		}
	}
	withoutID := removed.countWithoutID(Important) + removed.countWithoutID(Urgent)
	removed.unreadWithoutID = min(withoutID, b.unreadWithoutID)
	b.unreadWithoutID -= removed.unreadWithoutID
	if b.carried != nil {
		b.removeContent(classes, &removed)
	}
	b.deleteTexts(removed.hasStanzaOf)
	return removed
}

// selectStanzas returns the stanzas that take removes, without
// changing b.
func (b *batch[S, C]) selectStanzas(classes classSet, match func(Stanza) bool) batch[S, C] {
	selected := batch[S, C]{session: b.session, since: b.since, wakes: b.wakes && classes[Plain]}
	for _, st := range b.stanzas {
		c := st.Class()
		if !classes[c] && !match(st) {
			continue
		}
		selected.stanzas = append(selected.stanzas, st)
		selected.count[c]++
		selected.latest[c] = b.latest[c]
	}
	for c, whole := range classes {
		if whole { // b.stanzas does not list all stanzas
			selected.count[c] = b.count[c]
			selected.latest[c] = b.latest[c]
		}
	}
	return selected
}

// newest removes elements from the beginning of list, so that at most limit
// elements are left. It returns the shortened list.
func newest[T any](list []T, limit int) []T {
	if over := len(list) - limit; over > 0 {
		list = slices.Delete(list, 0, over)
	}
	return list
}
