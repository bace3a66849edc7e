package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/seen"
)

// This part acts on the rulings of rules.go. It fills in the Verdicts of a
// Decision, and adds stanzas to the waiting notifications.

// judge decides an event that can notify devices. It adds a Verdict for each
// registration to d.
func (a *Account) judge(ev Event, f *Facts, d *Decision) {
	var c cause
	c.read(ev)
	var s *session
	if c.ofSession {
		s = a.session(c.session)
		if s == nil {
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
	j.noteOccupants(c.joined, stanzas)
	if len(f.Chats) > 0 {
		a.storeAnswers(f)
	}
	d.Verdicts = slices.Grow(d.Verdicts, len(a.regs))[:len(a.regs)]
	clear(d.Verdicts)
	// The registration of the event's session comes first, because others can
	// stand in for it.
	first := 0
	if s != nil && s.bound != nil {
		first = slices.Index(a.regs, s.bound)
	}
	j.v = &d.Verdicts[first]
	j.setDevice(&c, a.regs[first])
	j.judgeDevice(a.regs[first], stanzas, true, d)
	j.firstVetoes = d.Answers.Vetoes
	for i, r := range a.regs {
		if i != first {
			j.v = &d.Verdicts[i]
			j.setDevice(&c, r)
			j.judgeDevice(r, stanzas, false, d)
		}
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
	// firstVetoes contains the host's vetoes for the registration that was
	// judged first, in the order of the stanzas.
	firstVetoes []VetoAnswer
}

// noteOccupants records which sessions the event shows to be in a room. The
// argument joined is RoomMessage.Joined.
func (j *judgement) noteOccupants(joined []string, stanzas []Stanza) {
	for _, id := range joined {
		if s := j.a.session(id); s != nil {
			s.inRoom = true
		}
	}
	if j.session == nil {
		return
	}
	for i := range stanzas {
		if stanzas[i].isForOccupant(j.account) {
			j.session.inRoom = true
		}
	}
}

// judgeDevice applies the rules to the stanzas of the event for the current
// registration r, and fills in its Verdict. It remembers the stanzas that cause
// a notification, and schedules the notification. If lead is set, judgeDevice
// also does the work that is needed only once for each event.
func (j *judgement) judgeDevice(r *registration, stanzas []Stanza, lead bool, d *Decision) {
	v := j.v
	v.Key = r.Key
	j.part = nil
	j.when = timing{}
	if len(stanzas) == 0 {
		j.judgeWithoutStanza()
		return
	}
	firstID := len(d.ids)
	for i := range stanzas {
		st := &stanzas[i]
		if lead && st.Type == MessageGroupchat {
			j.a.noteOwn(st, i, &j.f)
		}
		if lead && st.refers(j.account) {
			j.applyToEarlier(stanzas, i, &d.Effects)
			j.part = nil
		}
		j.judgeStanza(st, i, d)
	}
	if !v.Notify {
		return
	}
	v.Stanzas = d.ids[firstID:len(d.ids):len(d.ids)]
	if len(r.pace.waiting) > 0 {
		j.a.lastRemembered = toInstant(j.f.Now)
		j.schedule()
	}
}

// judgeWithoutStanza fills in the Verdict for an event that has no stanzas.
func (j *judgement) judgeWithoutStanza() {
	var unused terms
	j.v.Rule, j.v.Reason = decide(&j.situation, &noStanza, nil, &unused)
	if j.v.Reason.Notifies() {
		j.v.Reason = ReasonNothing
	}
}

// judgeStanza applies the rules to the stanza st with the index i, and acts on
// the ruling.
func (j *judgement) judgeStanza(st *Stanza, i int, d *Decision) {
	j.setStanza(st, i)
	j.standsIn = j.session != nil && j.r.isSiblingOf(j.session.bound) && j.isVetoedForFirst(i)
	if j.endsCall {
		j.ringing, j.receivesEnd = j.a.endCall(st, j.r, j.fromBoundSession, j.f.Now, &d.Effects)
		j.part = nil
	}
	var n ruling
	j.applyRules(st, d, &n)
	j.noteExpected(st, &n)
	j.noteDelivery(st, &n)
	if n.reason.Notifies() && j.f.Veto != nil {
		j.applyVeto(st, &n, d)
	}
	if !n.reason.Notifies() {
		j.skip(st, &n, d)
		return
	}
	j.notify(st, &n)
	if st.ID != "" {
		d.ids = append(d.ids, st.ID)
	}
}

// isVetoedForFirst reports whether j.firstVetoes contains the stanza with the
// index i.
func (j *judgement) isVetoedForFirst(i int) bool {
	_, found := slices.BinarySearchFunc(j.firstVetoes, i, func(v VetoAnswer, i int) int {
		return v.Stanza - i
	})
	return found
}

// applyVeto changes the ruling n if the host vetoes the notification.
func (j *judgement) applyVeto(st *Stanza, n *ruling, d *Decision) {
	text := j.f.Veto(&j.r.Registration, *st)
	if text == "" {
		return
	}
	n.rule = RuleVeto
	n.reason = ReasonVeto
	n.detail = text
	d.Answers.Vetoes = append(d.Answers.Vetoes, VetoAnswer{j.r.Key, j.index, text})
}

// setRuling makes n the ruling that v shows.
func (v *Verdict) setRuling(n *ruling) {
	v.Rule = n.rule
	v.Reason = n.reason
	v.Detail = n.detail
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
	case n.rule == RuleFilter, n.rule == RuleSettings, n.rule == RuleVeto,
		n.reason.isPlain(), own && late:
		a.noteSkipped(st)
	case j.ofCopy: // later events can contain this copy
		j.r.remember(j.hash|noRepeat, j.f.Now, a.policy)
		a.noteSkipped(st)
	case own:
		a.handleReflection(st, j.f.Now, &d.Effects)
		j.part = nil
	case n.reason == ReasonSeen && j.before.repeats >= maxRepeats:
		// The stanza may stay in the queue for weeks. If it were forgotten, it
		// would notify the device anew.
		j.r.notified.Find(j.hash).At = toSeconds(j.f.Now)
		a.lastRemembered = toInstant(j.f.Now)
	}
	if n.reason == ReasonSeen && n.class >= ClassImportant && !j.before.connectedSince {
		d.alertedBefore = true
	}
	if !v.Notify {
		v.Class = max(v.Class, n.class)
		if j.index == 0 {
			v.setRuling(n)
		}
	}
}

// notify adds a stanza to the waiting notification of the registration.
func (j *judgement) notify(st *Stanza, n *ruling) {
	v := j.v
	if !v.Notify {
		v.Notify = true
		v.setRuling(n)
		v.Class = ClassPlain
		v.Match = n.match
	}
	shown := n.class >= ClassImportant // even if limitAlerts makes it quiet
	if n.class == ClassImportant && j.policy.ChatInterval > 0 {
		j.limitAlerts(st, n)
	}
	v.Class = max(v.Class, n.class)
	b := j.batchFor(st, n.class)
	j.setArrival(b, st, n.class)
	if j.event == onPing { // a Ping has no stanza to count
		b.wakes = true
		b.addStanza(0, ClassPlain, j.f.Number, j.policy)
		return
	}
	if j.endsCall {
		j.when.ends = true
		b.callEnded = true
	}
	j.setGrace(st, n)
	j.count(b, st, n.class, shown)
	j.setText(b, st, n.class)
	if j.r.Wishes != nil {
		b.addContent(&j.situation, st, &n.terms, j.hash, j.f.Now)
	}
}

// limitAlerts applies Policy.ChatInterval. If the chat has just alerted the
// user, the notification is quiet. If the push service cannot be quiet, the
// notification waits.
func (j *judgement) limitAlerts(st *Stanza, n *ruling) {
	var facts *chatFacts
	if j.byChat {
		facts = &j.chat
	}
	next := j.a.checkAlert(j.r, st, facts, j.hash, j.loud, j.f.Now)
	if next == 0 {
		return
	}
	if j.loud {
		j.when.later = max(j.when.later, next)
		return
	}
	n.class = ClassPlain
	if j.v.Detail == "" {
		j.v.Detail = detailQuietly
	}
}

// setArrival records in b the time from which the stanza st of class c expires.
// For a call, that is the time at which the call began.
func (j *judgement) setArrival(b *batch, st *Stanza, c Class) {
	if c < ClassUrgent {
		b.latest[c] = toInstant(j.f.Now)
		return
	}
	b.latest[c] = max(b.latest[c], toInstant(j.a.callStartTime(st, j.f.Now)))
}

// setGrace records how long the notification may wait while the user is active
// elsewhere. An important IQ does not wait, because only this device can answer
// it.
func (j *judgement) setGrace(st *Stanza, n *ruling) {
	if st.Kind != KindIQ || n.class < ClassImportant {
		j.when.grace = max(j.when.grace, n.grace)
	} else if st.Content == ContentConfirmation { // the user is logging in now
		j.r.pace.ignoreQuiet = true
	}
}

// count adds the stanza st of class c to b and to the counts. The argument
// shown reports whether the device shows the notification.
func (j *judgement) count(b *batch, st *Stanza, c Class, shown bool) {
	j.v.Count++
	b.count[c]++
	b.addStanza(j.hash, c, j.f.Number, j.policy)
	mark := j.hash
	if shown && st.countsAsUnread() {
		j.r.unread++
		j.r.pace.hasBadge = true
		mark |= seen.Counts
		if j.hash == 0 {
			b.unreadWithoutID++
		}
	}
	if j.hash != 0 {
		j.remember(st, mark, shown)
	}
}

// setText sets the sender and the text that the notification includes, if the
// policy wants them. A plain stanza does not replace an earlier text.
func (j *judgement) setText(b *batch, st *Stanza, c Class) {
	if !j.policy.IncludeSender && !j.policy.IncludeBody {
		return
	}
	if c == ClassPlain && b.text != nil {
		return
	}
	b.text = &text{at: toInstant(j.f.Now), hash: j.hash, sender: st.From}
	// The body of an encrypted message only says that it is encrypted.
	if c != ClassPlain && st.Content != ContentEncrypted {
		b.text.body = st.Body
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
	a, r := j.a, j.r
	hash := j.hash
	if j.notifiedBefore {
		r.rememberAgain(mark, j.f.Now, a.policy)
	} else {
		a.noteRecent(st, hash)
		r.remember(mark, j.f.Now, a.policy)
	}
	if j.conditional && shown && st.Details != nil {
		a.noteCorrection(st, hash)
	}
	if j.missedCall {
		a.noteMissedCall(r, hash, j.f.Now)
	}
}

// timing contains the reasons to delay a notification, except for its class.
type timing struct {
	// ends is set for the end of a call, which must be sent at once.
	ends bool
	// grace is how long to wait while the user is active elsewhere.
	grace time.Duration
	// later is the time at which the chat may alert the user again. It is only
	// set if the push service is loud.
	later instant
}

// schedule sets the time at which the notification of the current registration
// may be sent. If the notification is delayed, the Verdict's Detail says why.
func (j *judgement) schedule() {
	v := j.v
	p := &j.r.pace
	// The same event may have ended the call.
	if v.Class == ClassUrgent && p.waitingClass() < ClassUrgent {
		v.Class = ClassImportant
	}
	sendAt := j.usualSendTime()
	var why string
	if v.Class == ClassImportant && j.when.later > sendAt {
		sendAt = j.when.later
		why = detailInterval
	}
	p.schedule(sendAt, j.when.grace)
	p.hurry(v.Class, v.Class == ClassUrgent || j.when.ends)
	if until := j.a.quietUntil(j.r); until > sendAt && !p.cannotWait() {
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

// usualSendTime returns the time at which a notification is sent because of its
// event and its class.
func (j *judgement) usualSendTime() instant {
	at := toInstant(j.f.Now)
	if j.when.ends {
		return at
	}
	if j.waitsForSession() {
		at += instant(j.policy.Delay)
	}
	wantsAll := j.policy.WakeForAll || j.r.Wishes != nil && j.r.Wishes.Push2 != nil
	if j.v.Class == ClassPlain && j.event != onPing && !wantsAll {
		return j.r.pace.wakeAt(at)
	}
	return at
}

// waitsForSession reports whether the notification waits for Policy.Delay,
// because the session may still deliver its stanzas.
func (j *judgement) waitsForSession() bool {
	class := j.v.Class
	switch j.event {
	case onAckDelayed, onStanzaQueued:
		return class == ClassPlain || class == ClassImportant && j.policy.DelayImportant
	case onHibernationStart:
		return class == ClassPlain
	default:
		return false
	}
}
