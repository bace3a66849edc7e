package push

import (
	"hash/fnv"
	"math/bits"
	"time"
)

// This file computes how long a failed publish waits for its next try.

// backoff returns how long to wait after try number n of a notification,
// counted from 1. The wait doubles with each try, up to RetryMax. It is then
// shortened by the function jitter.
func (p *Policy) backoff(account string, k Key, n int) time.Duration {
	wait := p.RetryMax
	n = max(n, 1)
	if n-1 < bits.LeadingZeros64(uint64(p.RetryMin)) {
		wait = min(wait, p.RetryMin<<(n-1))
	}
	return jitter(wait, account, k, n)
}

// minRetryWait returns the minimum wait before the next try if publishes have
// failed for the given time. The minimum is a quarter of that time, but at most
// one hour. It is only needed if it exceeds RetryMax. Otherwise, or if the host
// has set RetryMax, minRetryWait returns 0.
func (p *Policy) minRetryWait(failing time.Duration) time.Duration {
	if wait := min(failing/4, time.Hour); p.defaults.retryMax != 0 && wait > p.RetryMax {
		return wait
	}
	return 0
}

// jitter returns a duration between 50 and 100 percent of delay. The percentage
// differs between registrations, so that registrations that failed at the same
// time are not all tried again at the same time. The argument n is the number
// of the try. For the same arguments, the result is always the same, so that a
// replay has the same results.
//
// The duration is in whole milliseconds, like the times in recordings.
// Otherwise a retry and a reply could change their order in a replay.
func jitter(delay time.Duration, account string, k Key, n int) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(account))
	h.Write([]byte{0})
	h.Write([]byte(k.Service))
	h.Write([]byte{0})
	h.Write([]byte(k.Node))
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
