package partition

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/base/deadline"
	"github.com/xmpp-push/push/internal/inside/redact"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// This file combines what several nodes report about one message. Their reports
// reach the log in any order. If a later one can show that a notification is
// needless, the first one waits:
//
//	the first report       waits for
//	a session's copy       its message, which may be muted (infos.go)
//	a room's line          the line from the node of the device (lines.go)
//
// For example, Romeo's node routes a message before the log has it:
//
//	node b: StanzaQueued              ReasonAwaitingNode; a wait begins
//	node a: ArchiveAdded with Info    the wait ends, and the StanzaQueued is
//	                                  decided with that Info
//
// A wait never loses a notification. If the other report does not come in time,
// the first one is decided without it. The same happens before an event
// that must find the notification pending, such as a read marker.

// wait is an event that will be decided later. Snapshots contain the names of
// the fields.
type wait struct {
	// Message has the stanza, and the time at which the wait began.
	Message recentMessage
	Key     uint64 // the result of keyOf for the stanza
	Origin  Origin // the node that has reported the event
	// Session is the session that has got a copy. It is empty for a line.
	Session string
	// AckDelayed is set if the copy's event is that, and not StanzaQueued.
	AckDelayed bool
	// Awaited contains the sessions for which a line has not been reported yet.
	Awaited []string
}

// maxWaits limits account.waits. Beyond it, devices are notified at once.
const maxWaits = 512

// newWait returns a wait for the stanza st of the event d.
func (s *State) newWait(a *account, d *Decided, st *push.Stanza) wait {
	m := recentMessage{At: s.now, Number: d.Number, Vetoes: d.vetoes}
	m.Event = push.ArchiveAdded{Account: a.name, Stanza: *st}
	return wait{Message: m, Key: keyOf(st), Origin: d.Origin}
}

func (w *wait) stanza() *push.Stanza { return &w.Message.Event.Stanza }

// until returns when w ends. An invitation can be one to a group call.
func (w *wait) until() time.Time {
	st := w.stanza()
	isCall := st.Class >= push.ClassUrgent || st.Content == push.ContentCall
	if isCall || st.Content == push.ContentInvitation {
		return w.Message.At.Add(timing.OtherReportOfCall)
	}
	return w.Message.At.Add(timing.OtherReport)
}

// nextWait returns when the next wait ends, or zero.
func (a *account) nextWait() (next time.Time) {
	for i := range a.waits {
		next = deadline.Earlier(next, a.waits[i].until())
	}
	return next
}

// combine is like handle, and uses the other reports of the event's messages.
func (s *State) combine(a *account, d *Decided, out *Out) {
	a.infos.forgetOld(s.now)
	switch ev := d.Event.(type) {
	case push.ArchiveAdded:
		s.noteMessage(a, &ev.Stanza, out)
	case push.RoomMessage:
		s.combineLine(a, d, ev, out)
		return
	case push.Offline:
		// This is the only report of a subscription request.
		if hasOwnInfo(&ev.Stanza) || ev.Stanza.Content == push.ContentSubscription {
			s.noteMessage(a, &ev.Stanza, out)
		}
		a.inherit(d, s.now)
	case push.StanzaQueued:
		if a.mayOvertake(&ev.Stanza) {
			s.awaitMessage(a, d, &ev.Stanza, out)
			return
		}
		a.inherit(d, s.now)
	case push.AckDelayed:
		// Once a client is late, each new copy is reported at once.
		if len(ev.Stanzas) == 1 && a.mayOvertake(&ev.Stanzas[0]) {
			s.awaitMessage(a, d, &ev.Stanzas[0], out)
			return
		}
		a.inherit(d, s.now)
	case push.HibernationStart:
		a.inherit(d, s.now)
	}
	s.endWaitsOfChat(a, d.Event, out)
	s.handle(a, d, out)
}

// inherit gives the copies in the event of d what their messages had.
func (a *account) inherit(d *Decided, now time.Time) {
	hasInfo := func(g infoGroup) bool { return g.Report.Info != nil }
	if slices.ContainsFunc(a.infos, hasInfo) {
		d.Event = redact.Stanzas(d.Event, func(st *push.Stanza) { a.infos.inherit(st, now) })
	}
}

// noteMessage remembers the message st, and decides the copies that have waited
// for it.
func (s *State) noteMessage(a *account, st *push.Stanza, out *Out) {
	if !usesInfo(st) {
		return
	}
	key := keyOf(st)
	if hasChosenID(st) || st.Content == push.ContentSubscription {
		a.infos.forget(key) // an earlier stanza can have the same key
	}
	if len(a.locations) == 0 && !canSilence(st.Info) { // no copy will wait
		return
	}
	a.infos.remember(key, report{Info: st.Info}, s.now)
	s.endWaits(a, out, func(w *wait) bool { return w.isCopy(key) })
}

// isCopy reports whether w is a session's copy of the message with a key.
func (w *wait) isCopy(key uint64) bool { return !w.Message.Room && w.Key == key }

// mayOvertake reports whether the copy st can alert, and its message is still
// expected. A host that raises events by hand need not report a message that it
// does not archive.
func (a *account) mayOvertake(st *push.Stanza) bool {
	isReported := st.Archived || hasChosenID(st) || st.Type == push.MessageGroupchat
	if !isReported || st.NotQueued || !mayAlert(st) || hasOwnInfo(st) || isOwn(a.name, st) {
		return false
	}
	if len(a.waits) >= maxWaits {
		return false
	}
	g := a.infos.find(keyOf(st))
	if g == nil {
		return true
	}
	// A bot can repeat its attribute id. So g may have an earlier message, whose
	// mute has ended. A room's line needs no such wait, because the copy's own
	// node reports it.
	return hasChosenID(st) && st.Type != push.MessageGroupchat && hasMute(g.Report.Info)
}

