package push

import (
	"cmp"
	"math"
	"slices"
)

// This file contains the sections of a snapshot that describe sessions.

// The flags of a session contain one of these values. It says which
// registration the session claims (session.claim).
const (
	claimsNothing = iota // none
	claimsBound          // the registration that the session is bound to
	claimsKnown          // another registration of the account
	claimsUnknown        // a registration that the account has not read yet
)

func codeSessions(c *codec, a *Account) {
	for i := 0; hasElement(c, &a.sessions, i); i++ {
		if c.reading {
			a.sessions[i] = new(session)
		}
		codeSession(c, a, a.sessions[i])
	}
}

func codeSession(c *codec, a *Account, s *session) {
	device := cmp.Or(s.clientID(), s.deviceResource())
	c.string(&s.id, &device)
	claim, index := claimOf(a, s)
	hibernated := s.hibernated()
	extended := s.extended()
	undecided := s.state == sessionUndecided
	claim = c.bits(claim, nil, nil, &hibernated, &extended, &undecided, &s.noClientID,
		&s.onLoad.bind)
	if c.reading {
		s.state = sessionStateOf(hibernated, extended, undecided)
		s.device = device
		if s.noClientID && device != "" {
			s.device = "/" + device
		}
	}
	codeClaim(c, a, s, claim, index)
	c.uint32(&s.claimSeq)
	c.instant(&s.wakeAt)
}

// codeClaim codes the registration that s claims. The argument claim is the
// kind of the claim. If c writes, index is the result of claimOf.
func codeClaim(c *codec, a *Account, s *session, claim byte, index int) {
	switch claim {
	case claimsNothing:
	case claimsBound, claimsKnown:
		codeNumber(c, &index, math.MaxInt32)
		if !c.reading {
			return
		}
		if index >= len(a.regs) {
			c.fail("session of an unknown registration")
			return
		}
		s.claim = &a.regs[index].Key
		if claim == claimsBound {
			s.bound = a.regs[index]
		}
	case claimsUnknown:
		if c.reading {
			s.claim = new(Key)
		}
		c.key(s.claim)
	default:
		c.fail("unknown session flags")
	}
}

// sessionStateOf returns the state that the flags of a session stand for.
func sessionStateOf(hibernated, extended, undecided bool) sessionState {
	switch {
	case !hibernated:
		return sessionConnected
	case extended:
		return sessionExtended
	case undecided:
		return sessionUndecided
	}
	return sessionHibernated
}

// claimOf returns which kind of registration s claims. If the account has this
// registration, claimOf also returns its index.
func claimOf(a *Account, s *session) (claim byte, index int) {
	if s.claim == nil {
		return claimsNothing, 0
	}
	index = slices.IndexFunc(a.regs, func(r *registration) bool { return r.Key == *s.claim })
	switch {
	case s.bound != nil:
		return claimsBound, index
	case index >= 0:
		return claimsKnown, index
	}
	return claimsUnknown, 0
}

// codeActivity codes the resource of each session, whether the user is away in
// it, and when the user was last active in it. For each registration, it codes
// when the device was last woken silently, and whether the device shows an
// unread count that must be updated.
func codeActivity(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(2*i, s.resource != 0 || s.lastActive != 0 || s.away) {
			c.uint32(&s.resource, &s.lastActive)
			c.flags(&s.away)
		}
	}
	for i, r := range a.regs {
		p := &r.pace
		waiting := countUpdate(p.waiting) != nil
		flight := countUpdate(p.flight) != nil
		badge := p.hasBadge
		badgeIsStale := badge && r.unread <= 0
		if !c.entry(2*i+1, p.lastWake != 0 || waiting || flight || badgeIsStale) {
			continue
		}
		c.uint32(&p.lastWake)
		c.flags(&waiting, &flight, &badge)
		if c.reading {
			p.hasBadge = p.hasBadge || badge
			setUpdatesCount(p.waiting, waiting)
			setUpdatesCount(p.flight, flight)
		}
	}
}

// setUpdatesCount sets the field updatesCount of the batch without a session.
func setUpdatesCount(batches []batch, updates bool) {
	if b := findBatch(batches, nil); b != nil {
		b.updatesCount = updates
	}
}

// codeResumableUntil codes the field resumableUntil of each session.
func codeResumableUntil(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(i, s.resumableUntil != 0) {
			c.instant(&s.resumableUntil)
		}
	}
}

// codeNormalTimeouts codes the field normalTimeout of the sessions that the
// host keeps for longer than normal. Older versions do not read this section.
// They treat such a session as closed only after the longer time.
func codeNormalTimeouts(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(i, s.normalTimeout != 0) {
			codeSigned(c, &s.normalTimeout)
		}
	}
}

// codeInRoom codes the field inRoom of each session.
func codeInRoom(c *codec, a *Account) {
	for i, s := range a.sessions {
		if c.entry(i, s.inRoom) && c.reading {
			s.inRoom = true
		}
	}
}
