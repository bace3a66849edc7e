package simulation

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file contains all excuses of the oracle: the cases in which it accepts
// less than the promises of docs/guarantees.md. Its parts say when
//
//  1. a notification may be late,
//  2. a phone may stay silent,
//  3. a phone may ring without a message,
//  4. a message may ring again, or although it needs no alert,
//  5. a removed phone may ring, and
//  6. the library may do more work, or report an error.
//
// Each excuse is a function, whose comment says how wide it is. The comment
// ends with these lines:
//
//   - "Follows" names the place that states the limit. For a name in the code,
//     see the comment "Limit:" there.
//   - "Mistake" stands instead if the library keeps its promise, and says what
//     the oracle would get wrong.
//   - "Seed" names a seed that fails without the excuse, if one is known.

// TestExcuses plays the seeds that this file names.
func TestExcuses(t *testing.T) {
	testenv.Slow(t)
	source, err := os.ReadFile("excuses_test.go")
	require.NoError(t, err)
	lines := regexp.MustCompile(`(?m)^// Seed: (\d+)`).FindAllSubmatch(source, -1)
	require.NotEmpty(t, lines)
	for _, line := range lines {
		seed, err := strconv.ParseUint(string(line[1]), 10, 64)
		require.NoError(t, err)
		playSeed(t, seed)
	}
}

// Part 1: A notification may be late.

// delay returns how long a notification has waited between from and to without
// an excuse. It may wait for its events, for the device's previous publish, for
// the pauses in backoff, and for a push service that is full or silent. If the
// service ignores other phones, it may wait for ignoredDelay, and a retry for
// as long as that lasts.
//
// Follows: "All waits" in docs/limits.md.
func (d *device) delay(from, to time.Duration, backoff spans) time.Duration {
	list := append(d.excusesForEvents(from, to), d.inFlight, backoff,
		d.line(d.service).full, d.silentLine().full)
	ignores := d.ignoredLine().full
	if !ignores.overlap(from, to) {
		return uncovered(from, to, list)
	}
	if d.backoff.overlap(from-time.Hour, to) { // it is no first try
		list = append(list, ignores)
	}
	return uncovered(from, to, list) - ignoredDelay
}

// callDelay is like delay, for the first try of a phone call. A call may wait
// for its events, for a Publisher that hangs, and for a slot for calls. It may
// wait another second for one of the earlier publishes, or if a restart has
// met a troubled call of a hook.
//
// Follows: "All waits" in docs/limits.md.
func (d *device) callDelay(from, to time.Duration, earlier []*publish) time.Duration {
	var hanging spans
	for _, pub := range earlier {
		if pub.hangs {
			hanging = append(hanging, &pub.span)
		}
	}
	waited := uncovered(from, to, append(d.excusesForEvents(from, to), hanging, d.callLine().full))
	isBehind := slices.ContainsFunc(earlier, func(pub *publish) bool { return pub.to > from })
	isEndedByClose := d.down.overlap(from, to) && d.hookCalls.overlap(from, to)
	if isBehind || isEndedByClose {
		return waited - time.Second
	}
	return waited
}

// excusesForEvents returns the times for which the user's events may have
// waited between from and to: for hooks, for a restart, and for the Store if
// the account has needed it.
//
// Follows: "All waits" and "A failing Store" in docs/limits.md.
func (u *user) excusesForEvents(from, to time.Duration) []spans {
	list := append(u.excusesForHooks(), u.down)
	if u.needsStore.overlap(from, to) {
		list = append(list, u.excusesForStore()...)
	}
	if u.down.overlap(from, to) { // the notification may be in the Keeper
		list = append(list, u.unrestored)
	}
	return list
}

// excusesForHooks returns the times in which a hook was slow for the user, or
// had no free slot. A cluster's outage counts like that. So does a flood: the
// simulated hooks need the server's lock, so they are slow while the server
// holds it.
//
// Follows: "a hook is slow" under "All waits" in docs/limits.md.
// Seed: 3900001004, for the flood.
func (u *user) excusesForHooks() []spans {
	list := []spans{u.outages, u.hookCalls, u.locked}
	for _, hook := range u.hooks {
		list = append(list, u.line(hook).full)
	}
	return list
}

