// Package unixtime has two forms of a time that are smaller than a time.Time.
//
// A server keeps millions of times in memory. So the state of an account has an
// [Instant] where a timer needs the exact time, and otherwise [Seconds]. In
// both forms, zero means that there is no time.
package unixtime

import "time"

// An Instant is a time in nanoseconds since 1970, plus one.
type Instant int64

// lastSecond is the start of the year 2250. An Instant overflows in 2262.
const lastSecond = 8_835_955_200

// ToInstant returns t as an Instant. The result is zero if t is zero. A time
// after lastSecond, such as a host's value for never, becomes lastSecond.
func ToInstant(t time.Time) Instant {
	if t.IsZero() {
		return 0
	}
	if t.Unix() >= lastSecond {
		return lastSecond*Instant(time.Second) + 1
	}
	return Instant(t.UnixNano()) + 1
}

// Time is the inverse of ToInstant.
func (i Instant) Time() time.Time {
	if i == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(i-1))
}

// Seconds is a time in seconds since 1970.
type Seconds uint32

// ToSeconds returns t in whole seconds. The result is never zero.
func ToSeconds(t time.Time) Seconds { return Seconds(max(t.Unix(), 1)) }

// Time returns s as a time.Time. For zero, that is the start of 1970.
func (s Seconds) Time() time.Time { return time.Unix(int64(s), 0) }
