package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/seen"
)

// This file applies an event to an Account, and acts on the rulings of
// rules.go.

// Facts holds information that the rules may need in addition to the event.
type Facts struct {
	// Now is the time. It must not be earlier than in previous calls.
	Now time.Time
	// Number is the event's number. Notification.Events contains it.
	Number uint64
	// Elsewhere are the registrations with a session on another node. They
	// count as connected.
	Elsewhere []Key
	// Chats are the host's answers to [Account.Asks].
	Chats []ChatAnswer
	// Veto, if not nil, is called for each stanza and each registration that
	// would be notified of it. A non-empty result is a veto.
	Veto func(r *Registration, st Stanza) string
	// Confirmed is set if the event was accepted earlier, such as an event in
	// the log of a cluster. A PushEnable then adds its registration even if
	// Policy.AllowedServices has excluded the push service since.
	Confirmed bool
}

// Load sets the registrations that are stored for the account. Call it when
// they have been read for the first time, and again when another node may have
// changed them. The account keeps its sessions. It also keeps the notifications
// of registrations that remain.
//
// Load adds to e the changes that other nodes have made. At the first call, it
// also adds a Change for each session that it has bound to a registration.
func (a *Account) Load(rs []Registration, now time.Time, e *Effects) {
	a.ensurePolicy()
	e = e.orNew()
	first := !a.loaded
	a.loaded = true
	for _, r := range slices.Clone(a.regs) {
		if !slices.ContainsFunc(rs, func(n Registration) bool {
			return n.Key == r.Key && n.Account == a.name
		}) {
			a.remove(r, ReasonRemoved, e)
		}
	}
	for _, n := range rs {
		if n.Account != a.name {
			continue
		}
		old := a.find(n.Key)
		fresh := old == nil
		wasDisabled := !fresh && !old.Health.Disabled.IsZero()
		wasBack := wasDisabled && !old.Health.isOff()
		fromStub := !fresh && old.pace.keyOnly
		r := a.put(n)
		disabled := !r.Health.Disabled.IsZero()
		switch {
		case fresh && !first:
			e.addChange(n.Key, ChangeAdded, ReasonElsewhere, "")
		case fresh || fromStub:
		case disabled && !wasDisabled:
			e.addChange(n.Key, ChangeDisabled, ReasonElsewhere, n.Health.Cause)
		case wasDisabled && !disabled:
			e.addChange(n.Key, ChangeEnabled, ReasonElsewhere, "")
		}
		// Otherwise a retry may be waiting (Policy.RetryDisabled).
		if r.Health.isOff() && !fresh && (!wasDisabled || wasBack) {
			a.unbind(r, ReasonErrors, e)
			r.drop(r.pace.takeWaiting(ReasonDisabled), ReasonDisabled, "", e)
		}
	}
	if first {
		a.bindEarlierSessions(now, e)
	}
}