// excuseOutage records an outage of the cluster that begins now. For all
// excuses, it lasts longer by recovery.
//
// Follows: the comment of pushhost/repair.go.
func (s *server) excuseOutage(lasts time.Duration) {
	s.outages.add(s.now(), s.now()+lasts+recovery)
}

// excusesForStore returns the times in which the Store was slow or failed for
// the user, had no free slot, or was read at the start.
//
// Follows: "All waits" in docs/limits.md.
func (u *user) excusesForStore() []spans {
	return []spans{u.storeCalls, u.line(theStore).full, u.starting}
}

// excuseStorePause lengthens a troubled call of the Store by the pause after a
// failure. After a flood, it also adds the time until pushhost repeats a
// refused event. For Kept, u is nil.
//
// Follows: "the Store is slow or fails" under "All waits" in docs/limits.md.
// Seed: 1799080016, for the flood.
func excuseStorePause(call *span, u *user, err error) {
	if err != nil {
		call.to += storeRetry
	}
	if u != nil && u.wasFlooded {
		call.to += repairEvery
	}
}

// longestTurn returns how long a troubled call of the Store may block a slot. A
// read has one turn, and a write has two.
//
// Mistake: The oracle sees only calls. But the account of a write can get a
// slot for a read, which then waits for the write; see storeSlots.
// Seed: 1799080064, for the second turn.
func longestTurn(method part) time.Duration {
	if method == storeList {
		return storeTurn
	}
	return 2 * storeTurn
}

// excuseBackoff records the longest pause after a failed publish.
//
// Follows: "a publish has failed" under "All waits" in docs/limits.md.
func (d *device) excuseBackoff(pub *publish) {
	now := d.now()
	pause := min(max((now-d.failingSince)/4, 5*time.Minute), time.Hour)
	pub.backoff = d.backoff.add(now, now+pause)
}

// backoffFor returns the pauses after failed publishes for which m may wait. A
// publish that began before m delays it by at most afterOutage, unless it has
// blamed the device, and its own alert is gone by the time end.
//
// Follows: "After an outage" in docs/limits.md.
func (d *device) backoffFor(m *message, end time.Duration) (list spans) {
	for _, pub := range d.publishes {
		if pub.backoff == nil {
			continue
		}
		to := pub.backoff.to
		if pub.from < m.at && (!pub.blames || d.isOwed(pub, end)) {
			to = min(to, pub.from+afterOutage)
		}
		list.add(pub.backoff.from, to)
	}
	return list
}

// excuseMissingReply lets the phones of a line wait for servicePause after a
// publish has had no reply.
//
// Follows: "has stopped replying" under "All waits" in docs/limits.md.
func (l *line) excuseMissingReply(at time.Duration) { l.full.add(at, at+servicePause) }

// excuseHangingPublisher is called when a publish returns. If it has hung, its
// reply has counted as missing since the deadline.
//
// Follows: "has stopped replying" under "All waits" in docs/limits.md.
// Seed: 1799079797
func (d *device) excuseHangingPublisher(pub *publish) {
	if missed := pub.from + replyTimeout; pub.hangs && missed < d.now() {
		d.silentLine().excuseMissingReply(missed)
	}
}

// serviceSlots returns how many publishes the device's push service must get at
// a time. Within slowStart after a missing reply, one is enough.
//
// Follows: "All waits" in docs/limits.md.
func (d *device) serviceSlots() int {
	if d.silentLine().full.overlap(d.now()-slowStart, d.now()) {
		return 1
	}
	return d.slots / 2
}

// callSlots returns how many publishes in flight let a phone call wait. That is
// at most 64, although the library needs so few only if they hang.
//
// Follows: "All waits" in docs/limits.md, and promise 8 in docs/guarantees.md.
func (d *device) callSlots() int { return min(2*d.slots, 64) }

// excuseSlowStart records the call of a hook before a publish. If the push
// service gets one publish at a time, its other phones wait for that call too.
//
// Follows: "has stopped replying" under "All waits" in docs/limits.md.
func (u *user) excuseSlowStart(call *span) {
	for _, d := range u.devices {
		for _, l := range []*line{d.silentLine(), d.ignoredLine()} {
			if l.full.overlap(call.from-slowStart, call.from) {
				l.full = append(l.full, call)
			}
		}
	}
}

