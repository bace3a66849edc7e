package pushhttp

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
)

// This file reads the current state from the Engine and the Store when a page
// is opened. Some methods are optional. A *push.Engine has all of them, and a
// Node of cluster/jetstream has most.
type (
	waitingEngine interface {
		Waiting() []push.AccountStatus
	}
	disabledEngine interface {
		Disabled(ctx context.Context, limit int) ([]push.Registration, error)
		Count(ctx context.Context) (push.RegistrationCounts, error)
	}
)

const waitingUnknown = "These pages cannot show who is waiting, because the server does not provide this information."

// waiter is a device that waits for a notification.
type waiter struct {
	account string
	push.RegistrationStatus
}

// lateAfter is the time after which a notification is late.
const lateAfter = 10 * time.Second

// isLate reports whether a device has a late notification. The time for which
// the policy delays the notification (Policy.Grace, Delay and MinInterval) does
// not count.
func isLate(r *push.RegistrationStatus, now time.Time) bool {
	due := r.Since
	if r.InFlight {
		due = r.Sent
	} else if r.NextTry.After(due) {
		due = r.NextTry
	}
	return !r.Since.IsZero() && (r.Tries > 0 || now.Sub(due) >= lateAfter)
}

// nextTry returns the time of the next try. It returns zero if the notification
// is due now, or waits for the end of the user's "do not disturb".
func nextTry(r *push.RegistrationStatus, now time.Time) time.Time {
	if r.NextTry.After(now) && r.NextTry.Sub(now) < 365*24*time.Hour {
		return r.NextTry.UTC()
	}
	return time.Time{}
}

// waiters returns the devices with late notifications, the oldest first.
func (p *Handler) waiters(now time.Time) (all []waiter) {
	e, known := p.cfg.Engine.(waitingEngine)
	if !known {
		return nil
	}
	for _, st := range e.Waiting() {
		for _, r := range st.Registrations {
			if isLate(&r, now) {
				r.Since = r.Since.UTC()
				p.hideRegistration(&r.Registration)
				all = append(all, waiter{st.Account, r})
			}
		}
	}
	slices.SortFunc(all, func(a, b waiter) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.account, b.account), a.Key.Compare(b.Key))
	})
	return all
}

// countUsers returns the number of accounts of the devices.
func countUsers(ws []waiter) int {
	return countDistinct(ws, func(w waiter) string { return w.account })
}

// countDistinct returns the number of different names that the items have.
func countDistinct[T any](items []T, name func(T) string) int {
	names := make(map[string]bool, len(items))
	for _, item := range items {
		names[name(item)] = true
	}
	return len(names)
}

// givenUp contains the devices that the Engine has disabled because of their
// push services' replies, as read from the Store.
type givenUp struct {
	all     []push.Registration // the latest first, at most maxGivenUp+1
	devices int                 // the number of all devices, or zero if it is not known
	// services maps the names of push services on the pages to their addresses.
	services map[string]string
	err      error
}

const (
	maxGivenUp = 10_000
	aDay       = 24 * time.Hour
)

// givenUpReader reads the devices that were disabled. Reading a large Store
// takes long. So the result is kept for a while: twenty times the duration of
// the read, but at most 15 seconds. If the Store fails, the previous devices
// are kept.
type givenUpReader struct {
	mu   sync.Mutex
	last givenUp
	till time.Time
}