// Handle processes an event and writes the Decision to d. It copies all parts
// of the event that it keeps.
func (a *Account) Handle(ev Event, f Facts, d *Decision) {
	a.ensurePolicy()
	if d == nil {
		d = new(Decision)
	}
	d.reset(a.name)
	d.Answers.Elsewhere = f.Elsewhere
	for _, r := range a.regs {
		r.expireDeliveries(f.Now)
	}
	switch e := ev.(type) {
	case SessionOpen:
		a.open(e, f.Now, d)
		a.session(e.Session.ID).stopWaiting()
	case SessionRestored:
		a.restore(e, f.Now, d)
	case SessionClose:
		if !a.close(e.Session.ID, f.Now, &d.Effects) {
			d.Reason = ReasonUnknownSession
		}
	case PushEnable:
		if !f.Confirmed && !a.policy.Allows(e.Service) {
			d.Reason = ReasonServiceNotAllowed
			return
		}
		a.enable(a.withDeviceName(ev).(PushEnable), f.Now, d)
	case PushDisable:
		if e = a.withDeviceName(ev).(PushDisable); e.Service == "" {
			return // the device has no registration of Push 2.0
		}
		for _, r := range slices.Clone(a.regs) {
			if e.Key.Names(r.Key) {
				a.remove(r, ReasonDisabledByUser, &d.Effects)
			}
		}
	case AckDelayed:
		if s := a.session(e.Session.ID); s != nil {
			s.lastActive = 0 // the connection may be lost
		}
		a.judge(ev, &f, d)
	case Acknowledged:
		a.acknowledge(e, d)
	case SessionActive:
		if s := a.session(e.Session.ID); s != nil {
			s.markActive(f.Now)
			s.noteTraffic()
			if s.bound != nil {
				s.bound.alerts = nil
			}
		} else {
			d.Reason = ReasonUnknownSession
		}
	case SessionPresence:
		if s := a.session(e.Session.ID); s != nil {
			if e.Away && !s.away {
				s.lastActive = 0 // the user has left the device
			}
			s.away, s.dnd = e.Away, e.DoNotDisturb
		} else {
			d.Reason = ReasonUnknownSession
		}
	case Displayed:
		d.Reason = a.handleDisplayed(e, f.Now, &d.Effects)
	case ChatChanged:
		a.chatChanges++
		a.forgetAnswers(addr.Spelled(e.Chat))
		if e.Chat == "" {
			a.clearNotBefore()
		}
	case HibernationStart:
		if s := a.session(e.Session.ID); s != nil {
			s.setInRoom(e.InRoom)
			a.hibernate(s, e.Until, e.Extendable, f.Now, d)
			if s.bound != nil && len(e.Stanzas) == 0 { // the device has received everything
				s.bound.stale = false
			}
		}
		a.judge(ev, &f, d)
		a.withdrawExtensionIfNotified(e.Session.ID, d)
	case HibernationEnd:
		a.judge(ev, &f, d)
		if s := a.session(e.Session.ID); s != nil {
			a.resume(s, f.Now, d)
		}
	case StanzaQueued:
		a.judge(ev, &f, d)
	case ArchiveAdded, Offline, RoomMessage, Groupchat, Ping:
		// Most accounts have no registration. They only need to remember a
		// call, in case a session enables push before the call ends.
		if len(a.regs) == 0 {
			if e, ok := ev.(ArchiveAdded); len(a.sessions) == 0 || ok && e.Stanza.Class < ClassUrgent {
				d.Reason = a.emptyReason()
				return
			}
		}
		a.judge(ev, &f, d)
	case AffiliationNone:
		if r := a.find(e.Key); r != nil {
			a.remove(r, ReasonRevoked, &d.Effects)
		}
	case AccountRemoved:
		for _, r := range slices.Clone(a.regs) {
			a.remove(r, ReasonAccount, &d.Effects)
		}
		a.sessions, a.lastRemembered = nil, 0
		a.chats = nil
	}
}

// clearNotBefore ends the delays that the host has requested
// (Notification.NotBefore). The Engine then calls the host's hooks again for
// these notifications.
func (a *Account) clearNotBefore() {
	for _, r := range a.regs {
		r.pace.endHostDelay()
	}
}

// emptyReason returns the reason for a Decision about an account without
// registrations.
func (a *Account) emptyReason() Reason {
	if !a.loaded {
		return ReasonStore
	}
	return ReasonNoRegistration
}

