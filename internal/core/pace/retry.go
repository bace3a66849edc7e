package pace

import (
	"hash/fnv"
	"math/bits"
	"time"

	"github.com/xmpp-push/push/internal/base/token"
)

// This file computes how long a failed publish waits for its next try.

// planAfter returns the wait that follows the reply to the publish in flight.
func (p *Pacer[S, C]) planAfter(now time.Time, r Reply, d *Device, cfg *Settings) retryPlan {
	switch r.Outcome {
	case Transient:
		wait := p.retryWait(now, r.Outcome, d, cfg)
		return retryPlan{kind: waitRetry, wait: wait, minWait: p.keptWait(r, wait)}
	case Blamed, Rejected:
		return retryPlan{kind: waitBlock, wait: p.retryWait(now, r.Outcome, d, cfg)}
	case ServiceBlock:
		wait := p.throttle.serviceBlock(now, d)
		return retryPlan{kind: waitServiceBlock, wait: wait, minWait: p.keptWait(r, wait)}
	default:
		return retryPlan{}
	}
}

// retryWait returns the wait after a failed publish. It grows with the number
// of tries, and with the length of the outage.
func (p *Pacer[S, C]) retryWait(now time.Time, o Outcome, d *Device, cfg *Settings) time.Duration {
	if p.state == overtaken {
		return 0 // a more urgent notification waits for the end of this publish
	}
	t := &p.throttle
	wait := cfg.backoff(d, int(t.tries))
	if o == Transient && p.flight.class() == Urgent {
		return wait // a call cannot wait longer
	}
	least := cfg.minRetryWait(now.Sub(t.seriesStart(now).Time()))
	return max(wait, jitter(least, d, int(t.tries)))
}

// backoff returns how long to wait after try number n of a notification,
// counted from 1. The wait doubles with each try, up to RetryMax. It is then
// shortened by the function jitter.
func (s *Settings) backoff(d *Device, n int) time.Duration {
	wait := s.RetryMax
	n = max(n, 1)
	if n-1 < bits.LeadingZeros64(uint64(s.RetryMin)) {
		wait = min(wait, s.RetryMin<<(n-1))
	}
	return jitter(wait, d, n)
}

// minRetryWait returns the minimum wait before the next try if publishes have
// failed for the given time. The minimum is a quarter of that time, but at most
// one hour. It is only needed if it exceeds RetryMax. Otherwise, or unless
// SlowsDown is set, minRetryWait returns 0.
func (s *Settings) minRetryWait(failing time.Duration) time.Duration {
	if wait := min(failing/4, time.Hour); s.SlowsDown && wait > s.RetryMax {
		return wait
	}
	return 0
}

// jitter returns a duration between 50 and 100 percent of delay. The percentage
// differs between devices, so that devices that failed at the same time are not
// all tried again at the same time. The argument n is the number of the try.
// For the same arguments, the result is always the same, so that the replay of
// a server's recorded events has the same results as the server.
//
// The duration is in whole milliseconds, like the times in recordings.
// Otherwise a retry and a reply could change their order in a replay.
func jitter(delay time.Duration, d *Device, n int) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(d.Account))
	h.Write([]byte{0})
	h.Write([]byte(d.Service))
	h.Write([]byte{0})
	h.Write([]byte(token.Short(d.Node))) // a recording has no whole token
	h.Write([]byte{byte(n), byte(n >> 8)})
	half := uint64(delay / 2)
	if half == 0 {
		return delay
	}
	delay = time.Duration(half + h.Sum64()%half)
	if delay < time.Millisecond {
		return delay
	}
	return delay.Truncate(time.Millisecond)
}

// This part outwaits a push service that has blocked the device.

// blockWindow is the time after an error reply in which the push service may
// block the device.
const blockWindow = time.Hour

// fpushBlock is how long fpush blocks a device; see serviceBlock.
const fpushBlock = 10 * time.Minute

// mayBeBlocked reports whether the last error reply is within blockWindow.
func (t *throttle) mayBeBlocked(now time.Time) bool {
	return now.Sub(t.lastError.Time()) < blockWindow
}

// serviceBlock returns the wait after the outcome ServiceBlock.
//
// The push service fpush blocks a device for ten minutes if the service of the
// phone's vendor has returned an unknown error. If the device is notified again
// in the second half of the block, fpush blocks it for ten minutes from then on
// (fpush-tokenblocker, extend_block in src/lib.rs, and src/config.rs). Its
// operator can change these times, so a later wait is twice as long.
//
// fpush also clears all blocks once a minute (cleanup in src/lib.rs). That is
// probably a mistake, so the waits do not rely on it.
func (t *throttle) serviceBlock(now time.Time, d *Device) time.Duration {
	block := fpushBlock
	if now.Sub(t.lastError.Time()) >= block/2 {
		block *= 2
	}
	return block + jitter(block/2, d, int(t.tries))
}

// This part shortens the wait for a recent alert.

// newAlertWait is how long a new alert waits after a failed try. It is half of
// the usual Settings.RetryMax, so a lively chat causes about as many tries as
// one message does early in an outage. It also outlasts the pause of two
// minutes for which Mozilla's push service asks (RETRY_AFTER_PERIOD in
// autoendpoint/src/error.rs of autopush-rs).
const newAlertWait = 150 * time.Second

// limitRetryWait keeps a recent alert from sharing the long wait of an old one,
// because the push service may work again. Two tries are at most twice as far
// apart as the newest alert was old at the first of them. That limit is never
// below newAlertWait, Settings.RetryMin or minWait.
//
// For example, a message arrives after six hours of errors. It is tried at
// once, or newAlertWait after the last try. Further tries follow after 2.5, 5,
// 15 and 45 minutes, until the usual wait is the shorter one.
//
// Limit: If no reply has shown a service block yet, an early try can meet that
// block and lengthen it.
func (p *Pacer[S, C]) limitRetryWait(minWait time.Duration, d *Device, cfg *Settings) {
	newest := p.waiting.latestAlert()
	if newest == 0 || !p.throttle.mayRetryEarly(d) {
		return
	}
	t := &p.throttle
	age := time.Duration(t.lastPublish - newest) // negative if it has not been tried
	limit := max(2*age, newAlertWait, cfg.RetryMin, minWait)
	if t.tries == 0 && d.UsesFpush {
		// The failed alert was read, so no retry has shown whether its error
		// has begun a service block. The extra minute is for the time of the
		// reply.
		limit = max(limit, fpushBlock+time.Minute)
	}
	limit = limit.Truncate(time.Millisecond) // see jitter
	t.shortenRetry(limit, d.Interval)
}

// mayRetryEarly reports whether a recent alert may shorten the wait.
func (t *throttle) mayRetryEarly(d *Device) bool {
	switch {
	case t.lastPublish == 0: // the publish was inherited, and its wait is short
		return false
	case t.serviceBlocks: // a try could lengthen that block
		return false
	case t.isBlocked():
		return !d.IsNearlyDisabled // a try could disable the device
	}
	return true
}

// keptWait returns the part of the given wait that limitRetryWait must leave,
// even if the stanzas in flight are recent.
func (p *Pacer[S, C]) keptWait(r Reply, wait time.Duration) time.Duration {
	switch {
	case p.waiting.latestAlert() != 0: // that alert has not been tried yet
		return 0
	case p.flight.class() == Urgent: // the waits have begun anew for the call
		return wait
	case r.MayHaveRung: // each try may ring
		return wait / 2
	}
	return 0
}
