package push

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/recent"
	"github.com/xmpp-push/push/internal/seen"
)

// This file makes a device ring once for a call, and stops it again.

// ringState says whether one device rings for one call, and so how it learns of
// the call's end. Reading the chat and the unread count do not change it.
//
//	ringOff
//	   | the call notifies the device
//	   v
//	ringWaiting ---------------------------+
//	   | a publish may have reached it     | it acknowledges the call
//	   v                                   v
//	ringOn --------------------------> ringConnected
//	          it logs in or resumes
//
// A publish that ends with an error has reached nobody, so its retry waits in
// ringWaiting again. A device that has only acknowledged the call enters ringOn
// when the call stops waiting. rememberEnd leads from each state to ringOff.
//
// Limit: A session gets no messages before its presence. So if the caller hangs
// up during the login, the app must find the end in the archive.
type ringState uint8

// If several stanzas have announced a call, the highest state counts.
const (
	ringOff       ringState = iota
	ringWaiting             // it has not begun to ring, and needs no end
	ringConnected           // it gets the end in its session, while that is connected
	ringOn                  // it needs a push, because its connection may be dead
)

// ringState returns the state of r's device for a call.
func (r *registration) ringState(call recent.Call) ringState {
	c := r.notified.Find(call.ID())
	if c == nil || r.notified.Has(call.EndID()) {
		return ringOff
	}
	isUnsent := r.pace.isWaiting(c.Hash) && !r.pace.ring.unanswered
	switch {
	case isUnsent && !r.knowsCall(c.Hash):
		return ringWaiting
	case isUnsent, c.Has(seen.Reconnected):
		return ringConnected
	}
	return ringOn
}

// ringStateAtEnd returns the state of r's device for the call that st ends.
func (a *Account) ringStateAtEnd(st *Stanza, r *registration, now time.Time) ringState {
	state := ringOff
	for call := range a.endedCalls(st) {
		// A conversation usually ends long after the ringing.
		endsConversation := call.IsTaken() && st.call().Action == CallFinish
		if !endsConversation || r.mayStillRing(call, now, a.policy) {
			state = max(state, r.ringState(call))
		}
	}
	return state
}

// mayStillRing reports whether a call has notified r within Policy.ExpireUrgent.
func (r *registration) mayStillRing(call recent.Call, now time.Time, p *Policy) bool {
	c := r.notified.Find(call.ID())
	return c != nil && age(c, now) < p.ExpireUrgent
}

// mayRing reports whether any device can be ringing now.
func (a *Account) mayRing(now time.Time) bool {
	for call := range a.recent.RingingCalls {
		for _, r := range a.regs {
			if r.mayStillRing(call, now, a.policy) {
				return true
			}
		}
	}
	return false
}

// endCall is called for a stanza that ends a call. It reports whether r's
// device rings, and whether it receives the end in its session. The argument
// fromBoundSession is set if the event belongs to that session.
func (a *Account) endCall(st *Stanza, r *registration, fromBoundSession bool, now time.Time,
	e *Effects) (ringing, receivesEnd bool) {
	state := a.ringStateAtEnd(st, r, now)
	if state == ringOff {
		return false, false
	}
	byUser := addr.Bare(st.From) == a.jid()
	for call := range a.endedCalls(st) {
		a.endPendingCall(r, call.ID(), byUser, now, e)
	}
	sender := a.sessionOf(addr.Resource(st.From))
	answeredHere := byUser && sender != nil && sender.bound == r
	ringing = state != ringWaiting && !answeredHere
	// The connection may be lost before the device receives the end of the
	// call. The host then raises another event, which must notify the device.
	if ringing && state == ringConnected && a.isConnected(r) && !fromBoundSession {
		return true, true
	}
	if ringing && awaitsProceed(r.Wishes, st) {
		return true, false
	}
	for call := range a.endedCalls(st) {
		r.rememberEnd(call, now, a.policy)
	}
	return ringing, false
}

// endPendingCall ensures that r's device does not begin to ring for a call. The
// argument hash identifies the stanza that announced the call. If the user has
// ended the call or the device knows it, its notification is dropped. Otherwise
// the notification announces a missed call.
func (a *Account) endPendingCall(
	r *registration, hash uint64, byUser bool, now time.Time, e *Effects,
) {
	isCall := func(n pendingStanza) bool { return n.idHash() == hash }
	if !byUser && !r.knowsCall(hash) {
		r.pace.callsMissed(now, a.policy, isCall)
		return
	}
	r.drop(r.pace.stanzasWithdrawn(anyBatch, isCall, ReasonCallEnded), ReasonCallEnded, "", e)
	r.uncount(hash) // the user knows of the call
}

