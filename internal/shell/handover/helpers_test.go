package handover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/shell/hostcall"
)

var errDown = errors.New("the database is down")

// A rig is the owner of a Handover, its Lease and its Keeper. It records their
// calls. The Lease holds shelf 0 alone, until a test says otherwise.
type rig struct {
	*testing.T
	h *Handover[int]

	mu       sync.Mutex // guards the fields below
	status   Status
	accounts map[int][]string         // by shelf
	fails    map[string]bool          // by the call, such as "renew" or "keep 1"
	takes    map[string]time.Duration // how long such a call takes
	ignores  map[string]bool          // such a call does not use ShelfOf
	calls    []string                 // other than renewals
	renewals []time.Time
}

// play runs a story in virtual time.
func play(t *testing.T, story func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{
			T: t, status: Status{Shelves: []int{0}, Expires: true, Seed: "seed"},
			accounts: map[int][]string{}, fails: map[string]bool{},
			takes: map[string]time.Duration{}, ignores: map[string]bool{},
		}
		r.h = New[int](r.config())
		story(r)
		r.h.End()(t.Context())
		synctest.Sleep(time.Hour) // for slow calls
	})
}

func (r *rig) config() Config {
	return Config{Owner: r, Lease: r, LeaseCalls: hostcall.New("Lease", nil), Context: r.Context()}
}

// change calls f with r.mu held.
func (r *rig) change(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// grant sets the result of the next renewals.
func (r *rig) grant(isShared bool, shelves ...int) {
	r.change(func() {
		r.status.Shared = isShared
		r.status.Shelves = shelves
	})
}

func (r *rig) fail(call string, on bool) { r.change(func() { r.fails[call] = on }) }

func (r *rig) slow(call string, d time.Duration) { r.change(func() { r.takes[call] = d }) }

// begin does what an Engine does at its start, and returns the calls.
func (r *rig) begin() []string {
	r.Helper()
	require.NoError(r, r.h.Begin(time.Minute))
	require.NoError(r, r.h.ReadShelves(r.Context(), r.read))
	return r.took()
}

// took returns the calls since its last call.
func (r *rig) took() (calls []string) {
	r.change(func() { calls, r.calls = r.calls, nil })
	return calls
}

// pauses returns the times between the renewals since its last call.
func (r *rig) pauses() (pauses []time.Duration) {
	r.change(func() {
		for i := 1; i < len(r.renewals); i++ {
			pauses = append(pauses, r.renewals[i].Sub(r.renewals[i-1]))
		}
		r.renewals = r.renewals[len(r.renewals)-1:]
	})
	return pauses
}

// call records a call, and lets it take its time or fail.
func (r *rig) call(format string, args ...any) (err error) {
	name := fmt.Sprintf(format, args...)
	var takes time.Duration
	r.change(func() {
		if name == "renew" {
			r.renewals = append(r.renewals, time.Now())
		} else {
			r.calls = append(r.calls, name)
		}
		takes = r.takes[name]
		if r.fails[name] {
			err = errDown
		}
	})
	if takes > 0 {
		time.Sleep(takes)
	}
	return err
}

// shelfOf is ShelfOf for a call of "read" or "keep".
func (r *rig) shelfOf(ctx context.Context, call string) int {
	r.change(func() {
		if r.ignores[call] {
			ctx = context.Background()
		}
	})
	return ShelfOf(ctx)
}

// read restores the accounts of a shelf.
func (r *rig) read(ctx context.Context, s *Shelf) error {
	shelf := r.shelfOf(ctx, "read")
	if err := r.call("read %d", shelf); err != nil {
		return err
	}
	var accounts []string
	r.change(func() { accounts = r.accounts[shelf] })
	for _, account := range accounts {
		if !s.Admit(account) {
			continue
		}
		r.h.NoteRestored(s, account)
		if err := r.call("restore %s", account); err != nil {
			return err
		}
	}
	return nil
}

// write stores a state of an account.
func (r *rig) write(account string) error {
	return r.h.Keep(r.Context(), r, r.h.PlaceOf(account), account, []byte("state"))
}

func (r *rig) TakeOver()                 { _ = r.h.ReadShelves(context.Background(), r.read) }
func (r *rig) Release(account string)    { _ = r.call("release %s", account) }
func (r *rig) Warn(string, error)        { _ = r.call("warn") }
func (r *rig) End(context.Context) error { return r.call("end") }

func (r *rig) Renew(context.Context) (status Status, err error) {
	r.change(func() { status = r.status })
	if err := r.call("renew"); err != nil {
		return Status{}, err
	}
	return status, nil
}

func (r *rig) Vacate(_ context.Context, shelf int) error {
	if err := r.call("vacate %d", shelf); err != nil {
		return err
	}
	r.change(func() {
		isVacated := func(n int) bool { return n == shelf }
		r.status.Shelves = slices.DeleteFunc(slices.Clone(r.status.Shelves), isVacated)
	})
	return nil
}

func (r *rig) Keep(ctx context.Context, _ string, state []byte) error {
	if state == nil {
		return r.call("delete %d", r.shelfOf(ctx, "keep"))
	}
	return r.call("keep %d", r.shelfOf(ctx, "keep"))
}
