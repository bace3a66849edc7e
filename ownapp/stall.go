package ownapp

import (
	"sync"
	"time"

	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// This file spares a stalled database the reads of a takenCheck. Each read
// that times out can cost a new login, because pgx closes the connection of a
// canceled query (package pgconn, "Context Support").

const (
	// stallTimeouts is the number of timeouts in a row that show a stall. Fewer
	// can come from dead connections to a healthy database. If a pool has more
	// of those, most checks are skipped until the probes have used them up.
	stallTimeouts = 12
	// stallMemory is how long a stall is assumed to last after a timeout.
	stallMemory = 20 * time.Second
)

// A stallGuard admits one read per takenReadTimeout while the Store is stalled.
// That read is the probe.
type stallGuard struct {
	// mu guards the fields below.
	mu       sync.Mutex
	timeouts int           // since the Store has last answered
	ended    chan struct{} // closed when the stall ends; nil without a stall
	failedAt time.Time     // when the latest read timed out
	probedAt time.Time     // when the latest probe began
}

// admit reports whether a read may begin. If a probe has just begun, admit
// waits for it, so that the first burst after a stall is checked.
func (g *stallGuard) admit() bool {
	ended, patience := g.enter()
	if ended == nil {
		return true
	}
	if patience <= 0 {
		return false
	}
	select {
	case <-ended:
		return true
	case <-time.After(patience):
		return false
	}
}

// enter returns nil if a read may begin at once. Otherwise it returns the end
// of the stall, and the time until the probe is overdue.
func (g *stallGuard) enter() (ended <-chan struct{}, patience time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.failedAt) >= stallMemory {
		g.reset()
	}
	if g.ended == nil {
		return nil, 0
	}
	age := time.Since(g.probedAt)
	if age >= takenReadTimeout {
		g.probedAt = time.Now()
		return nil, 0
	}
	return g.ended, hostcall.Grace - age
}

// record records the end of a read.
func (g *stallGuard) record(timedOut bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !timedOut {
		g.reset()
		return
	}
	g.failedAt = time.Now()
	g.timeouts++
	if g.timeouts == stallTimeouts {
		g.ended = make(chan struct{})
	}
}

// reset forgets the timeouts, and ends a stall. g.mu must be held.
func (g *stallGuard) reset() {
	g.timeouts = 0
	if g.ended != nil {
		close(g.ended)
		g.ended = nil
	}
}