// judge decides an event that can notify devices. It adds a Verdict for each
// registration to d.
func (a *Account) judge(ev Event, f *Facts, d *Decision) {
	var c cause
	c.read(ev)
	var s *session
	if c.ofSession {
		if s = a.session(c.session); s == nil {
			d.Reason = ReasonUnknownSession
			return
		}
	}
	stanzas := c.stanzas()
	for i := range stanzas {
		if stanzas[i].Class >= ClassUrgent {
			a.noteCallStart(&stanzas[i], f.Now)
		}
	}
	if len(a.regs) == 0 {
		d.Reason = a.emptyReason()
		return
	}
	var j judgement
	stanzas = j.begin(a, &c, s, f)
	for _, o := range a.sessions {
		o.inRoom = o.inRoom || slices.Contains(c.joined, o.id)
	}
	for i := 0; s != nil && i < len(stanzas); i++ {
		s.inRoom = s.inRoom || stanzas[i].isForOccupant(j.account)
	}
	if len(f.Chats) > 0 {
		a.storeAnswers(f)
	}
	// The stanzas change earlier notifications only once, when they are judged
	// for this registration.
	lead := a.regs[0]
	if s != nil && s.bound != nil {
		lead = s.bound
	}
	d.Verdicts = slices.Grow(d.Verdicts, len(a.regs))[:len(a.regs)]
	clear(d.Verdicts)
	for i, r := range a.regs {
		j.v = &d.Verdicts[i]
		j.setDevice(&c, r)
		j.judgeDevice(r, stanzas, r == lead, d)
	}
	j.chat.report(d)
	a.noteCallEnds(stanzas)
}

// judgement is an inquiry that acts on its rulings.
type judgement struct {
	inquiry
	v *Verdict // the Verdict of the current registration
	// part is the part of the waiting notification to which stanzas are added.
	// It is nil if it must be looked up again.
	part *batch
	when timing
	// later is the latest result of the method after.
	later map[uint64]bool
	// passed is the number of stanzas that were removed from later.
	passed int
}

// after returns the hashes of the stanzas that follow the one with the index i.
// The index must not be lower than in the previous call.
func (j *judgement) after(stanzas []Stanza, i int) map[uint64]bool {
	if j.later == nil && i+1 < len(stanzas) && j.a.chats != nil {
		j.later = make(map[uint64]bool)
		for k := range stanzas {
			j.later[j.a.hash(stanzas[k].ID)] = true
		}
	}
	for ; j.later != nil && j.passed <= i; j.passed++ {
		delete(j.later, j.a.hash(stanzas[j.passed].ID))
	}
	return j.later
}

// judgeDevice applies the rules to the stanzas of the event for the current
// registration r, and fills in its Verdict. It remembers the stanzas that cause
// a notification, and schedules the notification. If lead is set, judgeDevice
// also does the work that is needed only once for each event.
func (j *judgement) judgeDevice(r *registration, stanzas []Stanza, lead bool, d *Decision) {
	a, f := j.a, &j.f
	v := j.v
	v.Key, j.part, j.when = r.Key, nil, timing{}
	firstID := len(d.ids)
	var n ruling
	if len(stanzas) == 0 {
		if v.Rule, v.Reason = decide(&j.situation, &noStanza, nil, &n.terms); v.Reason.Notifies() {
			v.Reason = ReasonNothing
		}
	}
	for i := range stanzas {
		st := &stanzas[i]
		if lead && st.Type == MessageGroupchat {
			a.noteOwn(st, i, f)
		}
		if lead && st.refers(j.account) {
			j.applyToEarlier(stanzas, i, &d.Effects)
			j.part = nil
		}
		if j.setStanza(st, i); j.endsCall {
			j.ringing, j.receivesEnd = a.endCall(st, r, j.fromBoundSession, f.Now, &d.Effects)
			j.part = nil
		}
		j.applyRules(st, d, &n)
		j.noteExpected(st, &n)
		j.noteDelivery(st, &n)
		if n.reason.Notifies() && f.Veto != nil {
			if text := f.Veto(&r.Registration, *st); text != "" {
				n.rule, n.reason, n.detail = RuleVeto, ReasonVeto, text
				d.Answers.Vetoes = append(d.Answers.Vetoes, VetoAnswer{r.Key, i, text})
			}
		}
		if n.reason.Notifies() {
			j.notify(st, &n)
			if st.ID != "" {
				d.ids = append(d.ids, st.ID)
			}
		} else {
			j.skip(st, &n, d)
		}
	}
	if !v.Notify {
		return
	}
	v.Stanzas = d.ids[firstID:len(d.ids):len(d.ids)]
	if len(r.pace.waiting) > 0 {
		a.lastRemembered = toInstant(f.Now)
		j.schedule()
	}
}