// excuseSlowKeeper is called after a call of Kept that was in trouble. The
// Engine may wait for two calls, but for no longer than storeTurn. If it then
// goes on, each message from before the start may repeat.
//
// Follows: "All waits" in docs/limits.md, and Engine.restoreOne.
func (p *process) excuseSlowKeeper(call span) {
	if p.keptCalls <= 2 {
		p.starting.add(call.from, min(call.to+time.Second, p.keptSince+storeTurn))
	}
	if p.keptCalls == 1 && call.to < call.from+storeTurn {
		return
	}
	for _, u := range p.users {
		for _, m := range u.messages {
			m.mayRepeat = m.mayRepeat || m.at <= p.startedAt
		}
	}
}

// Part 2: A phone may stay silent.

// excuseMissedCall ends the debt for a call after a minute, if the client has a
// session, and neither its queue nor an archive has the call.
//
// Follows: "keeps no copy" under "Expect some silences" in docs/guarantees.md.
func (u *user) excuseMissedCall(m *message, c *client) {
	if f := m.fates[c.name]; m.isCall && !m.archived && !f.queued && c.session != nil {
		f.debt.waivedAt = u.now() + time.Minute
	}
}

// excuseUntilEnd lets a message on a dead connection without stream management
// be silent until the session ends.
//
// Follows: "Expect some silences" in docs/guarantees.md.
func (u *user) excuseUntilEnd(f *fate) {
	u.waive(f)
	f.untilEnd = f.readAt == 0
}

// excuseHeldBack lets a room's line be silent until the server sends or drops
// it.
//
// Follows: "Expect some silences" in docs/guarantees.md.
func (u *user) excuseHeldBack(m *message, c *client) {
	u.waive(m.fates[c.name])
	m.fates[c.name] = new(fate)
}

// excuseRejected is called when a service of Push 2.0 has rejected an alert.
// The messages that it may have covered need no further one.
//
// Follows: "Push 2.0" in docs/limits.md.
func (d *device) excuseRejected(pub *publish) {
	if pub.class < push.ClassImportant { // a silent wake-up includes no alert
		return
	}
	for _, m := range d.messages {
		if f := m.fates[d.name]; m.at <= pub.from && f.reasons != nil {
			d.waive(f)
			f.rejected = true
		}
	}
}

// excuseCopyOfRejected lets a further copy of such a message be silent too.
//
// Follows: "Push 2.0" in docs/limits.md.
// Seed: 3900000909
func (u *user) excuseCopyOfRejected(f *fate) {
	if f.rejected {
		u.waive(f)
	}
}

// excuseEqualMessage is called when the session c, which replaces old, gets m
// from offline storage. One message of old's queue that looks like m may then
// be silent.
//
// Follows: Session.messageOfCopy in pushhost.
// Seed: 1799079715
func (u *user) excuseEqualMessage(m *message, c, old *client) {
	for _, st := range slices.Backward(old.queue) {
		if m.looksAlike && st.alerts() && st.chat == m.chat && st.fates[c.name].debt != nil {
			u.waive(st.fates[c.name])
			return
		}
	}
}

// excuseReader is called when the user reads or answers m's chat on c, which
// may lack m. The notification of c may be dropped if it is pending. After an
// answer, it may also be dropped when a frozen client's copy is reported.
//
// Follows: the reason "read" in docs/rules.md, and readSign.reads.
// Seed: 600049, for the frozen client.
func (u *user) excuseReader(m *message, c *client, isAnswer bool) {
	f := m.fates[c.name]
	isPending := u.now()-m.at >= ackTimeout || f.queued
	getsLateCopy := func(o *client) bool {
		return o.frozen && o.available && m.fates[o.name].queued
	}
	if isPending || isAnswer && slices.ContainsFunc(u.clients, getsLateCopy) {
		u.waive(f)
	}
}

