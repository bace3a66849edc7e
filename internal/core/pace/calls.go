package pace

import "time"

// This file handles calls. They go first, should ring only once, and become
// missed calls if they come too late.

// priority says whether the calls in a waiting notification have to wait.
type priority uint8

const (
	// priorityNormal means that a call or the end of a call, if there is one,
	// is sent even in the quiet time of the device.
	priorityNormal priority = iota
	// priorityNewCall means that the notification announces a call, or the end
	// of a call, that has not been tried yet. It overtakes a publish in flight.
	priorityNewCall
	// priorityDelayed means that the host has delayed the notification. Even
	// calls then wait until that time.
	priorityDelayed
)

// hasNewCall reports whether a call, or the end of a call, waits for its first
// try.
func (p *Pacer[S, C]) hasNewCall() bool { return p.priority == priorityNewCall }

// skipsQuietTime reports whether the waiting notification announces a call or
// the end of a call, and the host has not delayed it. Such a notification is
// sent even in the quiet time of the device.
func (p *Pacer[S, C]) skipsQuietTime() bool {
	return p.hasNewCall() || p.priority == priorityNormal && p.waiting.hasCall()
}

// resetNewCall ends priorityNewCall unless a call or its end still waits.
func (p *Pacer[S, C]) resetNewCall() {
	if !p.waiting.hasCall() {
		p.resetPriority(priorityNewCall)
	}
}

// resetPriority changes the priority to priorityNormal if it is from.
func (p *Pacer[S, C]) resetPriority(from priority) {
	if p.priority == from {
		p.priority = priorityNormal
	}
}

// MissCalls turns the calls that match into missed calls, which alert like
// messages. That includes calls in flight, because they may be tried again.
func (p *Pacer[S, C]) MissCalls(match func(Stanza) bool) {
	for i := range p.flight {
		p.flight[i].missCalls(match)
	}
	for i := range p.waiting {
		if p.waiting[i].missCalls(match) {
			p.resetNewCall()
		}
	}
}

// missExpiredCalls turns the waiting calls that are too old to ring into missed
// calls. It reports whether there were any.
func (p *Pacer[S, C]) missExpiredCalls(now time.Time, cfg *Settings) (changed bool) {
	for i := range p.waiting {
		b := &p.waiting[i]
		if b.hasExpired(Urgent, toInstant(now), cfg) && b.missAllCalls() {
			p.resetNewCall()
			changed = true
		}
	}
	return changed
}

// This part guesses whether the device rings for the pending call.

// A Ring says how likely it is that the pending call has rung already.
type Ring uint8

// These are the values of Ring, from the least to the most likely.
const (
	NotRung      Ring = iota // no publish of the call is known to have left
	MayHaveRung              // a publish of the call has got no reply
	ProbablyRang             // the device has also connected, or the push service has the call
)

// Ring reports whether the pending call has rung.
func (p *Pacer[S, C]) Ring() Ring {
	switch {
	case p.ring == ringAllSigns:
		return ProbablyRang
	case p.ring&ringUnanswered != 0:
		return MayHaveRung
	}
	return NotRung
}

// A Sign is an observation that bears on whether a call has rung.
type Sign uint8

// These are the signs. The first three are about the publish in flight.
const (
	OtherReply Sign = iota // it has ended in another way than the next two
	NoReply                // it was sent, and has got no reply
	Received               // the push service has it, but cannot reply
	Connected              // the device has connected, as apps do when they ring
)

// RecordSign records a sign for the pending call, if that has been tried. It
// returns the new result of Ring.
func (p *Pacer[S, C]) RecordSign(s Sign) Ring {
	if !p.hasNewCall() {
		p.ring.record(s, p.flight.class() == Urgent)
	}
	return p.Ring()
}

// ringEvidence contains the signs that the device rings for the pending call.
// One of them alone is not enough, because a phone that rings once too often is
// better than a silent one.
type ringEvidence uint8

const (
	// ringUnanswered is set if a publish of the call was sent, and got no
	// reply.
	ringUnanswered ringEvidence = 1 << iota
	// ringDeviceBack is set if the device has connected since a publish of the
	// call was sent.
	ringDeviceBack

	ringAllSigns = ringUnanswered | ringDeviceBack
)

// reset forgets the signs, because they are for an earlier call.
func (r *ringEvidence) reset() { *r = 0 }

// record records a sign. A connection counts only if a publish of the call is
// in flight, or has got no reply.
func (r *ringEvidence) record(s Sign, isInFlight bool) {
	switch {
	case s == Connected:
		if isInFlight || *r&ringUnanswered != 0 {
			*r |= ringDeviceBack
		}
	case !isInFlight: // the reply is for another notification
	case s == Received:
		*r = ringAllSigns
	case s == NoReply:
		*r |= ringUnanswered
	default: // this publish cannot be why the device has connected
		*r &^= ringDeviceBack
	}
}
