package pushhttp

import (
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/trace"
)

// message is a message, call or wake-up for an account. It combines all events
// about the same stanza.
type message struct {
	id     string    // the ID of the stanza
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
	deliveries []delivery
}

// missed reports whether the user neither received the message nor had a device
// to notify.
func (m *message) missed() bool { return m.nobody == push.ReasonNoRegistration && m.unreceived }

// delivery is what happened to a message for one device.
type delivery struct {
	of        *message
	key       push.Key
	notify    *line   // the latest decision to notify the device
	skip      *line   // the latest decision not to notify the device
	publishes []*line // the notifications that were sent
	publish   *line   // the accepted one of publishes, or else the latest
	dropped   *line   // the line that says that the notification was dropped
	lost      *line   // the change that removed or disabled the device before it was notified

	status *push.RegistrationStatus // the current state of the device, or nil
	// elsewhere is set if the notification was waiting here but is not any
	// more. Another node of the cluster then has the result.
	elsewhere bool
}

// messagesOf returns the messages in an account's history, ordered by their
// first event. It updates t with each line.
func messagesOf(lines []line, t *tracker) (all []*message) {
	byID := make(map[string]*message)
	byEvent := make(map[uint64][]*message, len(lines)/4)
	for i := range lines {
		l := &lines[i]
		switch t.follow(l); l.kind {
		case isEvent:
			if e, ok := l.event.(push.Acknowledged); ok {
				for _, id := range e.IDs {
					if m := byID[id]; m != nil {
						m.unreceived = false
					}
				}
			}
			q := trace.Stanzas(l.event)
			_, ping := l.event.(push.Ping)
			if ping {
				q = make([]push.Stanza, 1)
			}
			var mine []*message
			for j := range q {
				st := &q[j]
				m := byID[st.ID]
				if m == nil {
					m = &message{id: st.ID, number: l.number, at: l.at(), raised: l.at(),
						from: st.From, class: st.Class}
					if l.end != 0 {
						m.raised = l.ended()
					}
					if m.kind, m.silent = kindOf(st); ping {
						m.kind, m.silent = "wake-up", false
					}
					if st.ID != "" {
						byID[st.ID] = m
					}
					all = append(all, m)
				}
				m.events = append(m.events, l.number)
				m.unreceived = m.unreceived || !t.reachesConnection(l.event)
				if l.reason != push.ReasonNone && m.nobody != push.ReasonOwn {
					m.nobody = l.reason
				}
				if l.reason == push.ReasonNoRegistration && isOwn(l.event) {
					m.nobody = push.ReasonOwn // the user's own messages never notify
				}
				mine = append(mine, m)
			}
			byEvent[l.number] = mine
			for _, v := range l.verdicts {
				verdict := &line{kind: isVerdict, nanos: l.nanos, key: v.Key, notify: v.Notify,
					reason: v.Reason, text: v.Detail}
				for _, m := range mine {
					m.decided(verdict, len(v.Stanzas) == 0 || slices.Contains(v.Stanzas, m.id))
				}
			}
		case isPublish, isDrop:
			for _, n := range l.events {
				for _, m := range byEvent[n] {
					m.followed(l)
				}
			}
		case isChange:
			if l.change == push.ChangeDisabled || l.change == push.ChangeRemoved {
				for _, m := range all[max(0, len(all)-200):] {
					m.lost(l)
				}
			}
		}
	}
	return all
}

// decided records a verdict for one device. included is set if the verdict
// applies to this message, and not only to other messages of the event.
func (m *message) decided(l *line, included bool) {
	i := slices.IndexFunc(m.deliveries, func(f delivery) bool { return f.key == l.key })
	if i < 0 {
		i = len(m.deliveries)
		m.deliveries = append(m.deliveries, delivery{of: m, key: l.key})
	}
	switch f := &m.deliveries[i]; {
	case l.notify && included:
		f.notify = l
	case l.notify: // the device was notified of this message before
		again := *l
		again.notify, again.reason = false, push.ReasonSeen
		f.skip = &again
	case f.skip == nil || informative(l.reason) || !informative(f.skip.reason):
		f.skip = l
	}
}

// informative reports whether r explains why the device was not notified. Some
// reasons only say that the event was about another session.
func informative(r push.Reason) bool {
	switch r {
	case push.ReasonOtherSession, push.ReasonUnbound, push.ReasonNotNamed, push.ReasonNothing,
		push.ReasonResumed:
		return false
	}
	return true
}

// followed records a publish or a drop.
func (m *message) followed(l *line) {
	for i := range m.deliveries {
		switch f := &m.deliveries[i]; {
		case f.key != l.key || f.notify == nil: // it contains other messages of the event
		case l.kind == isDrop:
			f.dropped = l
		default:
			f.publishes = append(f.publishes, l)
			if !f.publish.accepted() {
				f.publish = l
			}
		}
	}
}

// lost records that a device was disabled or removed.
func (m *message) lost(l *line) {
	for i := range m.deliveries {
		f := &m.deliveries[i]
		if f.key != l.key || f.lost != nil {
			continue
		}
		if w, _ := f.outcome(); w.mark == MarkWaiting || f.refusedBy(l) {
			f.lost = l
		}
	}
}

// refusedBy reports whether l records that the device was disabled because of
// the reply to this message's notification.
func (f *delivery) refusedBy(l *line) bool {
	return l != nil && l.change == push.ChangeDisabled && f.publish != nil && f.publish.done &&
		f.publish.end == l.nanos
}

// addStatus adds the current state of the devices.
func addStatus(all []*message, st *push.AccountStatus, now time.Time) {
	for _, m := range all {
		for i := range m.deliveries {
			f := &m.deliveries[i]
			j := slices.IndexFunc(st.Registrations, func(r push.RegistrationStatus) bool {
				return r.Key == f.key
			})
			if j < 0 {
				continue
			}
			w, _ := f.outcome()
			f.status = &st.Registrations[j]
			f.elsewhere = w.mark == MarkWaiting && f.notify != nil && f.status.Since.IsZero() &&
				now.Sub(f.notify.at()) >= lateAfter
		}
	}
}

// isOwn reports whether an event says that a message from the account's user
// was archived (rule R6).
func isOwn(ev push.Event) bool {
	e, ok := ev.(push.ArchiveAdded)
	if !ok {
		return false
	}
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
	if kind == "silent update" {
		return "background message"
	}
	return kind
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