// excuseStop applies all excuses for the end of a process.
func (u *user) excuseStop(e *ending) {
	lost := u.lossAt(e)
	for _, m := range u.messages {
		u.excuseLostHistory(m, lost)
		for _, f := range m.fates {
			u.excuseLostAlert(f, lost)
			u.excuseLostMarker(m, f)
			u.excuseRestoredQueue(m, f)
		}
	}
	for _, d := range u.devices {
		d.excuseKeptNotification(lost)
		d.excuseCanceledPublishes(e)
		d.excuseLostRemoval(lost)
	}
}

// A loss says what the end of a process may have lost.
type loss struct {
	since   time.Duration // the notifications that were due after this time
	history bool          // which messages have notified
	killed  bool
}

// lossAt returns what the end of a process may have lost of the user's state. A
// kill loses the notifications of the last seconds, or all with KeepNone. Close
// loses none unless it says so. If hooks or the Store were in trouble, or there
// is no Keeper, both can lose all.
//
// The history is lost with all notifications, at a kill without KeepAll, at any
// stop without a Keeper, and if an outage lasts for rememberFor after the stop.
//
// Follows: "Prepare for a kill" in docs/guarantees.md, and "Stops" in
// docs/limits.md.
func (u *user) lossAt(e *ending) loss {
	from := e.from
	if e.killed {
		from -= promptly + 3*time.Second
	}
	inTrouble := overlap(from, e.to, append(u.excusesForHooks(), u.excusesForStore()...)) ||
		u.unrestored.overlap(from, e.to)
	lost := loss{since: forever, killed: e.killed}
	switch {
	case e.killed && (inTrouble || !u.keeper || u.keep == push.KeepNone):
		lost.since = 0
	case e.killed && u.keep == push.KeepAll:
		lost.since = e.from - time.Second
	case e.killed:
		lost.since = e.from - 3*time.Second
	case e.err != nil && (inTrouble || !u.keeper):
		lost.since = 0
	}
	// During an outage, a cluster does not learn of the restored sessions.
	isForgotten := uncovered(e.to, e.to+rememberFor, []spans{u.outages}) == 0
	lost.history = lost.since == 0 || !u.keeper || e.killed && u.keep != push.KeepAll || isForgotten
	return lost
}

// excuseLostAlert waives a notification that was due in the lost time. If any
// time was lost, it also waives one that waits for the end of its session.
//
// Follows: "Prepare for a kill" in docs/guarantees.md.
func (u *user) excuseLostAlert(f *fate, lost loss) {
	isLost := f.debt != nil && f.debt.from+f.debt.within-promptly >= lost.since
	if isLost || f.untilEnd && lost.since != forever {
		u.waive(f)
	}
}

// Part 3: A phone may ring without a message.

// needsNoMessage reports whether a ring is excused as a whole. That includes
// any ring during, or promptly after, a cluster's outage or a time in which the
// device was not registered for certain.
//
// Follows: the comment of pushhost/repair.go, and notifyOnce.
func (d *device) needsNoMessage(ring *publish) bool {
	follows := func(s *span) bool {
		return s.from <= ring.from && d.delay(s.to, ring.from, d.backoff) <= promptly
	}
	return ring.mayRepeat || slices.ContainsFunc(slices.Concat(d.doubts, d.outages), follows)
}

// excuseLateReply is called for an accepted publish. If it is a call that has
// expired meanwhile, the reply has counted as lost, so the ring does not count.
//
// Follows: "slow during a call" under "Needless alerts" in docs/limits.md.
func (pub *publish) excuseLateReply(n *push.Notification) {
	pub.mayRepeat = n.Class == push.ClassUrgent && time.Since(n.Since) >= time.Minute
}

// excuseCanceledPublishes does not count the rings that Close has canceled, if
// it has returned an error.
//
// Follows: "Stops" in docs/limits.md.
func (d *device) excuseCanceledPublishes(e *ending) {
	for _, pub := range d.publishes {
		pub.mayRepeat = pub.mayRepeat || pub.canceled && pub.to >= e.from && e.err != nil
	}
}