// noteExpected records that the host must raise another event for the stanza,
// or that it has now raised this event (see overdue.go).
func (j *judgement) noteExpected(st *Stanza, n *ruling) {
	switch {
	case n.class < ClassImportant: // if client state indication holds the stanza back, the host raises no event
	case n.reason == ReasonHibernated && j.a.isHibernated(j.r):
		if st.ID == "" || !j.r.notified.Has(j.identity(st)) {
			j.a.expectEvent(j.r, st, j.fingerprint(st), j.f.Now)
		}
	case j.notArchived, j.hibernated && j.event != onOffline: // it is not the expected event
	case j.r.missing != nil && j.session == nil || j.fromBoundSession:
		j.r.eventRaised(j.fingerprint(st), j.fromBoundSession, j.f.Now)
	}
}

// fingerprint returns the fingerprint of the current stanza st.
func (q *inquiry) fingerprint(st *Stanza) fingerprint {
	if st.Content == ContentSubscription {
		return q.a.fingerprint(st, q.a.hash(st.ID))
	}
	return q.a.fingerprint(st, q.identity(st))
}

// skip records that a stanza causes no notification. The Verdict shows the
// reason for the first stanza of the event.
func (j *judgement) skip(st *Stanza, n *ruling, d *Decision) {
	a, v := j.a, j.v
	// If the user has sent the message, the room is marked as read. This does
	// not apply to an unacknowledged stanza, because the device that sent the
	// message may not have received the other messages.
	own := n.reason == ReasonReflection && !st.isReflectedByMIX(j.account)
	late := j.event == onAckDelayed || j.event == onHibernationStart
	switch {
	case n.rule == RuleFilter, n.rule == RuleSettings, n.rule == RuleVeto, n.reason.isPlain(), own && late:
		a.noteSkipped(st)
	case j.ofCopy: // later events can contain this copy
		j.r.remember(j.hash, j.f.Now, a.policy)
		a.noteSkipped(st)
	case own:
		a.handleReflection(st, j.f.Now, &d.Effects)
		j.part = nil
	}
	if n.reason == ReasonSeen && n.class >= ClassImportant && !j.before.connectedSince {
		d.alertedBefore = true
	}
	if !v.Notify {
		v.Class = max(v.Class, n.class)
		if j.index == 0 {
			v.Rule, v.Reason, v.Detail = n.rule, n.reason, n.detail
		}
	}
}

// notify adds a stanza to the waiting notification of the registration.
func (j *judgement) notify(st *Stanza, n *ruling) {
	a, r, v, now, hash := j.a, j.r, j.v, j.f.Now, j.hash
	if !v.Notify {
		v.Notify, v.Rule, v.Reason, v.Detail = true, n.rule, n.reason, n.detail
		v.Class, v.Match = ClassPlain, n.match
	}
	shown := n.class >= ClassImportant
	if n.class == ClassImportant && a.policy.ChatInterval > 0 {
		var facts *chatFacts
		if j.byChat {
			facts = &j.chat
		}
		if next := a.checkAlert(r, st, facts, hash, j.loud, now); next == 0 {
		} else if j.loud {
			j.when.later = max(j.when.later, next)
		} else if n.class = ClassPlain; v.Detail == "" {
			v.Detail = detailQuietly
		}
	}
	w := j.batchFor(st, n.class)
	v.Class = max(v.Class, n.class)
	if at := toInstant(now); n.class < ClassUrgent {
		w.latest[n.class] = at
	} else { // a call expires by the time at which the call began
		w.latest[n.class] = max(w.latest[n.class], toInstant(a.callStartTime(st, now)))
	}
	if j.event == onPing { // a Ping has no stanza to count
		w.wakes = true
		w.addStanza(0, ClassPlain, j.f.Number, a.policy)
		return
	}
	j.when.ends, w.callEnded = j.when.ends || j.endsCall, w.callEnded || j.endsCall
	if st.Kind != KindIQ || n.class < ClassImportant { // only this device can answer, wherever the user is
		j.when.grace = max(j.when.grace, n.grace)
	} else if st.Content == ContentConfirmation { // the user is logging in now
		r.pace.ignoreQuiet = true
	}
	v.Count++
	w.count[n.class]++
	w.addStanza(hash, n.class, j.f.Number, a.policy)
	mark := hash
	if shown && st.countsAsUnread() {
		r.unread++
		r.pace.hasBadge = true
		if mark |= seen.Counts; hash == 0 {
			w.unreadWithoutID++
		}
	}
	if hash != 0 {
		j.remember(st, mark, shown)
	}
	if (a.policy.IncludeSender || a.policy.IncludeBody) && (n.class >= ClassImportant || w.text == nil) {
		w.text = &text{toInstant(now), hash, st.From, ""}
		// The body of an encrypted message only says that it is encrypted.
		if n.class >= ClassImportant && st.Content != ContentEncrypted {
			w.text.body = st.Body
		}
	}
	if r.Wishes != nil {
		w.addContent(&j.situation, st, &n.terms, hash, now)
	}
}

