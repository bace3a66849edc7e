package sendqueue

import (
	"slices"
	"time"
)

// This file limits the publishes in flight, and pauses a service that does not
// reply.
//
// The limits cause the following waits, for which docs/limits.md has only the
// default numbers. The simulation's oracle checks them.
//
//   - A notification can wait for its turn while half of Limits.Slots publishes
//     await replies. A call's first try waits only at twice Slots.
//   - A service that has not replied is paused for at most ten times
//     Limits.ProbeEvery after the last missing reply. For up to 15 minutes,
//     only one publish and its hooks may then run at a time.
//   - If a service ignores up to Slots devices, the first tries of the others
//     wait at most two seconds.

// A gate grants the slots of a push service, and is a circuit breaker. If the
// service stops replying, it is broken, and the gate admits only the publishes
// of two accounts at a time. When the service replies again, the limit starts
// at two and doubles, so that pending publishes are not all sent at once.
type gate struct {
	Limits
	// inFlight is the number of publishes in flight.
	inFlight int
	// allowed is the current limit for inFlight while the service works.
	allowed int
	// silent contains the accounts whose publishes have got no reply since the
	// last reply of the service. It has at most BreakAfter elements.
	silent []string
	// silentAt is when the latest account was added to silent.
	silentAt time.Time
	// outage is zero unless the service is broken.
	outage outage
}

// An outage is the state of a broken service. Such a service is tried between
// longer and longer pauses.
type outage struct {
	// late is the number of publishes that were in flight when the service
	// broke, and have not ended. Each of them begins the first pause anew.
	late int
	// pauses is the number of pauses so far. The latest one ends at probeAt.
	pauses  int
	probeAt time.Time
	// witness is the account whose failure began the latest pause.
	witness string
	// confirmed is the end of the latest pause that does not rest on the
	// failures of a single account.
	confirmed time.Time
}

// newGate returns a gate for a push service that is assumed to work.
func newGate(l Limits) gate { return gate{Limits: l, allowed: l.Slots} }

// isBroken reports whether the service has stopped replying.
func (g *gate) isBroken() bool { return len(g.silent) >= g.BreakAfter }

// isWell reports whether the service is neither broken nor recovering.
func (g *gate) isWell() bool { return !g.isBroken() && g.allowed == g.Slots }

// limit returns how many publishes may be in flight now.
func (g *gate) limit() int {
	if g.isBroken() {
		return min(2, g.BreakAfter, g.Slots)
	}
	return g.allowed
}

// admit reports whether a publish may be sent now. If so, the publish counts as
// in flight. Otherwise call admit again at the time retryAt or, if that is
// zero, when a publish has ended. The argument uncounted is the number of
// publishes in flight that do not count towards the current limit.
//
// The publishes of one account may fail although the service works again. So a
// broken service is tried with two accounts at a time. It is paused only when
// both have failed, unless BreakAfter is 1.
func (g *gate) admit(now time.Time, uncounted int) (ok bool, retryAt time.Time) {
	switch {
	case g.inFlight-uncounted >= g.limit(), g.inFlight >= g.Slots:
		return false, time.Time{}
	case now.Before(g.outage.confirmed):
		return false, g.outage.confirmed
	}
	g.inFlight++
	return true, time.Time{}
}

// admitCall is like admit, for a publish that announces a call. Calls are
// admitted until twice Slots publishes are in flight. They are also sent to a
// broken service, because it may work again.
func (g *gate) admitCall() bool {
	if g.inFlight >= 2*g.Slots {
		return false
	}
	g.inFlight++
	return true
}

// cancel takes back an admission, and concludes nothing about the service.
func (g *gate) cancel() { g.inFlight-- }

// end records the end of an account's publish.
//
// An account can cause its own publishes to fail, for example with options that
// the push service ignores. So the missing replies of one account count only
// once towards BreakAfter.
func (g *gate) end(account string, r Result, now time.Time) {
	switch {
	case !r.WasSent():
		g.cancel()
	case r != Missing:
		g.recordReply()
	case !g.isBroken() && slices.Contains(g.silent, account):
		g.cancel()
	default:
		g.recordSilence(account, now)
	}
}

// recordReply records the end of a publish that has reached the service.
func (g *gate) recordReply() {
	if g.isBroken() {
		g.allowed = 1
	}
	g.inFlight--
	g.silent = nil
	g.outage = outage{}
	if g.allowed < g.Slots {
		g.allowed++ // one more for each reply, so the limit doubles with each round trip
	}
}

// recordSilence records the end of an account's publish without a reply.
func (g *gate) recordSilence(account string, now time.Time) {
	wasBroken := g.isBroken()
	o := &g.outage
	o.late = min(o.late, g.inFlight) // some may have been canceled
	g.inFlight--
	switch {
	case !wasBroken: // one more account has failed, which may break the service
		g.silent = append(g.silent, account)
		if g.isBroken() {
			o.late = g.inFlight
			o.confirmed = g.silentAt.Add(g.ProbeEvery)
			g.pause(now, account)
		}
		g.silentAt = now
	case o.late > 0: // the publish was no probe, so the pauses do not grow
		o.late--
		o.pauses = 0
		g.pause(now, account)
	case !now.Before(o.probeAt): // a probe has failed
		g.pause(now, account)
	case account != o.witness: // a second account confirms the pause
		o.confirmed = o.probeAt
	}
}

// endPause lets a broken service be tried at once.
func (g *gate) endPause() {
	g.outage.probeAt = time.Time{}
	g.outage.confirmed = time.Time{}
}

// pause begins the next pause of a broken service.
func (g *gate) pause(now time.Time, witness string) {
	o := &g.outage
	factor := min(1<<min(o.pauses, 4), 10) // 1, 2, 4, 8, 10, 10, ...
	o.probeAt = now.Add(g.ProbeEvery * time.Duration(factor))
	o.pauses++
	o.witness = witness
	if g.BreakAfter == 1 { // one account's failure is enough
		o.confirmed = o.probeAt
	}
}