// excuseKeptNotification allows rings promptly after a stop, if the device's
// last publish has ended in the lost time. The Keeper may still have it.
//
// Follows: promise 1 in docs/guarantees.md, and "Stops" in docs/limits.md.
func (d *device) excuseKeptNotification(lost loss) {
	if n := len(d.publishes); n > 0 && d.publishes[n-1].to >= lost.since {
		d.doubts.add(d.now(), d.now())
	}
}

// excuseRepetition allows the device one more ring for its unacknowledged
// messages, unless it has had a ring and three repetitions since its last
// progress. That ring is matched with a message of its own, which no device
// needs.
//
// Follows: "When a device is notified again" in docs/rules.md.
func (u *user) excuseRepetition(c *client, progress time.Duration) {
	if d := u.device(c.name); d == nil || len(d.ringsSince(progress)) > 3 {
		return
	}
	m := &message{name: "a repetition"}
	u.arrived(m)
	for _, f := range m.fates {
		f.arrived = true
	}
	u.mayRing(m.fates[c.name])
}

// hasLateFirstRing reports whether a napping app has rung more than once since
// it last woke. The count of its repetitions then begins anew.
//
// Mistake: One of the rings is the late first ring of another message, which
// has three repetitions of its own.
// Seed: 1799075422
func (u *user) hasLateFirstRing(c *client, woke time.Duration) bool {
	d := u.device(c.name)
	return d != nil && len(d.ringsSince(woke)) > 1
}

// excuseLeftOver is called when a connection is cut. It allows one repetition
// if the app was back, and leaves without acknowledging a message.
//
// Follows: "When a device is notified again" in docs/rules.md.
// Seed: 1799073886
func (u *user) excuseLeftOver(c *client) {
	d := u.device(c.name)
	isLeftOver := func(st outgoing) bool { return st.alerts() && d.wasBackWithout(st.message) }
	if d != nil && slices.ContainsFunc(c.queue, isLeftOver) {
		u.excuseRepetition(c, u.now())
	}
}

// excuseStoredQueue is called when m is stored offline, from any client's
// queue. It allows one repetition if the app was back without m, and has left
// within offlineDelay.
//
// Follows: mayRepeat in rules.go.
// Seed: 1799073012, in which the phone lacks the message.
// Seed: 1799079243, in which the phone has it from offline storage.
func (u *user) excuseStoredQueue(m *message, c *client) {
	d := u.device(c.name)
	if d != nil && u.now()-d.leftAt <= offlineDelay && d.wasBackWithout(m) {
		u.excuseRepetition(c, u.now())
	}
}

// wasBackWithout reports whether the device was heard after it had a reason to
// ring for m, and is not known to have m. Without an archive, nothing
// identifies the copy from offline storage.
//
// Follows: mayRepeat in rules.go.
func (d *device) wasBackWithout(m *message) bool {
	f := m.fates[d.name]
	isKnown := f.readAt != 0 || f.arrived && (m.archived || !f.fromStorage)
	return !isKnown && !m.isCall && len(f.reasons) > 0 && f.reasons[0] < d.heardAt
}

// Part 4: A message may ring again, or although it needs no alert.
//
// A message explains one ring, soon after one of its reasons. An excuse can add
// a reason. It can also set mayRepeat, which lets the message explain any
// number of rings, but each still needs a reason.

// circumstances contains the facts of a fate that only the excuses use.
type circumstances struct {
	mayRepeat bool // see excuseReturn and excuseLostMarker
	// isBeforeEnable is set if the device has got a new registration since the
	// message.
	isBeforeEnable bool
	// forgotten is set if a restart has lost that the message has arrived.
	forgotten   bool
	queuedAgain bool // see excuseSecondCopy
	unseen      bool // see excuseUnseen
	// rejected is set if a service of Push 2.0 may have rejected its alert.
	rejected bool
	// lostAt is when a cluster in an outage has first missed that the message
	// is in a restored queue, or zero.
	lostAt time.Duration
}

// mayRingOften reports whether m may explain several rings. Besides mayRepeat,
// a new registration allows that, because it remembers nothing.
//
// Follows: notifyOnce.
func (d *device) mayRingOften(m *message) bool {
	f := m.fates[d.name]
	return m.mayRepeat || f.mayRepeat || f.isBeforeEnable
}

