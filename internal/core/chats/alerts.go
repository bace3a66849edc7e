package chats

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/base/unixtime"
	"github.com/xmpp-push/push/internal/core/snapshot"
)

// This file limits how often a chat alerts on a device.

// Alerts contains the latest alerts of the chats on one device. An alert is
// unsent at first. Once it is sent, it holds its chat back for an interval.
//
// Most devices have no alerts. So a nil *Alerts counts as empty, except in
// Ration, Prepend and Code.
type Alerts struct {
	list []alert // oldest first
}

// alert records the latest alert of a chat.
type alert struct {
	// chat is the hash of the chat.
	chat uint32
	// priority is Request.Priority.
	priority bool
	// at is the time of the alert. It is zero until the notification is sent.
	at unixtime.Seconds
}

// maxAlerts limits the length of Alerts.list.
const maxAlerts = 32

// A Request describes a stanza that is about to alert.
type Request struct {
	// Chat is the hash of the stanza's chat.
	Chat uint32
	// Priority is set if an ordinary alert of the chat does not hold the stanza
	// back, as for a mention. Another alert with priority does. A snapshot
	// cannot store the priority if Chat is zero.
	Priority bool
	// Waits is set if a stanza that is held back alerts at the end of the
	// interval. Otherwise it is sent quietly.
	Waits bool
}

// Ration decides whether a stanza may alert now. If so, it returns zero. If the
// chat has alerted less than the interval ago, it returns the end of that
// interval. Unless the stanza stays quiet, Ration adds an unsent alert.
func (a *Alerts) Ration(r Request, interval time.Duration, now time.Time) (until unixtime.Instant) {
	a.list = slices.DeleteFunc(a.list, func(c alert) bool {
		if c.at == 0 { // the alerts that wait for other chats stay
			return c.chat == r.Chat && c.priority == r.Priority
		}
		return now.Sub(c.at.Time()) >= interval
	})
	for _, c := range a.list {
		if r.Priority && !c.priority {
			continue
		}
		if c.at != 0 && c.chat == r.Chat {
			until = max(until, unixtime.ToInstant(c.at.Time().Add(interval)))
		}
	}
	if until == 0 || r.Waits {
		a.list = newest(append(a.list, alert{chat: r.Chat, priority: r.Priority}), maxAlerts)
	}
	return until
}

// IsEmpty reports whether a has no alert, sent or unsent.
func (a *Alerts) IsEmpty() bool { return a == nil || len(a.list) == 0 }

// Prepend puts the alerts of older before those of a.
func (a *Alerts) Prepend(older *Alerts) {
	a.list = newest(slices.Concat(older.list, a.list), maxAlerts)
}

// MarkSent begins the intervals of the unsent alerts. Call it when a
// notification that alerts the user is sent.
func (a *Alerts) MarkSent(now time.Time) {
	if a == nil {
		return
	}
	for i := range a.list {
		if a.list[i].at == 0 {
			a.list[i].at = unixtime.ToSeconds(now)
		}
	}
}

// UndoSent undoes MarkSent for a publish that was sent at the given time, and
// has failed.
func (a *Alerts) UndoSent(sent time.Time) {
	if a == nil {
		return
	}
	for i := range a.list {
		if a.list[i].at >= unixtime.ToSeconds(sent) {
			a.list[i].at = 0
		}
	}
}

// Forget lets a chat alert again at once.
func (a *Alerts) Forget(chat uint32) {
	if a != nil {
		a.list = slices.DeleteFunc(a.list, func(c alert) bool { return c.chat == chat })
	}
}

// ForgetUnsent removes the unsent alerts, so that MarkSent does not begin their
// intervals.
func (a *Alerts) ForgetUnsent() {
	if a != nil {
		a.list = slices.DeleteFunc(a.list, func(c alert) bool { return c.at == 0 })
	}
}

// ForgetAll lets all chats alert again at once.
func (a *Alerts) ForgetAll() {
	if a != nil {
		a.list = nil
	}
}

// Code writes or reads a.
func (a *Alerts) Code(c *snapshot.Codec) {
	for i := range c.Length(&a.list, 2) {
		c.HashAndFlag(&a.list[i].chat, &a.list[i].priority)
		c.Seconds(&a.list[i].at)
	}
}
