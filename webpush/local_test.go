package webpush

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestRetryAfterFollowsNoClock checks that a pause does not depend on later
// changes of the system clock, in which the server could be silent for days.
func TestRetryAfterFollowsNoClock(t *testing.T) {
	now := time.Now()
	for value, want := range map[string]time.Duration{
		"60": time.Minute,
		now.Add(time.Minute).UTC().Format(http.TimeFormat):    time.Minute,
		now.Add(24 * time.Hour).UTC().Format(http.TimeFormat): time.Hour,
		"86400": time.Hour,
	} {
		until := retryAfter(&http.Response{Header: http.Header{"Retry-After": {value}}}, now)
		assert.InDelta(t, want, until.Sub(now), float64(time.Second), value)
		assert.NotEqual(t, until.Round(0), until, "%s: there is no monotonic clock reading", value)
	}
	for _, value := range []string{
		"", "soon", "-1", now.Add(-time.Hour).UTC().Format(http.TimeFormat),
	} {
		assert.False(t,
			retryAfter(&http.Response{Header: http.Header{"Retry-After": {value}}}, now).After(now),
			value)
	}
}

// TestLocalNames checks which names may be passed to a proxy if this machine
// cannot resolve them. The proxy may know further names and forms of addresses.
func TestLocalNames(t *testing.T) {
	p := &Publisher{host: newHostFuncs()}
	p.cfg.Resolve = func(context.Context, string) ([]netip.Addr, error) {
		return nil, errors.New("no such host")
	}
	for host, local := range map[string]bool{
		"push.example.net": false, "push.example.net.": false, "1.push.example": false,
		"push.xn--p1ai": false, "93.184.215.14": false,
		"intranet": true, "intranet.": true, "a.localhost": true, "printer.local": true,
		"push.internal.": true,
		"127.1":          true, "127.0.0.1.": true, "10.0x8": true, "0x7f000001": true,
		"2130706433": true,
		"0177.0.0.1": true, ".": true,
	} {
		err := p.checkTarget(t.Context(), host+":443")
		assert.Equal(t, local, errors.Is(err, errPrivate), "%s: %v", host, err)
	}
}