// alertHidesEnd reports whether the end of a call must be sent without the
// waiting alerts, because Tigase's payload describes only one stanza. Retries
// include them, so an end that keeps failing holds no message back.
func (r *registration) alertHidesEnd() bool {
	showsOne := r.Wishes != nil && r.Wishes.Encryption != nil
	isNewEnd := r.pace.pressing() && hasCallEnd(r.pace.waiting)
	return showsOne && isNewEnd && r.pace.waitingClass() == ClassImportant
}

// This part decides how long a call is published.
//
// Even an open app may ring only for a VoIP push. So a call that notifies all
// devices (rule R9) is published although the session has acknowledged it,
// until it has probably rung, ends or expires.

// ringsOnlyByPush reports whether r's device ignores calls in its session.
//
// Siskin and Snikket for iOS ask for calls with tigase:push:jingle:0. They then
// ignore the proposal of a call (XEP-0353) in their session (siskin-im d77818f,
// JingleManager.messageInitiation). They also decline a call if it is published
// again while it rings (CallManager.reportIncomingCall).
func (r *registration) ringsOnlyByPush() bool { return r.Wishes != nil && r.Wishes.Jingle }

// knowsCall reports whether r's device has acknowledged a call, and so needs no
// alert if the call is missed.
func (r *registration) knowsCall(hash uint64) bool {
	c := r.notified.Find(hash)
	return c != nil && c.Has(seen.NoRepeat) && !r.ringsOnlyByPush()
}

// needsPush reports whether st, which has the class c for r's device, proposes
// a call that the device ignores in its session. Such a stanza is added to the
// batch that belongs to no session, so that it stays when the session is
// resumed or replaced.
func (r *registration) needsPush(st *Stanza, c Class) bool {
	if c != ClassUrgent || !r.ringsOnlyByPush() || st.Kind != KindMessage {
		return false
	}
	call := st.call()
	return call == nil || !call.Invite
}

// mustRing reports whether n is a call that must be published even if r's
// device has received it in a session.
func (r *registration) mustRing(n pendingStanza) bool {
	if !n.isCall() || r.pace.ring.isEnough() {
		return false
	}
	hasCall := func(b batch) bool { return b.session == nil && b.contains(n.idHash()) }
	return slices.ContainsFunc(r.pace.waiting, hasCall) ||
		slices.ContainsFunc(r.pace.flight, hasCall)
}

// noteCallDevice is called when r's device has logged in or resumed.
func (a *Account) noteCallDevice(r *registration, e *Effects) {
	hadCall := false // if so, the device has not connected to fetch it
	for call := range a.recent.RingingCalls {
		if c := r.notified.Find(call.ID()); c != nil {
			c.Flags |= seen.Reconnected
			hadCall = r.knowsCall(c.Hash) // the newest call counts
		}
	}
	if !hadCall {
		r.pace.calleeConnected()
		r.dropRungCalls(e)
	}
}

// dropRungCalls ensures that calls are not published again if they have
// probably rung. Most apps must also have acknowledged them.
//
// Limit: It looks the same if a push is lost without an error, and the app
// connects by itself. An app that rings only for a VoIP push then stays silent.
// A retry would ring each woken app twice if only the reply was lost.
func (r *registration) dropRungCalls(e *Effects) {
	if !r.pace.ring.isEnough() {
		return
	}
	hasRung := func(n pendingStanza) bool {
		return n.isCall() && (r.ringsOnlyByPush() || r.knowsCall(n.idHash()))
	}
	rung := r.pace.stanzasWithdrawn(anyBatch, hasRung, ReasonProbablyRang)
	r.drop(rung, ReasonProbablyRang, "", e)
}

// dropKnownCalls drops the calls that have expired, if r's device knows them.
func (r *registration) dropKnownCalls(now time.Time, p *Policy, e *Effects) {
	hasExpired := func(b *batch) bool { return b.hasExpired(ClassUrgent, toInstant(now), p) }
	isKnown := func(n pendingStanza) bool { return n.isCall() && r.knowsCall(n.idHash()) }
	known := r.pace.stanzasWithdrawn(hasExpired, isKnown, ReasonAcknowledged)
	r.drop(known, ReasonAcknowledged, "", e)
}
