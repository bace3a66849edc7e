package pace

import (
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/sendqueue"
	"github.com/xmpp-push/push/internal/core/waitfor"
)

// This file adds stanzas to the waiting notification.

// An Arrival is a stanza or a silent wake-up that joins a notification.
type Arrival struct {
	Kind  Kind
	At    unixtime.Instant // when it arrived
	Event uint64           // the number of its event

	// The remaining fields are only for the kind Counted.
	ID           uint64 // a hash whose seen.SpareBits are zero, or zero for no ID
	Class        Class
	CallBegan    unixtime.Instant // for the class Urgent, which expires from then on
	EndsCall     bool             // it stops a ringing device
	IsUnread     bool             // it counts as unread
	IgnoresQuiet bool             // the user is waiting for it, whatever she is doing
	// Repeat is not zero if the device was notified of the stanza before. If
	// that publish is in flight and fails, its copy is dropped for this reason,
	// so that the retry does not include the stanza twice.
	Repeat Reason
	// Senders only affect the order of publishes; see Pacer.Ticket.
	Senders sendqueue.Senders
	// The notification shows From and Body as far as the Settings allow.
	From, Body string
	Audience   Audience
}

// An Audience says whom an alert is for. The text of an alert never replaces
// that of a narrower one, because an app can choose by the sender whether to
// show a publish. Fluux drops those that name a quiet room.
type Audience uint8

// These are the audiences, from the widest to the narrowest. Snapshots contain
// the values, so a new audience in the middle would need a rank of its own.
const (
	Room             Audience = iota // all occupants of a room
	MentionedViaRoom                 // like Mentioned, but the app may drop it for its room
	PrivateViaRoom                   // like Private, but the app may drop it for its room
	Mentioned                        // all occupants, but it mentions the user
	Private                          // only the user
)

// A Kind distinguishes stanzas from the wake-ups that are not counted.
type Kind uint8

// These are the kinds of an Arrival.
const (
	Counted     Kind = iota // a stanza
	WakeUp                  // a wake-up without an event
	Ping                    // a wake-up that an event has asked for
	CountUpdate             // a wake-up that includes the unread count
)

// Add adds an arrival from a session to the waiting notification, which then
// includes a copy of content unless that is nil. After the last arrival of an
// event, the caller must call Schedule, because the time depends on all of
// them.
func (p *Pacer[S, C]) Add(session S, added *Arrival, content *C, cfg *Settings) {
	if added.Kind == Counted {
		p.addSenders(added.Senders)
	}
	if len(p.waiting) == 0 {
		p.sendAt = 0 // no stanza has asked for a time yet
		p.quiet.forgetCauses(sendCauses)
	}
	b := p.waiting.ensureBatch(session)
	b.add(added, cfg)
	if added.Kind != Counted {
		return
	}
	b.setText(added, cfg)
	if content != nil {
		b.carry(carried[C]{content: *content, at: added.At, id: added.ID})
	}
	if added.IsUnread {
		p.hasBadge = true
	}
	if added.IgnoresQuiet {
		p.quiet.waive()
	}
	if added.Repeat != 0 {
		p.cancelRepeated(added.ID, added.Repeat)
	}
}

// addSenders records the senders of a stanza, before the stanza is added. A new
// sender lets Poll return Queue again, because the new Ticket may have an
// earlier turn: a private message need not wait behind all members of a room.
func (p *Pacer[S, C]) addSenders(senders sendqueue.Senders) {
	if !p.IsPending() {
		p.senders = 0
	}
	if all := p.senders | senders; all != p.senders {
		p.senders = all
		p.dequeue()
	}
}

// cancelRepeated cancels a stanza in flight that now waits a second time, so
// that a retry does not include it twice.
func (p *Pacer[S, C]) cancelRepeated(id uint64, reason Reason) {
	isRepeated := func(st Stanza) bool { return st.ID() == id }
	for i := range p.flight {
		p.flight[i].cancelMatching(isRepeated, reason)
	}
}

// A Timing says how soon the arrivals of one event should be sent.
type Timing struct {
	SendAt unixtime.Instant // the earliest time
	Grace  time.Duration    // how long they wait after the user was active elsewhere
	Class  Class            // their highest class
	IsCall bool             // they include a call, or its end
	// IsRationed is set for a silent wake-up that nobody has asked for. It is
	// not sent within FpushInterval after the last silent one.
	IsRationed bool
}

// Schedule lets the waiting notification be sent as t says, unless earlier
// stanzas have asked for a shorter wait. If the new stanzas are more urgent
// than the last publish, the notification no longer waits because of that
// publish. A call or its end also ignores a delay by the host.
//
// If the user or the host wants the stanzas to wait longer than t says,
// Schedule returns the cause. Otherwise it returns zero.
//
// The function device is called only if a failed publish delays the next one.
func (p *Pacer[S, C]) Schedule(
	t Timing, u User, device func() Device, cfg *Settings,
) waitfor.Cause {
	if t.IsRationed {
		t.SendAt = p.throttle.wakeAt(t.SendAt)
	}
	p.schedule(t)
	if t.Class == Important && p.throttle.retryAt != 0 {
		p.limitRetryWait(0, new(device()), cfg)
	}
	if quiet := p.quiet.wait(u); quiet.until > t.SendAt && !p.skipsQuietTime() {
		return quiet.cause
	}
	return 0
}

// schedule sets the waits that follow from t alone.
func (p *Pacer[S, C]) schedule(t Timing) {
	areFirst := p.sendAt == 0 // see Add
	p.quiet.addStanzas(t.Grace, areFirst)
	if areFirst || t.SendAt < p.sendAt {
		p.sendAt = t.SendAt
	}
	for i := range p.waiting {
		p.waiting[i].since = p.waiting[i].firstArrival()
	}
	if t.IsCall {
		p.priority = priorityNewCall
		p.ring.reset()
		p.throttle.shortenBackoff()
		p.dequeue() // calls have a lane of their own
	}
	if t.IsCall || t.Class > p.throttle.lastClass {
		p.throttle.endWaits()
	}
}

// ResetUnread records that the device shows no unread count, and that no
// pending stanza is unread.
func (p *Pacer[S, C]) ResetUnread() {
	p.hasBadge = false
	for b := range p.batches {
		b.unreadWithoutID = 0
	}
}
