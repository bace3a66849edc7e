package pace

import (
	"slices"
	"time"
)

// This file follows the changes of the settings, the process and the device's
// registration.

// ChangeSettings applies a shorter interval between publishes, and removes the
// senders and texts that the new settings leave out.
func (p *Pacer[S, C]) ChangeSettings(old, cfg *Settings, oldInterval, interval time.Duration) {
	if interval < oldInterval {
		p.throttle.shortenPause(interval)
	}
	p.waiting.cutTexts(old, cfg)
	losesStandIn := old.ShowsStandIn && !cfg.ShowsStandIn && p.flight.alerts()
	if p.flight.cutTexts(old, cfg) || losesStandIn {
		p.textCuts++
	}
}

// Restart prepares a Pacer that another process has left behind. A retry is due
// at once. Times that are too far in the future, because the clock was set
// back, are replaced by the latest possible ones. The caller must first end a
// publish in flight with the outcome Lost.
func (p *Pacer[S, C]) Restart(now time.Time, interval time.Duration) {
	for i := range p.waiting {
		if p.waiting[i].clampTimes(toInstant(now)) {
			p.sendAt = min(p.sendAt, toInstant(now))
		}
	}
	p.throttle.restart(now, interval)
}

// RecordRenewal records that the device has enabled push again, so that a
// publish in flight may have an old secret or token; see Publish.IsRenewed.
func (p *Pacer[S, C]) RecordRenewal() {
	p.renewed = len(p.flight) > 0
	p.withoutText = false // the push service may have refused the token, and not the text
}

// An Enable says how a device's request to enable push differs from its last.
type Enable uint8

// These are the values of Enable.
const (
	Repeated Enable = iota // it is the same, or the first
	Changed                // it has other options
	NewToken               // it replaces an old token, whose notification p has inherited
)

// RecordEnable ends the waits whose cause the request may have corrected. The
// comment of throttle lists them.
func (p *Pacer[S, C]) RecordEnable(e Enable) {
	if e == NewToken {
		p.throttle.recordNewToken()
		return
	}
	p.throttle.recordEnable(e == Changed)
}

// This part hands notifications over if a registration replaces another one.

// Inherit takes the waiting notification from the Pacer that the same device
// had before. The argument bound is the session that the device has now, or
// zero. The stanzas of other sessions are kept as Detach does.
func (p *Pacer[S, C]) Inherit(from *Pacer[S, C], bound S, cfg *Settings) {
	if len(from.waiting) == 0 {
		return
	}
	moved := *from // the stanzas and their waits, but not the publish in flight
	from.waiting = nil
	if moved.inFlight() {
		moved.forgetTries()
	}
	moved.flight = nil
	moved.state = Idle
	moved.renewed = false
	var none S
	for _, b := range slices.Clone(moved.waiting) {
		if b.session != none && b.session != bound {
			moved.Detach(b.session, cfg)
		}
	}
	if p.IsPending() {
		p.waiting = moved.waiting.merge(p.waiting, cfg)
		p.schedule(Timing{SendAt: moved.sendAt, Grace: moved.quiet.grace})
		return
	}
	moved.hasBadge = p.hasBadge
	*p = moved
}

// Orphan returns a Pacer that has only a copy of p's stanzas in flight, as
// their first try. It awaits the reply for a registration that is removed. If
// the stanzas are tried again, the successor inherits them.
//
// The copy shares memory with p, so p must only be emptied with WithdrawAll or
// Clear afterwards.
func (p *Pacer[S, C]) Orphan() Pacer[S, C] { return orphanOf(slices.Clone(p.flight)) }

func orphanOf[S comparable, C Content[C]](flight batchList[S, C]) Pacer[S, C] {
	p := Pacer[S, C]{state: InFlight, flight: flight}
	p.throttle.assumeClass(flight.class())
	p.throttle.restartTries()
	return p
}

// AwaitEarlierPublish lets a new Pacer wait for a publish that a removed one
// has sent to the same device. Only a call can overtake that publish.
func (p *Pacer[S, C]) AwaitEarlierPublish() {
	p.state = InFlight
	p.throttle.assumeClass(Urgent)
}

// EndEarlierPublish ends the wait of AwaitEarlierPublish.
func (p *Pacer[S, C]) EndEarlierPublish() {
	if p.inFlight() {
		p.state = Idle
	}
}
