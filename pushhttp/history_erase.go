package pushhttp

import (
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/deadline"
)

// This file erases the history of removed accounts. The messages that they have
// sent stay in the history of their recipients.

const (
	// eraseAfter is how long the history of a removed account stays. The event
	// AccountRemoved also stands for a new password. The operator then wants to
	// see what a stolen phone has got, and the user soon logs in again.
	eraseAfter = 24 * time.Hour
	// eraseEvery is the shortest time between two passes over all accounts.
	eraseEvery = time.Minute
)

// followRemoval records whether a counts as removed after ev. h.mu must be held.
func (h *History) followRemoval(a *account, ev push.Event, at time.Time) {
	switch ev.(type) {
	case push.AccountRemoved:
		a.removedAt = at.UnixNano()
		h.eraseAt = deadline.Earlier(h.eraseAt, at.Add(eraseAfter))
	case push.SessionOpen, push.PushEnable:
		a.removedAt = 0
	default:
	}
}

// expire calls eraseRemoved before a page reads the History, because a quiet
// server may have had no event for long. The argument now is the page's time,
// which for a recording is that of its end. h can be nil.
func (h *History) expire(now time.Time) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.eraseRemoved(now)
}

// eraseRemoved erases the accounts that have not come back within eraseAfter.
// h.mu must be held.
func (h *History) eraseRemoved(now time.Time) {
	if h.eraseAt.IsZero() || now.Before(h.eraseAt) {
		return
	}
	h.eraseAt = time.Time{}
	for _, a := range h.accounts {
		if a.removedAt == 0 {
			continue
		}
		left := fromNanos(a.removedAt).Add(eraseAfter).Sub(now)
		if left <= 0 {
			h.erase(a)
		} else {
			h.eraseAt = deadline.Earlier(h.eraseAt, now.Add(max(left, eraseEvery)))
		}
	}
}

// erase removes all that the History has about an account. h.mu must be held.
func (h *History) erase(a *account) {
	evicted := h.evicted // the other accounts lose nothing
	for len(a.lines) > 0 {
		l := a.lines[0]
		h.removeOldest(a)
		*l = line{seq: l.seq} // h.all can still point to it
	}
	h.evicted = evicted
	h.forget(a)
	delete(h.unreadable, a.name)
	for _, c := range h.sums.changes {
		for i, device := range c.devices {
			if strings.HasPrefix(device, a.name+" ") {
				c.devices[i] = "" // its count stays
			}
		}
	}
}
