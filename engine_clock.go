package push

import (
	"slices"
	"time"
)

// This file contains the Engine's clock, and converts times between it and the
// system clock.

// The method now returns the current time. The result never goes back, even if
// the system clock does. Nor does it jump ahead, because one wrong step of the
// system clock would then expire all waiting alerts.
func (h *hostCode) now() time.Time { return h.wall.Add(time.Since(h.start)) }

// skew returns how far the system clock is ahead of the Engine's clock. The two
// differ after the system clock was set, or the machine was suspended. The
// result ignores changes of less than a second, so that the converted times of
// a notification are the same in each try.
func (h *hostCode) skew() time.Duration {
	system := time.Now()
	own := h.wall.Add(system.Sub(h.start))
	skew := system.Sub(own)
	last := time.Duration(h.lastSkew.Load())
	if (skew - last).Abs() < time.Second {
		return last
	}
	if skew.Abs() < time.Second {
		skew = 0
	}
	h.lastSkew.Store(int64(skew))
	return skew
}

// onOwnClock converts a time of the host to the Engine's clock. The zero time
// stays zero.
func (h *hostCode) onOwnClock(t time.Time) time.Time {
	if t.IsZero() || h.skew() == 0 {
		return t
	}
	return h.now().Add(time.Until(t))
}

// withOwnTimes returns ev with all its times on the Engine's clock.
func (h *hostCode) withOwnTimes(ev Event) Event {
	if h.skew() == 0 {
		return ev
	}
	switch e := ev.(type) {
	case SessionRestored:
		e.Since = h.onOwnClock(e.Since)
		e.Until = h.onOwnClock(e.Until)
		ev = e
	case HibernationStart:
		e.Until = h.onOwnClock(e.Until)
		ev = e
	default: // the other events have times only in their calls
	}
	if !isCallEvent(ev) {
		return ev
	}
	return copyEvent(ev, func(st Stanza) Stanza {
		if c := st.call(); c != nil {
			return withCallSent(st, h.onOwnClock(c.Sent))
		}
		return st
	})
}

// accountSkew implements accountOwner.
func (e *Engine) accountSkew() time.Duration { return e.skew() }

// shiftTimes adds d to the times that the Engine has set in n.
func shiftTimes(n *Notification, d time.Duration) {
	if d == 0 {
		return
	}
	n.Since = n.Since.Add(d)
	n.Due = n.Due.Add(d)
	n.Enabled = n.Enabled.Add(d)
	n.Carried = slices.Clone(n.Carried)
	for i := range n.Carried {
		n.Carried[i].Time = n.Carried[i].Time.Add(d)
		st := &n.Carried[i].Stanza
		if c := st.call(); c != nil && !c.Sent.IsZero() {
			*st = withCallSent(*st, c.Sent.Add(d))
		}
	}
}