// batchFor returns the part of the waiting notification to which the stanza st
// of class c is added.
func (j *judgement) batchFor(st *Stanza, c Class) *batch {
	if j.r.needsPush(st, c) {
		j.part = nil // batchFrom can move it
		return j.r.pace.batchFrom(nil)
	}
	if j.part == nil {
		j.part = j.r.pace.batchFrom(j.session)
	}
	return j.part
}

// remember records the ID of a stanza that causes a notification, so that the
// device is not notified of it again. The argument mark is the hash of the ID
// with its flags. The argument shown reports whether the device shows the
// notification.
func (j *judgement) remember(st *Stanza, mark uint64, shown bool) {
	a, r, hash := j.a, j.r, j.hash
	if j.notifiedBefore {
		r.notifyAgain(hash)
	} else {
		a.noteRecent(st, hash)
	}
	if j.conditional && shown && st.Details != nil {
		a.noteCorrection(st, hash)
	}
	r.remember(mark, j.f.Now, a.policy)
	if j.missedCall {
		a.noteMissedCall(r, hash, j.f.Now)
	}
}

// timing contains the reasons to delay a notification, except for its class.
type timing struct {
	ends  bool          // set for the end of a call, which must be sent at once
	grace time.Duration // how long to wait while the user is active elsewhere
	later instant       // if the push service is loud, the time at which the chat may alert again
}

// schedule sets the time at which the notification of the current registration
// may be sent. If the notification is delayed, the Verdict's Detail says why.
func (j *judgement) schedule() {
	a, r, v, when, now := j.a, j.r, j.v, j.when, j.f.Now
	p := &r.pace
	if v.Class == ClassUrgent && p.waitingClass() < ClassUrgent { // the same event has ended the call
		v.Class = ClassImportant
	}
	sendAt, why := toInstant(now), ""
	if !when.ends && (j.event == onAckDelayed || j.event == onHibernationStart ||
		j.event == onStanzaQueued) &&
		(v.Class == ClassPlain || v.Class == ClassImportant && a.policy.DelayImportant &&
			j.event != onHibernationStart) {
		sendAt += instant(a.policy.Delay)
	}
	if v.Class == ClassPlain && !when.ends && j.event != onPing && !a.policy.WakeForAll &&
		(r.Wishes == nil || r.Wishes.Push2 == nil) {
		sendAt = p.wakeAt(sendAt)
	}
	if v.Class == ClassImportant && when.later > sendAt {
		sendAt, why = when.later, detailInterval
	}
	p.schedule(sendAt, when.grace)
	p.hurry(v.Class, v.Class == ClassUrgent || when.ends)
	if until := a.quietUntil(r); until > sendAt && !p.cannotWait() {
		switch until {
		case never:
			why = detailDoNotDisturb
		case p.notBefore:
			why = detailNotBefore
		default:
			why = detailGrace
		}
	}
	if v.Detail == "" {
		v.Detail = why
	}
}
