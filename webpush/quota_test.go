package webpush_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/webpush"
)

// ntfy is a push service that refuses the endpoints below /full/ until its time
// of reset.
type ntfy struct {
	reset    time.Time
	refusals int
}

func (s *ntfy) RoundTrip(r *http.Request) (*http.Response, error) {
	if strings.HasPrefix(r.URL.Path, "/full/") && time.Now().Before(s.reset) {
		s.refusals++
		body := io.NopCloser(strings.NewReader(`{"code":42908,"http":429}`))
		return &http.Response{StatusCode: http.StatusTooManyRequests, Body: body}, nil
	}
	return &http.Response{StatusCode: http.StatusCreated, Body: http.NoBody}, nil
}

// Phones have used up their quota, and get a message every two minutes.
func TestDailyQuota(t *testing.T) {
	cfg := newVendor(t).config(t)
	for name, c := range map[string]struct {
		phones      int
		reset, late time.Duration // late is the longest wait after the reset
		perHour     int           // the most refusals after each phone's first
	}{
		"until midnight": {phones: 30, reset: 4 * time.Hour, perHour: 12},
		"until the phone has another address": {
			phones: 1, reset: 150 * time.Minute, late: time.Hour, perHour: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(20 * time.Hour) // virtual time begins at midnight
				service := &ntfy{reset: time.Now().Add(c.reset)}
				p, err := webpush.New(cfg)
				require.NoError(t, err)
				p.SetTransport(service)
				publish := func(path string) error {
					return p.Publish(t.Context(), alertFor(t, p, path))
				}
				for time.Since(service.reset) < c.late {
					for i := range c.phones {
						_ = publish(fmt.Sprint("/full/", i))
					}
					require.NoError(t, publish("/other"))
					time.Sleep(2 * time.Minute)
				}
				assert.LessOrEqual(t, service.refusals, c.phones+c.perHour*int(c.reset.Hours()))
				for i := range c.phones {
					assert.NoError(t, publish(fmt.Sprint("/full/", i)))
				}
			})
		})
	}
}