// givenUp returns the devices that were disabled. Its err wraps
// push.ErrNoLister if the Store cannot list them.
func (p *Handler) givenUp(ctx context.Context) givenUp {
	e, ok := p.cfg.Engine.(disabledEngine)
	if !ok {
		return givenUp{err: push.ErrNoLister}
	}
	r := &p.off
	r.mu.Lock()
	defer r.mu.Unlock()
	begun := time.Now()
	if begun.Before(r.till) {
		return r.last
	}
	g := givenUp{services: make(map[string]string)}
	g.all, g.err = e.Disabled(ctx, maxGivenUp+1)
	g.all = slices.Clone(g.all)
	for i, reg := range g.all {
		p.hideRegistration(&g.all[i])
		g.services[g.all[i].Service] = reg.Service
	}
	if g.err != nil && len(g.all) == 0 { // a node can know a part
		g.all, g.devices, g.services = r.last.all, r.last.devices, r.last.services
	} else if c, err := e.Count(ctx); err == nil {
		g.devices = c.Enabled + c.Untried + c.Failing + c.Disabled
	}
	if ctx.Err() != context.Canceled { // the browser did not leave the page
		r.last, r.till = g, time.Now().Add(min(20*time.Since(begun), 15*time.Second))
	}
	return g
}

// hasFailed reports whether the Store failed when it was last read.
func (r *givenUpReader) hasFailed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last.err != nil && !errors.Is(r.last.err, push.ErrNoLister)
}

// changedNow discards the stored result.
func (r *givenUpReader) changedNow() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.till = time.Time{}
}

// count returns how many devices of a push service were disabled after the
// given time. If service is empty, the devices of all push services count.
func (g *givenUp) count(service string, since time.Time) (n int) {
	for i := range g.all {
		if r := &g.all[i]; (r.Service == service || service == "") && r.Health.Disabled.After(since) {
			n++
		}
	}
	return n
}

// causes returns the errors for which devices of a push service were disabled.
func (g *givenUp) causes(service string) (causes []string) {
	for _, r := range g.all {
		if c := r.Health.Cause; r.Service == service && c != "" && !slices.Contains(causes, c) {
			causes = append(causes, c)
		}
	}
	return causes
}

// deviceName returns the name that a device gave itself, or else its resource,
// or else its node.
func deviceName(r *push.Registration) string {
	if r.Wishes != nil && r.Wishes.Name != "" {
		return cut(r.Wishes.Name)
	}
	if resource, ok := strings.CutPrefix(r.Client, "/"); ok {
		return cut(resource)
	}
	return bareName(r.Key)
}

// bareName returns a name for a device if only its key is known.
func bareName(k push.Key) string {
	if k.Node == "" {
		return "device at " + k.Service
	}
	return abbreviate(k.Node, 24)
}

// databaseView describes the state of the database.
type databaseView struct {
	// State is "answers", "slow" or "does not answer".
	State string    `json:"state"`
	Since time.Time `json:"failing_since,omitzero"`
	// Call is the method of the Store that failed most recently.
	Call string `json:"failed_call,omitempty"`
	// Takes is the average time of the latest answers, if the database is slow.
	Takes time.Duration `json:"takes_ns,omitempty"`
	// Deferred is the number of events that wait for the database. Unwritten is
	// the number of devices with changes that are not written yet.
	Deferred  int `json:"events_waiting"`
	Unwritten int `json:"unwritten"`
}

// A database counts as slow if its average time for an answer is slowDatabase
// or more. The alert for slow databases uses the same limit.
const slowDatabase = 500 * time.Millisecond

// database returns nil if the Engine does not report the state of its Store.
func (p *Handler) database(now time.Time) *databaseView {
	e, ok := p.cfg.Engine.(interface{ Store() push.StoreStatus })
	if !ok {
		return nil
	}
	st := e.Store()
	v := &databaseView{State: "answers", Deferred: st.Deferred, Unwritten: st.Unwritten}
	away := st.Away || st.Fails > 1 || p.off.hasFailed()
	if h := p.cfg.History; h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		if s := &h.sums; s.takes >= slowDatabase && !s.store.down(now) &&
			now.Sub(fromNanos(s.lastSlow)) < periodTime {
			v.State, v.Takes, v.Since, away = "slow", s.takes, fromNanos(s.slow), false
		}
	}
	if away {
		v.State, v.Call, v.Since = "does not answer", st.Failed, st.Failing
	}
	return v
}
