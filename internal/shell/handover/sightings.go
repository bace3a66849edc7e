package handover

import (
	"slices"
	"sync"
	"sync/atomic"
)

// This file remembers which chats users read while another process runs. That
// process may have an alert for such a chat, which the takeover then cancels.

// RecordsSightings reports whether a takeover can follow, so that the owner must
// call RecordSighting.
func (h *Handover[A]) RecordsSightings() bool { return h.sightings.isRecording.Load() }

// RecordSighting remembers a sighting of an account until the handover is over.
func (h *Handover[A]) RecordSighting(account string, sighting A) {
	h.sightings.add(account, sighting)
}

// Sightings returns the sightings of an account, oldest first.
func (h *Handover[A]) Sightings(account string) []A {
	l := &h.sightings
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Concat(l.older[account], l.newer[account])
}

// maxSightings is the number of sightings that a sightingLog keeps at least.
const maxSightings = 8192

// A sightingLog contains the latest sightings of all accounts. It is safe for
// simultaneous use.
type sightingLog[A any] struct {
	isRecording atomic.Bool

	mu           sync.Mutex     // guards the fields below
	newer, older map[string][]A // by account
	newerCount   int            // the sightings in newer
}

// setRecording starts or ends the recording. The end forgets all sightings.
func (l *sightingLog[A]) setRecording(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isRecording.Store(on)
	if !on {
		l.newer = nil
		l.older = nil
		l.newerCount = 0
	}
}

// add adds a sighting. It can forget the older half of the others.
func (l *sightingLog[A]) add(account string, sighting A) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.newer == nil || l.newerCount == maxSightings {
		l.older = l.newer
		l.newer = make(map[string][]A)
		l.newerCount = 0
	}
	l.newer[account] = append(l.newer[account], sighting)
	l.newerCount++
}
