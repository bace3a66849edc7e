package pushhttp

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/trace"
)

// message is a message, call or wake-up for an account. It combines all events
// about the same stanza.
type message struct {
	id     string    // the ID of the stanza
	index  int       // its place among the messages of the account
	number uint64    // the number of the first event
	events []uint64  // the numbers of all events
	at     time.Time // when the first event was decided
	// raised is when the first event was raised. If the event had to wait for
	// the database, it was decided later.
	raised time.Time
	from   string
	class  push.Class
	kind   string
	silent bool        // users do not see such messages
	nobody push.Reason // why no device was to be notified
	// unreceived is set if an event shows that no connection of the user has
	// received the message. It is only used if the user has no device.
	unreceived bool
	deliveries []*delivery
}

// missed reports whether the user neither received the message nor had a device
// to notify.
func (m *message) missed() bool { return m.nobody == push.ReasonNoRegistration && m.unreceived }

// delivery is what happened to a message for one device.
type delivery struct {
	of  *message
	key push.Key
	// last is the verdict, publish or drop that determines the result. It does
	// not change once a publish was accepted, nor do the next three fields.
	last      *line
	notify    *line   // the latest verdict to notify the device
	publishes []*line // the notifications that were sent to the push service
	publish   *line   // the latest of publishes
	lost      *line   // the change that removed or disabled the device before it was notified
	// pending is the verdict whose notification is neither accepted nor
	// dropped, or nil.
	pending *line
	// withdrawn is the number of the latest event that may have made the
	// notification needless. here is set if it came from the device itself.
	withdrawn uint64
	here      bool

	status *push.RegistrationStatus // the current state of the device, or nil
	// elsewhere is set if the notification was waiting here but is not any
	// more. Another node of the cluster then has the result.
	elsewhere bool
}

// collector collects the messages in an account's history.
type collector struct {
	*tracker
	all []*message
	// byID finds a message by the host's ID. byName finds it by its chat and an
	// ID that its sender or its room has chosen.
	byID    map[string]*message
	byName  map[[2]string]*message
	pending map[push.Key][]*delivery // in the order of their verdicts
}

// messagesOf returns the messages in an account's history, ordered by their
// first event. It updates t with each line.
func messagesOf(lines []line, t *tracker) []*message {
	c := collector{t, nil, map[string]*message{}, map[[2]string]*message{}, map[push.Key][]*delivery{}}
	for i := range lines {
		l := &lines[i]
		switch t.follow(l); {
		case l.kind == isEvent:
			c.addEvent(l)
		case l.kind == isPublish, l.kind == isDrop:
			c.settle(l)
		case l.ends():
			for _, f := range c.pending[l.key] {
				f.lost = l
			}
		}
	}
	return c.all
}

// addEvent adds the stanzas of an event, and the verdicts about them.
func (c *collector) addEvent(l *line) {
	q, ping := trace.Stanzas(l.event), false
	elsewhere := l.answers != nil && len(l.answers.Elsewhere) > 0
	switch e := l.event.(type) {
	case push.Ping:
		q, ping = make([]push.Stanza, 1), true
	case push.Displayed:
		c.withdraw(l, e.Chat, e.UpTo, true, c.sessions[e.Session])
	case push.Acknowledged:
		for _, id := range e.IDs {
			if m := c.byID[id]; m != nil {
				m.unreceived = false
				m.withdraw(l, c.sessions[e.Session.ID])
			}
		}
	default:
	}
	for i := range q {
		st := &q[i]
		m, chat, details := c.byID[st.ID], addr.Bare(st.From), cmp.Or(st.Details, new(push.Details))
		if m == nil || st.ID == "" {
			m = &message{id: st.ID, index: len(c.all), number: l.number, at: l.at(), from: st.From,
				class: st.Class, raised: cmp.Or(fromNanos(l.end), l.at())}
			if m.kind, m.silent = kindOf(st); ping {
				m.kind, m.silent = "wake-up", false
			}
			c.all, c.byID[st.ID] = append(c.all, m), m
			c.byName[[2]string{chat, st.MessageID}], c.byName[[2]string{chat, details.RoomID}] = m, m
		}
		if st.Content == push.ContentRetraction || st.Content == push.ContentModeration {
			c.withdraw(l, chat, details.Target, false, nil)
		} else if chat == l.event.Subject().Account {
			c.withdraw(l, st.To, details.Target, true, c.sessionWhere(func(s *push.SessionStatus) bool {
				return chat+"/"+s.Resource == st.From
			}))
		}
		m.events = append(m.events, l.number)
		m.unreceived = m.unreceived || !c.reachesConnection(l.event)
		if l.reason == push.ReasonNoRegistration && isOwn(l.event) {
			m.nobody = push.ReasonOwn // the user's own messages never notify
		} else if l.reason != push.ReasonNone && m.nobody != push.ReasonOwn {
			m.nobody = l.reason
		}
		for _, v := range l.verdicts {
			verdict := &line{kind: isVerdict, nanos: l.nanos, number: l.number, key: v.Key,
				reason: v.Reason, text: v.Detail, count: int32(v.Count)}
			switch {
			case v.Notify && !ping && !slices.Contains(v.Stanzas, st.ID) && (st.ID != "" || v.Count == len(v.Stanzas)),
				!v.Notify && i > 0 && informative(v.Reason) && v.Reason != push.ReasonDisabled:
				verdict.reason, verdict.text = push.ReasonNone, "" // the reason is that of another stanza
			case v.Reason == push.ReasonLive && !elsewhere && !c.connected(func(k push.Key) bool { return k == v.Key }) &&
				c.connected(func(k push.Key) bool { return k.Service == v.Service }):
				verdict.reason = push.ReasonReplaced // the app is connected, but with another token
			}
			c.decide(m, verdict)
		}
	}
}