// mayAlert reports whether st is a message that the rules can let alert. A
// subscription request does not count, because each login gets another copy.
func mayAlert(st *push.Stanza) bool {
	switch st.Content {
	case push.ContentReaction, push.ContentCorrection:
		return true
	case push.ContentCallEnd:
		return false
	default:
		return st.Kind == push.KindMessage && st.Class > push.ClassPlain
	}
}

// awaitMessage puts off the event d with the copy st. Most copies come first,
// and deciding them twice would cost the owner a third more. So as with
// push.ReasonDeferred, the Observer receives only the later Decision.
func (s *State) awaitMessage(a *account, d *Decided, st *push.Stanza, out *Out) {
	s.endWaitsOfChat(a, d.Event, out)
	w := s.newWait(a, d, st)
	w.Session = d.Event.Subject().ID
	_, w.AckDelayed = d.Event.(push.AckDelayed)
	a.waits = append(a.waits, w)
	d.Decision.Reason = push.ReasonAwaitingNode
	d.Shown = true
}

// endWaitsOfSessions ends the waits if ev changes the session of a device, or
// acknowledges a copy.
func (s *State) endWaitsOfSessions(a *account, ev push.Event, out *Out) {
	switch ev := ev.(type) {
	case push.SessionOpen, push.SessionRestored, push.SessionClose, push.HibernationEnd,
		push.PushEnable:
		s.endWaits(a, out, everyWait)
	case push.Acknowledged:
		s.endWaits(a, out, func(w *wait) bool { return w.Session == ev.Session.ID })
	}
}

// endWaitsOfChat ends the waits whose notification ev may withdraw.
func (s *State) endWaitsOfChat(a *account, ev push.Event, out *Out) {
	if len(a.waits) == 0 {
		return
	}
	isIn := func(w *wait, chat string) bool { return addr.Same(chat, w.stanza().Chat(a.name)) }
	switch ev := ev.(type) {
	case push.Displayed:
		s.endWaits(a, out, func(w *wait) bool { return isIn(w, ev.Chat) })
	case push.ChatChanged:
		s.endWaits(a, out, func(w *wait) bool { return ev.Blocked && isIn(w, ev.Chat) })
	default:
		redact.Stanzas(ev, func(st *push.Stanza) {
			if mayWithdraw(a.name, st) {
				s.endWaits(a, out, func(w *wait) bool {
					return isIn(w, st.Chat(a.name)) && w.Key != keyOf(st)
				})
			}
		})
	}
}

// mayWithdraw reports whether st reads its chat, or changes a message.
func mayWithdraw(account string, st *push.Stanza) bool {
	switch st.Content {
	case push.ContentRetraction, push.ContentModeration, push.ContentReactionRemoval,
		push.ContentCallEnd:
		return true
	case push.ContentCorrection:
		return !st.NoStore
	case push.ContentDisplayed:
		return isOwn(account, st)
	default:
		return isOwn(account, st) && !st.Automatic
	}
}

// isOwn reports whether the user has sent st.
func isOwn(account string, st *push.Stanza) bool {
	return hasNick(st.Info, addr.Resource(st.From)) || addr.Bare(st.From) == account
}

// endDueWaits ends the waits whose time is over. A call takes the older ones
// with it, because a read marker relies on the order of a chat.
func (s *State) endDueWaits(a *account, out *Out) {
	var last uint64
	for i := range a.waits {
		if w := &a.waits[i]; !w.until().After(s.now) {
			last = max(last, w.Message.Number)
		}
	}
	s.endWaits(a, out, func(w *wait) bool { return w.Message.Number <= last })
}

func everyWait(*wait) bool { return true }

// endWaits makes the final Decisions for the waits that selects reports.
func (s *State) endWaits(a *account, out *Out, selects func(*wait) bool) {
	for w, ok := a.takeWait(selects); ok; w, ok = a.takeWait(selects) {
		if w.Message.Room {
			s.decideLineAgain(a, w, false, out)
		} else {
			s.decideCopy(a, w, out)
		}
	}
}

// takeWait removes the oldest wait that selects reports, and returns it.
func (a *account) takeWait(selects func(*wait) bool) (wait, bool) {
	for i := range a.waits {
		if selects(&a.waits[i]) {
			w := a.waits[i]
			a.waits = slices.Delete(a.waits, i, i+1)
			return w, true
		}
	}
	return wait{}, false
}

// decideCopy makes the Decision on a copy that has waited.
func (s *State) decideCopy(a *account, w wait, out *Out) {
	d := w.addDecided(s.now, out)
	id := push.SessionID{Account: a.name, ID: w.Session}
	st := *w.stanza()
	a.infos.inherit(&st, s.now)
	d.Event = push.StanzaQueued{Session: id, Stanza: st}
	if w.AckDelayed {
		d.Event = push.AckDelayed{Session: id, Stanzas: []push.Stanza{st}}
	}
	s.handle(a, d, out)
}

// addDecided adds a Decided for w to out, and returns it. It has no event yet.
func (w *wait) addDecided(now time.Time, out *Out) *Decided {
	d := Decided{Number: w.Message.Number, At: now, Origin: w.Origin, vetoes: w.Message.Vetoes}
	d.arrived = w.Message.At
	out.Decided = append(out.Decided, d)
	return &out.Decided[len(out.Decided)-1]
}
