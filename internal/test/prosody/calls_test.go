package prosody

import "slices"

// callEvent is an event with a stanza that announces or ends a call.
type callEvent struct {
	event int
	id    string // ID of the stanza
	call  string // ID of the call
	from  string // the caller
	end   bool
}

// announced reports whether we notified the registration of the call that the
// stanza of k ends.
func (c *comparison) announced(event int, k notice) bool {
	return c.anyCall(event, k, func(e callEvent) bool {
		return endedBy(k.user, c.xml[k.of()], e) &&
			c.decidedSince(e.event, event, notice{k.address, e.id})
	})
}

// toldByCopy reports whether we already notified the registration of the same
// call, because of another stanza.
func (c *comparison) toldByCopy(event int, k notice) bool {
	return c.anyCall(event, k, func(e callEvent) bool {
		return e.id != k.stanza && e.from == caller(k.user, c.xml[k.of()]) &&
			c.decidedSince(e.event, event, notice{k.address, e.id})
	})
}

// toldMissed reports whether the stanza of k ends a call that we announced to
// the device only as a missed call. We do so if the call begins and ends in the
// same event, or if it began more than a minute before.
func (c *comparison) toldMissed(event int, k notice) bool {
	return c.anyCall(event, k, func(e callEvent) bool {
		if !endedBy(k.user, c.xml[k.of()], e) {
			return false
		}
		for d := e.event + 1; d <= event; d++ {
			if call := (notice{k.address, e.id}); c.isOld(d, call) && c.weDecided(d, call) {
				return true
			}
		}
		return e.event == event
	})
}

// anyCall reports whether match returns true for a stanza that announces the
// same call as the stanza of k, in this event or an earlier one.
func (c *comparison) anyCall(event int, k notice, match func(callEvent) bool) bool {
	id := callID(c.xml[k.of()])
	return slices.ContainsFunc(c.calls[k.user], func(e callEvent) bool {
		return !e.end && e.event <= event && e.call == id && match(e)
	})
}

// isOld reports whether a call began at least a minute before the event. The
// library rounds the call's start down to a whole second.
func (c *comparison) isOld(event int, k notice) bool {
	return slices.ContainsFunc(c.calls[k.user], func(e callEvent) bool {
		return e.id == k.stanza && c.events[event-1].At-c.events[e.event-1].At/1000*1000 >= 60_000
	})
}

// over reports whether a call had ended before a stanza of the event. If stanza
// is empty, the call must have ended before the event. Calls that notified no
// device do not count.
func (c *comparison) over(event int, user, call, stanza string) bool {
	var rung callEvent
	for _, e := range c.calls[user] {
		switch {
		case e.event > event, e.event == event && (stanza == "" || e.id == stanza):
			return false
		case e.call != call:
		case !e.end && c.anybodyDecided(e):
			rung = e
		case e.end && rung.event != 0 && endedBy(user, c.xml[stanzaOf{user, e.id}], rung):
			return true
		}
	}
	return false
}

// endedByUser reports whether the user has ended a call before the event, and
// after a device was notified of the call.
func (c *comparison) endedByUser(event int, user, call string) bool {
	rung := false
	for _, e := range c.calls[user] {
		switch {
		case e.event >= event:
			return false
		case e.call != call:
		case !e.end && c.anybodyDecided(e):
			rung = true
		case e.end && rung && e.from == "":
			return true
		}
	}
	return false
}

// endsWithin reports whether a later stanza of the same event ends the call.
func (c *comparison) endsWithin(event int, k notice) bool {
	var announced callEvent
	return slices.ContainsFunc(c.calls[k.user], func(e callEvent) bool {
		if e.event == event && e.id == k.stanza {
			announced = e
		}
		return announced.event == e.event && e.end && e.call == announced.call &&
			endedBy(k.user, c.xml[stanzaOf{k.user, e.id}], announced)
	})
}

// endedBy reports whether the sender of a stanza can end a call. Only the
// caller and the user can.
func endedBy(user, xml string, call callEvent) bool {
	from := caller(user, xml)
	return from == "" || from == call.from
}

func (c *comparison) anybodyDecided(e callEvent) bool {
	for _, d := range c.decided[e.event] {
		if slices.Contains(d.stanzas, e.id) {
			return true
		}
	}
	return false
}