// withdraw records that an event has retracted the message of a chat with the
// given ID. If read is set, the user may instead have read the chat up to that
// message, or all of it. s is the user's session that caused the event, or nil.
func (c *collector) withdraw(event *line, chat, id string, read bool, s *push.SessionStatus) {
	chat = addr.Bare(chat)
	last := cmp.Or(c.byID[id], c.byName[[2]string{chat, id}])
	for _, fs := range c.pending {
		for _, f := range fs {
			if m := f.of; addr.Bare(m.from) == chat &&
				(m == last || read && (id == "" || last == nil || m.index < last.index)) {
				m.withdraw(event, s)
			}
		}
	}
}

// withdraw records that an event may have made the notifications of m needless.
func (m *message) withdraw(event *line, s *push.SessionStatus) {
	for _, f := range m.deliveries {
		if here := s != nil && s.IsBound && s.Bound == f.key; f.pending != nil &&
			(here || event.event.Name() != "acknowledged") {
			f.withdrawn, f.here = event.number, here
		}
	}
}

// decide records a verdict about a message for one device.
func (c *collector) decide(m *message, l *line) {
	i := slices.IndexFunc(m.deliveries, func(f *delivery) bool { return f.key == l.key })
	if i < 0 {
		i, m.deliveries = len(m.deliveries), append(m.deliveries, &delivery{of: m, key: l.key, last: l})
	}
	f := m.deliveries[i]
	if l.reason.Notifies() {
		if f.pending == nil {
			c.pending[l.key] = append(c.pending[l.key], f)
		}
		if f.pending, f.withdrawn, f.here = l, 0, false; !f.publish.accepted() {
			f.notify, f.last, f.lost = l, l, nil
		}
		return
	}
	// A later verdict not to notify only replaces a result that expected the
	// device to get the message in another way.
	switch w, _ := f.outcome(); {
	case f.pending != nil || !informative(l.reason) || f.here:
	case w.mark == MarkShown, w.mark == MarkFetched, w.mark == MarkUnaware:
		f.last = l
	}
}

// informative reports whether r explains why the device was not notified. Some
// reasons only say that the event was about another session.
func informative(r push.Reason) bool {
	return r != push.ReasonOtherSession && r != push.ReasonUnbound && r != push.ReasonNewerSession
}

