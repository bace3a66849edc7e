package push

import "slices"

// This file contains the exceptions for apps that ring only through the push.
//
// Siskin and Snikket for iOS ask for calls with tigase:push:jingle:0. They then
// ignore the proposal of a call (XEP-0353) in their session (siskin-im d77818f,
// JingleManager.messageInitiation). So the call is published even if the
// session receives it. They also decline a call if it is published again while
// it rings (CallManager.reportIncomingCall). So a call that has probably rung
// is not repeated.

// ringsOnlyByPush reports whether r's device ignores calls in its session.
func (r *registration) ringsOnlyByPush() bool { return r.Wishes != nil && r.Wishes.Jingle }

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
	if !n.isCall() || !r.ringsOnlyByPush() {
		return false
	}
	hasCall := func(b batch) bool { return b.session == nil && b.contains(n.idHash()) }
	return slices.ContainsFunc(r.pace.waiting, hasCall) ||
		slices.ContainsFunc(r.pace.flight, hasCall)
}

// ringEvidence contains the signs that the device rings for the pending call.
// One of them alone is not enough, because a phone that rings once too often is
// better than a silent one.
type ringEvidence struct {
	// unanswered is set if a publish of the call was sent, and got no reply.
	unanswered bool
	// deviceBack is set if the device has connected since a publish of the call
	// was sent. The apps do so when they ring.
	deviceBack bool
}

// noteCallReply is called with the reply to the publish in flight. If the
// publish announces a call that has probably rung, the call is not repeated.
func (r *registration) noteCallReply(reply Reply, e *Effects) {
	p := &r.pace
	if !r.ringsOnlyByPush() || p.pressing() || highestClass(p.flight) != ClassUrgent {
		return
	}
	switch {
	case reply.Failure == ErrNoWayBack: // the push service has received the call
		r.dropRungCalls(e)
	case reply.Missing && reply.Failure == 0:
		p.ring.unanswered = true
		if p.ring.deviceBack {
			r.dropRungCalls(e)
		}
	default: // this publish cannot be why the device has connected
		p.ring.deviceBack = false
	}
}

// noteCallDevice is called when r's device has connected. If it has probably
// done so because of a call, the call is not repeated.
func (r *registration) noteCallDevice(e *Effects) {
	p := &r.pace
	if !r.ringsOnlyByPush() || p.pressing() {
		return
	}
	if p.ring.unanswered {
		r.dropRungCalls(e)
	} else if highestClass(p.flight) == ClassUrgent {
		p.ring.deviceBack = true
	}
}

// dropRungCalls ensures that the pending calls are not published again.
func (r *registration) dropRungCalls(e *Effects) {
	calls := r.pace.withdraw(anyBatch, pendingStanza.isCall, ReasonProbablyRang)
	r.drop(calls, ReasonProbablyRang, "", e)
}

// codeRingEvidence codes the field ring of each pacer in a snapshot. Without
// this section, a call can be repeated.
func codeRingEvidence(c *codec, a *Account) {
	for i, r := range a.regs {
		if ring := &r.pace.ring; c.entry(i, *ring != ringEvidence{}) {
			c.flags(&ring.unanswered, &ring.deviceBack)
		}
	}
}
