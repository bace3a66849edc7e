package api

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/wishes"
)

// This file tests how registrations are added, replaced and evicted.

func reg(service, node string, age time.Duration) Registration {
	return Registration{
		Account: juliet, Service: service, Node: node, Client: "c",
		Enabled: newYear.Add(-age),
		Options: []Field{{Var: "secret", Type: "hidden", Values: []string{"x"}}},
	}
}

// TestEnrollWrite checks that an enable with unchanged data is not written,
// unless its time matters. That is so after a day, or if the time decides which
// registration is removed at the limit.
func TestEnrollWrite(t *testing.T) {
	old := reg("a.example", "n1", time.Hour)
	old.Health = Health{Errors: 2, Succeeded: newYear.Add(-time.Minute)}
	other := reg("b.example", "n1", 2*time.Hour)
	same := func(change func(r *Registration)) Registration {
		r := reg("a.example", "n1", 0)
		if change != nil {
			change(&r)
		}
		return r
	}
	for _, c := range []struct {
		what  string
		r     Registration
		limit int
		also  []Registration
		write bool
	}{
		{"unchanged", same(nil), 5, nil, false},
		{"unchanged, same time", same(func(r *Registration) {
			r.Enabled = old.Enabled
		}), 5, nil, false},
		{"earlier time", same(func(r *Registration) {
			r.Enabled = old.Enabled.Add(-time.Nanosecond)
		}), 5, nil, true},
		{"less than RenewAfter later", same(func(r *Registration) {
			r.Enabled = old.Enabled.Add(RenewAfter - 1)
		}), 5, nil, false},
		{"RenewAfter later", same(func(r *Registration) {
			r.Enabled = old.Enabled.Add(RenewAfter)
		}), 5, nil, true},
		{"other registration enabled before", same(nil), 5, []Registration{other}, false},
		{"other registration enabled since", same(nil), 5, []Registration{reg("b.example", "n1", time.Minute)}, true},
		{"other registration enabled since, no limit", same(nil), 0, []Registration{reg("b.example", "n1", time.Minute)}, false},
		{"another client", same(func(r *Registration) { r.Client = "d" }), 5, nil, true},
		{"other wishes", same(func(r *Registration) {
			r.Wishes = &wishes.Wishes{Away: true}
		}), 5, nil, true},
		{"no options", same(func(r *Registration) { r.Options = nil }), 5, nil, true},
		{"options without a field", same(func(r *Registration) {
			r.Options = []Field{}
		}), 5, nil, true},
		{"another option", same(func(r *Registration) {
			r.Options[0].Var = "token"
		}), 5, nil, true},
		{"another type", same(func(r *Registration) { r.Options[0].Type = "" }), 5, nil, true},
		{"another value", same(func(r *Registration) {
			r.Options[0].Values = []string{"y"}
		}), 5, nil, true},
		{"other health", same(func(r *Registration) {
			r.Health = Health{Errors: 1}
		}), 5, nil, true},
	} {
		stored, write, evicted := Enroll(append([]Registration{old}, c.also...), c.r, c.limit)
		assert.Equal(t, c.write, write, c.what)
		assert.Empty(t, evicted, c.what)
		want := c.r
		if !write {
			want = old
		} else if c.r.Health == (Health{}) {
			want.Health = old.Health // an enable does not change it
		}
		assert.Equal(t, want, stored, c.what)
	}
	dead := old
	dead.Health.Disabled, dead.Health.Cause = newYear, "gone"
	stored, write, _ := Enroll([]Registration{dead}, same(nil), 5)
	assert.True(t, write)
	assert.Equal(t, Health{Succeeded: old.Health.Succeeded}, stored.Health,
		"want the health of a disabled registration reset")
	// nil and empty options differ.
	bare1, bare2 := same(func(r *Registration) { r.Options = nil }), same(func(r *Registration) {
		r.Options = nil
	})
	_, write, _ = Enroll([]Registration{bare1}, bare2, 5)
	assert.False(t, write)
	bare2.Options = []Field{}
	_, write, _ = Enroll([]Registration{bare1}, bare2, 5)
	assert.True(t, write, "want a write if nil options become empty")
}