// settle adds a publish or a drop to the pending deliveries that it concerns.
//
// The line lists events, and not messages. It can concern only some messages of
// an event, and a drop then omits the event. The line also omits old events if
// there are many. Its count shows how many messages are missing or in excess.
func (c *collector) settle(l *line) {
	listed := func(f *delivery) bool { return slices.Contains(l.events, f.pending.number) }
	missing, taken := l.count, int32(0)
	for _, f := range c.pending[l.key] {
		if listed(f) && f.of.kind != "wake-up" {
			missing--
		}
	}
	for _, f := range slices.Backward(c.pending[l.key]) {
		switch {
		case !listed(f) && (missing <= 0 || !f.fits(l)):
			continue
		case !listed(f) && f.of.kind != "wake-up":
			missing--
		case missing < 0 && f.pending.count > 1 && (taken >= l.count || !f.fits(l)):
			missing++
			continue
		}
		taken++
		if !f.publish.accepted() && (l.reason != push.ReasonRejected || f.publish == nil) {
			if f.last = l; l.sent() {
				f.publish, f.publishes = l, append(f.publishes, l)
			}
		}
		if l.kind == isDrop || l.accepted() {
			f.pending = nil
		}
	}
	c.pending[l.key] = slices.DeleteFunc(c.pending[l.key], func(f *delivery) bool { return f.pending == nil })
}

// fits reports whether a publish or a drop can concern the delivery, if the
// line's events do not tell.
func (f *delivery) fits(l *line) bool {
	old := len(l.events) > 0 && f.pending.number < l.events[0]
	switch l.reason {
	case push.ReasonAcknowledged, push.ReasonRead, push.ReasonRetracted:
		return f.withdrawn != 0 && f.withdrawn == cmp.Or(l.number, f.withdrawn) && f.pending.count > 1
	case push.ReasonCallEnded:
		return f.of.kind == "call"
	case push.ReasonTooOld:
		return f.of.class <= l.class
	}
	// A call can leave the messages behind that wait for a quiet time to end.
	return old || f.of.class != push.ClassImportant && slices.Contains(l.events, f.pending.number)
}

// addStatus adds the current state of the devices.
func addStatus(all []*message, st *push.AccountStatus, now time.Time) {
	for _, m := range all {
		for _, f := range m.deliveries {
			same := func(r push.RegistrationStatus) bool { return r.Key == f.key }
			if j := slices.IndexFunc(st.Registrations, same); j >= 0 {
				f.status = &st.Registrations[j]
				f.elsewhere = f.pending != nil && f.status.Since.IsZero() && now.Sub(f.notify.at()) >= lateAfter
			}
		}
	}
}

// isOwn reports whether an event says that a message from the account's user
// was archived (rule R6).
func isOwn(ev push.Event) bool {
	e, _ := ev.(push.ArchiveAdded)
	to := addr.Bare(cmp.Or(e.Stanza.To, e.Stanza.From))
	return to != "" && to != e.Account
}

// kindOf returns a word for a stanza, and whether it is silent. Users do not
// see silent stanzas.
func kindOf(st *push.Stanza) (kind string, silent bool) {
	switch {
	case st.Content == push.ContentCall || st.Class >= push.ClassUrgent:
		return "call", false
	case st.Content == push.ContentCallEnd:
		return "end of a call", true
	case contentNames[st.Content] != "":
		return contentNames[st.Content], st.Class < push.ClassImportant
	case st.Class >= push.ClassImportant:
		return "message", false
	case st.Kind == push.KindPresence:
		return "presence", true
	case st.Kind == push.KindIQ:
		return "request", true
	case st.Kind == push.KindNonza:
		return "stream element", true
	}
	return "silent update", true
}

// kindLabel returns the text that the pages show for a result of kindOf. The
// results themselves are values in JSON, and do not change.
func kindLabel(kind string) string {
	return strings.Replace(kind, "silent update", "background message", 1)
}

var contentNames = map[push.Content]string{
	push.ContentEncrypted: "encrypted message", push.ContentInvitation: "invitation",
	push.ContentFile: "file", push.ContentSubscription: "contact request",
	push.ContentCorrection: "correction", push.ContentRetraction: "retraction",
	push.ContentModeration: "moderation", push.ContentReaction: "reaction",
	push.ContentKeyTransport: "key exchange", push.ContentSubject: "room subject",
	push.ContentDisplayed: "read marker", push.ContentReceipt: "receipt",
	push.ContentSent: "sent by the user", push.ContentHeadline: "headline",
	push.ContentError:           "bounced message",
	push.ContentReactionRemoval: "reaction taken back", push.ContentAttention: "call for attention",
	push.ContentConfirmation: "request to confirm a login",
	push.ContentRelayed:      "another app's notification", push.ContentEvent: "published item",
	push.ContentPush:    "push for a push service",
	push.ContentRoutine: "reply or ping", push.ContentStanding: "change of membership or contact",
}