// excuseReturn is called when a client is awake, and can fetch a message that
// it lacks. If it leaves without it, or misses another copy, the message may
// repeat.
//
// Follows: "When a device is notified again" in docs/rules.md.
func (f *fate) excuseReturn() { f.mayRepeat = f.mayRepeat || !f.arrived && f.reasons != nil }

// excuseForgotten is called when m is stored offline. That is a reason even for
// a client that has m, if the library may have forgotten so.
//
// Follows: "reports a message again" under "Needless alerts" in docs/limits.md.
func (u *user) excuseForgotten(m *message, f *fate) {
	if f.forgotten || f.isBeforeEnable || m.mayRepeat {
		u.mayRing(f)
	}
}

// excuseSecondTry is called when a client's connection changes. Its queue is
// then reported again, which is a reason for a rejected or a vetoed message.
// The latter also needs mayMissVeto.
//
// Follows: "When a device is notified again" in docs/rules.md, and "Hooks" in
// docs/limits.md.
// Seed: 1799073041, for the vetoed message.
func (u *user) excuseSecondTry(c *client) {
	for _, m := range u.messages {
		if f := m.fates[c.name]; (f.rejected || m.isSpam && f.queued) && !f.arrived {
			u.mayRing(f)
		}
	}
}

// excuseTroubledVeto records a call of VetoStanza for the user that has a
// trouble. Unless the call is in time, she has no veto until the trouble ends.
// After more than hookSlots late calls, nobody has one while the slots are
// full.
//
// Follows: "Hooks" in docs/limits.md.
func (p *process) excuseTroubledVeto(u *user, tr *ongoing) {
	if tr.how != isSlow || tr.delay > hookTurn {
		u.vetoFailed.add(p.now(), max(tr.until, p.now()+tr.delay))
		if tr.delay > 0 || tr.how == hangs || tr.how == timesOut {
			p.lateVetoes++
		}
	}
	if full := p.line(hookVetoStanza).current; full != nil && p.lateVetoes > hookSlots {
		p.vetoSkipped = append(p.vetoSkipped, full)
	}
}

// mayMissVeto reports whether spam may explain a ring, because the user had no
// veto at some time between the two.
//
// Follows: "Hooks" in docs/limits.md.
func (u *user) mayMissVeto(spam *message, ring time.Duration) bool {
	return u.vetoFailed.overlap(spam.at, ring) || u.vetoSkipped.overlap(spam.at, ring)
}

// excuseOverflow is called when pushhost's lists are full. That is a reason for
// each message that has not arrived, even a read one. Without an archive, each
// message may repeat, because its ID can be lost.
//
// Follows: maxMissed in pushhost, and "What the library remembers" in
// docs/rules.md.
func (u *user) excuseOverflow() {
	for _, m := range u.messages {
		m.displaced = true
		m.mayRepeat = m.mayRepeat || !u.archive
		for _, f := range m.fates {
			if !f.arrived {
				u.mayRing(f)
			}
		}
	}
}

// excuseFlood is called at the start of a flood. One spam message stands for
// all its stanzas, and may repeat.
//
// Mistake: Each stanza could ring once if it misses the veto.
func (u *user) excuseFlood() {
	u.arrived(&message{name: "a flood", archived: true, isSpam: true, mayRepeat: true})
}

// mayRingAfterRefusal reports whether any message may explain a ring, because
// the user has had a flood, and the Store has just been in trouble for her.
// pushhost then reports the latest messages for all devices.
//
// Follows: the comment of pushhost/repair.go.
func (u *user) mayRingAfterRefusal(ring time.Duration) bool {
	since := ring - recovery
	return u.wasFlooded && u.needsStore.overlap(since, ring) && u.storeCalls.overlap(since, ring)
}

// mayRingAfterOutage reports whether m may explain a ring at any later time,
// because it was in the client's queue, and a cluster has lost its events. It
// then notifies when the queue is reported again. The outage must have hit m's
// arrival, or the restored queue that has m.
//
// Follows: the comment of pushhost/repair.go.
func (d *device) mayRingAfterOutage(m *message, ring time.Duration) bool {
	f := m.fates[d.name]
	isLost := d.outages.overlap(m.at, m.at+ackTimeout) || f.lostAt != 0 && f.lostAt <= ring
	return isLost && (f.queued || f.fetched) && f.reasons != nil
}