// TestEnrollEvicts checks which registrations are removed at the limit. First
// come the device's other registrations with Push 2.0, then disabled ones, then
// the oldest ones.
func TestEnrollEvicts(t *testing.T) {
	key := func(r Registration) Key { return r.Key }
	tablet := Push2Node + "tablet"
	here, there, third := reg("a.example", tablet, time.Hour), reg("b.example", tablet, 0),
		reg("a.example", Push2Node+"phone", time.Hour)
	_, write, evicted := Enroll([]Registration{here, third}, there, 2)
	assert.True(t, write)
	assert.Equal(t, []Key{key(here)}, evicted,
		"want the device's registration at the old service removed")

	oldest, older, dead := reg("c.example", "n1", 3*time.Hour), reg("b.example", "n1", 2*time.Hour),
		reg("a.example", "n1", time.Hour)
	dead.Health.Disabled = newYear
	next := reg("d.example", "n1", 0)
	_, _, evicted = Enroll([]Registration{dead, older, oldest}, next, 4)
	assert.Empty(t, evicted)
	_, _, evicted = Enroll([]Registration{dead, older, oldest}, next, 3)
	assert.Equal(t, []Key{key(dead)}, evicted)
	_, _, evicted = Enroll([]Registration{dead, older, oldest}, next, 1)
	assert.Equal(t, []Key{key(dead), key(oldest), key(older)}, evicted)
	_, _, evicted = Enroll([]Registration{dead, older, oldest}, next, 0)
	assert.Empty(t, evicted, "evicted a registration without a limit")
	again := oldest // now it is the newest one
	again.Enabled = newYear
	stored, write, evicted := Enroll([]Registration{older, oldest}, again, 1)
	require.True(t, write)
	assert.Equal(t, again, stored)
	assert.Equal(t, []Key{key(older)}, evicted)
	tie := reg("b.example", "n2", 2*time.Hour)
	assert.Equal(t, []Key{key(older)}, Evict([]Registration{tie, older}, 1))
	assert.Nil(t, Evict([]Registration{tie, older}, 2), "want nil at the limit")
}

// TestEnrollMatchesAccount checks that after every enable, an account and a
// Store that uses Enroll have the same registrations with the same times.
func TestEnrollMatchesAccount(t *testing.T) {
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 0))
		limit := []int{-1, 2, 3}[seed%3]
		a := inside.NewAccount(juliet, &Policy{MaxRegistrations: limit}, nil)
		var d Decision
		var stored []Registration
		now := newYear
		for range 40 {
			now = now.Add(time.Duration(r.IntN(3)) * 10 * time.Hour)
			s := SessionID{Account: juliet, ID: fmt.Sprint("s", r.IntN(2))}
			a.Handle(SessionOpen{Session: s, Client: s.ID}, Facts{Now: now}, &d)
			k := Key{Service: fmt.Sprintf("push%d.example.net", r.IntN(2)),
				Node: fmt.Sprint("n", r.IntN(3))}
			if r.IntN(3) == 0 {
				k.Node = Push2Node + "phone"
			}
			a.Handle(PushEnable{Session: s, Key: k}, Facts{Now: now}, &d)
			client := s.ID
			for _, o := range a.Registrations() {
				if o.Key == k {
					client = o.Client // the ID can be marked as shared
				}
			}
			n, _, evicted := Enroll(stored,
				Registration{Account: juliet, Key: k, Client: client, Enabled: now}, limit)
			stored = slices.DeleteFunc(stored, func(o Registration) bool {
				return o.Key == k || slices.Contains(evicted, o.Key)
			})
			// It can be removed if others were enabled at the same time.
			if !slices.Contains(evicted, k) {
				stored = append(stored, n)
			}
			slices.SortFunc(stored, func(a, b Registration) int { return a.Key.Compare(b.Key) })
			require.Equal(t, stored, a.Registrations(),
				"Account and Enroll differ with seed %d", seed)
		}
	}
}

// TestUpdateApplyNegative checks that an Update can subtract errors, but not
// more than were counted, even if another process has already subtracted them.
func TestUpdateApplyNegative(t *testing.T) {
	h := Health{Errors: 3, Refusals: 1}
	h = Update{Errors: -2, Refusals: -1}.Apply(h)
	assert.Equal(t, Health{Errors: 1}, h)
	h = Update{Errors: -2, Refusals: -1}.Apply(h)
	assert.Equal(t, Health{}, h)
}

// TestEnableAgainAfterClockWasSetBack checks that a registration does not keep
// a time in the future when it is enabled again.
func TestEnableAgainAfterClockWasSetBack(t *testing.T) {
	ahead := Registration{Account: juliet, Key: phone, Enabled: newYear.Add(time.Hour)}
	a := inside.NewAccount(juliet, nil, []Registration{ahead})
	a.Handle(PushEnable{Session: SessionID{Account: juliet}, Key: phone}, Facts{Now: newYear}, nil)
	rs := a.Registrations()
	require.Len(t, rs, 1)
	assert.WithinDuration(t, newYear, rs[0].Enabled, 0)
}

// TestEvictAmongDisabled checks that disabled registrations are removed oldest
// first, in whatever order a Store lists them.
func TestEvictAmongDisabled(t *testing.T) {
	older := reg("b.example", "n1", 2*time.Hour)
	older.Health.Disabled = newYear
	newer := reg("a.example", "n1", time.Hour)
	newer.Health.Disabled = newYear
	assert.Equal(t, []Key{older.Key}, Evict([]Registration{older, newer}, 1))
	assert.Equal(t, []Key{older.Key}, Evict([]Registration{newer, older}, 1))
}

// TestKeyIsWebPush checks that only a registration of Push 2.0 can have a Web
// Push endpoint.
func TestKeyIsWebPush(t *testing.T) {
	for k, want := range map[Key]bool{
		{Service: "https://push.example.net", Node: Push2Node + "phone"}: true,
		{Service: "https://push.example.net", Node: "n1"}:                false,
		{Service: "push.example.net", Node: Push2Node + "phone"}:         false,
	} {
		assert.Equal(t, want, k.IsWebPush(), "%+v", k)
	}
}
