package crowd

import (
	"flag"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

var (
	sizes = flag.String("crowd.phones", "2000", "the sizes of the crowds, separated by commas")
	trips = flag.String("crowd.trips", "200ms", "the round trips, separated by commas")
	loads = flag.String("crowd.streams", "",
		"the messages a second and the round trip of each stream, separated by commas")
	// StreamSeconds is how long a Stream lasts.
	StreamSeconds = flag.Int("crowd.seconds", 21, "the length of each stream, a multiple of 3")
)

// A Setup returns a server whose push service has the given round trip, and
// lets the phones ring.
type Setup func(t *testing.T, p *Phones, trip time.Duration) *pushhost.Host

// Measure logs when the last phone of a crowd rings, for each size and round
// trip of the flags. One other phone has rung shortly before, so a connection
// is open. It fails unless the time is within limit, which gets the size.
//
// Measure is for tests, because a benchmark cannot use virtual time.
func Measure(t *testing.T, setup Setup, enable func(int) string, limit func(int) time.Duration) {
	testenv.Long(t)
	testenv.Slow(t)
	for _, c := range Crowds(t) {
		n := c.Phones
		var got Tally
		synctest.Test(t, func(t *testing.T) {
			p := new(Phones)
			p.Start(t, setup(t, p, c.Trip), n+1, enable)
			p.Write(n, "chat", "romeo@example.net/a", "<body>Hi</body>")
			time.Sleep(5 * time.Second)
			began := p.Announce(n)
			time.Sleep(2 * limit(n))
			got = p.Tally(n, began)
		})
		t.Logf("%+v: the last rings after %v", c, got.Last.Round(10*time.Millisecond))
		assert.Equal(t, Tally{Last: min(got.Last, limit(n))}, got, "%+v", c)
	}
}

// A Crowd is one message to many phones.
type Crowd struct {
	Phones int
	Trip   time.Duration
}

// Crowds returns a Crowd for each size and round trip of the flags.
func Crowds(t *testing.T) (list []Crowd) {
	for size := range strings.SplitSeq(*sizes, ",") {
		n, err := strconv.Atoi(size)
		require.NoError(t, err)
		for text := range strings.SplitSeq(*trips, ",") {
			trip, err := time.ParseDuration(text)
			require.NoError(t, err)
			list = append(list, Crowd{n, trip})
		}
	}
	return list
}

// A Stream is a steady load.
type Stream struct {
	PerSecond int
	Trip      time.Duration
}

// MaxWait is how long the messages of a Stream's last second may wait for their
// slots.
const MaxWait = 500 * time.Millisecond

// These streams are for the gate, and take little processor time.
var (
	// Wide needs more slots than a crowd gets.
	Wide = Stream{1400, 400 * time.Millisecond}
	// Narrow needs more than the first 64 slots.
	Narrow = Stream{180, 400 * time.Millisecond}
)

// Streams returns the streams of the flag, or else usual.
func Streams(t *testing.T, usual Stream) (list []Stream) {
	if *loads == "" {
		return []Stream{usual}
	}
	for text := range strings.SplitSeq(*loads, ",") {
		rate, trip, _ := strings.Cut(text, "/")
		var s Stream
		var err error
		s.PerSecond, err = strconv.Atoi(rate)
		require.NoError(t, err)
		s.Trip, err = time.ParseDuration(trip)
		require.NoError(t, err)
		list = append(list, s)
	}
	return list
}

// MeasureStreams is like Measure, but logs how long the messages of each Stream
// wait for their slots. It passes usual to Streams.
func MeasureStreams(t *testing.T, setup Setup, enable func(int) string, usual Stream) {
	testenv.Long(t)
	testenv.Slow(t)
	for _, s := range Streams(t, usual) {
		synctest.Test(t, func(t *testing.T) {
			n := s.PerSecond * *StreamSeconds
			p := new(Phones)
			p.Start(t, setup(t, p, s.Trip), n, enable)
			sent := p.Stream(0, n, s.PerSecond)
			time.Sleep(time.Minute)
			waits := make([]time.Duration, n)
			for phone, at := range sent {
				waits[phone] = p.Wait(phone, at) - s.Trip/2
			}
			last := slices.Max(waits[n-s.PerSecond:])
			t.Logf("%+v: the longest wait is %v, and %v in the last second",
				s, slices.Max(waits), last)
			assert.LessOrEqual(t, last, MaxWait)
			got := p.Tally(n, sent[0])
			assert.Zero(t, got.Silent+got.Twice)
		})
	}
}

// Limit is the time for n phones at a round trip of up to 200 ms.
func Limit(n int) time.Duration {
	if n <= 2000 {
		return 1500 * time.Millisecond
	}
	if n <= 50_000 {
		return min(time.Second+time.Duration(n)*time.Second/2500, 15*time.Second)
	}
	return time.Duration(n) * 15 * time.Second / 50_000
}

// LimitPush2 is like Limit, for Push 2.0.
func LimitPush2(n int) time.Duration {
	return time.Second + time.Duration(n)*time.Second/32
}