// excuseRestoreInOutage is called when a client's queue is restored. During an
// outage, the cluster loses the events of the messages in that queue.
//
// Follows: the comment of pushhost/repair.go.
// Seed: 1799074561
func (u *user) excuseRestoreInOutage(c *client) {
	if !u.outages.overlap(u.now(), u.now()) {
		return
	}
	for _, st := range c.queue {
		if st.alerts() && st.fates[c.name].lostAt == 0 {
			st.fates[c.name].lostAt = u.now()
		}
	}
}

// excuseLostHistory is called at a stop. If that has lost which messages have
// notified, m may repeat. Without an archive, each kill has that effect. After
// such a loss, and after any kill, m may also ring although it was read. Any
// stop, even an orderly one, may forget which clients have m.
//
// Follows: "Needless alerts" in docs/limits.md, and Engine.restoreOne.
func (u *user) excuseLostHistory(m *message, lost loss) {
	m.mayRepeat = m.mayRepeat || lost.history || lost.killed && !u.archive
	m.displaced = m.displaced || m.mayRepeat || lost.killed
	for _, f := range m.fates {
		f.forgotten = f.arrived
	}
}

// excuseLostMarker is called at a stop. If the library may have forgotten that
// the user has read m, that is a reason for a client that lacks m, and m may
// repeat.
//
// Follows: Engine.restoreOne.
func (u *user) excuseLostMarker(m *message, f *fate) {
	if f.readAt != 0 && !f.arrived && m.displaced {
		f.mayRepeat = true
		u.mayRing(f)
	}
}

// excuseRestoredQueue is called at a stop. That is a reason for a queued
// message if it has not arrived, may repeat, or has a second copy.
//
// Follows: Engine.restoreOne.
func (u *user) excuseRestoredQueue(m *message, f *fate) {
	if f.queuedAgain || f.queued && (m.mayRepeat || !f.arrived) {
		u.mayRing(f)
	}
}

// excuseSecondCopy is called when a message is queued. If the client has it
// already, the copy counts for excuseRestoredQueue after a restart, and also if
// the connection is dead: a restart has the same effect after the copy as
// before it.
//
// Follows: Engine.restoreOne.
// Seed: 1799078683, for the dead connection.
func (f *fate) excuseSecondCopy(c *client) {
	f.queuedAgain = f.forgotten || f.arrived && c.frozen && !c.cut
}

// mayRingAlthoughRead reports whether a message that the user has read on
// another device may explain a ring. That needs a library that has not learned
// of the reading yet, or may have forgotten or lost it.
//
// Follows: notifyOnce, Engine.restoreOne, and pushhost/repair.go.
func (d *device) mayRingAlthoughRead(m *message, ring time.Duration) bool {
	f := m.fates[d.name]
	if f.unseen || m.displaced || f.isBeforeEnable || d.outages.overlap(m.at, ring) {
		return true
	}
	return uncovered(f.readAt, ring, d.excusesForEvents(f.readAt, ring)) <= 10*time.Millisecond
}

// excuseUnseen is called when the user reads or answers m's chat. If m is
// neither in an archive, nor on any client, nor in this client's queue, it may
// still ring.
//
// Mistake: She cannot have read m, but the oracle marks the whole chat as read.
// Seed: 1799073557
func (m *message) excuseUnseen(f *fate) {
	f.unseen = !m.archived && !m.inRoom && !m.isAnywhere() && !f.queued
}

// Part 5: A removed phone may ring.

// mayRingRemoved reports whether a removed device may get a publish now,
// because a cluster in an outage has yet to accept the removal.
//
// Follows: "Deleted phones" in docs/limits.md.
func (d *device) mayRingRemoved() bool {
	return d.process.unaccepted[d] && d.outages.overlap(d.now(), d.now())
}

// excuseLostRemoval takes back a removal that the Store still lacks, at a stop
// that has lost something.
//
// Follows: promise 12 in docs/guarantees.md.
func (d *device) excuseLostRemoval(lost loss) {
	if lost.since != forever && d.isStored() {
		d.removedAt = forever
	}
}

// mayRingDeleted reports whether a device may get a publish now, although it
// has been deleted in the database. It may for deletedFor, during Close, and
// while reads fail or are late, but not once a read has shown the deletion.
//
// Follows: "Deleted phones" in docs/limits.md.
func (d *device) mayRingDeleted() bool {
	now := d.now()
	since := now - deletedFor
	switch {
	case d.isWrittenAgain():
		return true
	case d.deletedAt < d.listedAt && d.listedAt < now: // the Store has said so
		return false
	case since <= d.deletedAt, d.down.overlap(now, now), d.listFailedAt >= since:
		return true
	}
	// The read for this publish must be late. That for an earlier publish must
	// have failed, or still be on its way.
	waits := d.excusesForStore()
	for _, pub := range d.publishes {
		hasRead := pub.from-deletedFor > max(d.deletedAt, d.listFailedAt)
		if hasRead && pub.process == d.process && uncovered(pub.from, now, waits) > 0 {
			return false
		}
	}
	return uncovered(now-callTime/2, now, waits) == 0
}

// isWrittenAgain reports whether a slow Enable has written the device's row
// after its deletion.
//
// Mistake: deletedAt is out of date then, and the phone is registered.
// Seed: 1799075144
func (d *device) isWrittenAgain() bool {
	return d.slowEnables.overlap(d.deletedAt, d.deletedAt) && d.isStored()
}

// Part 6: The library may do more work, or report an error.

// excuseReadsAfterKept is called when Kept has succeeded. If it was in trouble
// before, each account may be read.
//
// Mistake: The restored notifications wait for that read, so it is no polling.
// Seed: 1799076504
func (p *process) excuseReadsAfterKept() {
	if p.keptCalls == 0 {
		return
	}
	for _, u := range p.users {
		u.activeAt = p.now()
	}
}

// excuseReadAfterUpdate is called when Update has reached the database. If a
// device of the user was deleted there, her account may be read.
//
// Mistake: ErrNotRegistered makes the Engine read again, which is no polling.
// Seed: 1799079672, which needs the excuse in half of its runs.
func (u *user) excuseReadAfterUpdate() {
	if slices.ContainsFunc(u.devices, (*device).isDeleted) {
		u.activeAt = u.now()
	}
}

// mayWriteWithoutSlot reports whether a write for the user does not count
// towards maxWriters, because one of her calls has just hung for a whole turn.
//
// Follows: the comment of storeSlots in engine_store.go.
func (u *user) mayWriteWithoutSlot() bool {
	return slices.ContainsFunc(u.storeCalls, func(call *span) bool {
		return call.to-call.from >= storeTurn && u.now()-call.to < storeTurn
	})
}

// mayFailClose reports whether Close may return err, because there is no
// Keeper, or something was in trouble meanwhile.
//
// Follows: the comment of Engine.Close, and promise 12 in docs/guarantees.md.
func (s *server) mayFailClose(e *ending, err error) bool {
	if errors.Is(err, push.ErrMisuse) {
		return s.process.looksLike(err.Error())
	}
	reasons := []spans{s.process.troubled, s.unrestored, s.outages, s.line(thePool).full}
	return !s.keeper || overlap(e.from, e.to, reasons)
}

// looksLike reports whether something in the process's life looks to
// Config.Strict like the given mistake of the server.
//
// Mistake: The report is true, although the simulated server is correct.
func (p *process) looksLike(mistake string) bool {
	switch {
	case strings.Contains(mistake, "no <a/> has ever reached"):
		return !p.hasAck
	case strings.Contains(mistake, "no reply has ever arrived"):
		return p.missedReply
	}
	return false
}

// mayMissDrops reports whether the ledger may keep notifications, because an
// Observer has hung, and calls of it were skipped.
//
// Follows: "Hooks" in docs/limits.md.
func (p *process) mayMissDrops() bool {
	return slices.ContainsFunc(p.engine.Hooks(), func(st push.HookStatus) bool {
		return strings.HasPrefix(st.Hook, "Observer") && st.Skipped > 0
	})
}
