package api

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushtest"
)

// This file tests MemoryStore.

func TestMemoryStore(t *testing.T) {
	pushtest.Store(t, func(t *testing.T) Store { return NewMemoryStore() })
	pushtest.Keeper(t, func(t *testing.T) Keeper { return NewMemoryStore() })
}

// TestMemoryStoreReleasesMemory checks that a MemoryStore releases the memory
// of removed accounts.
func TestMemoryStoreReleasesMemory(t *testing.T) {
	testenv.Slow(t)
	s := NewMemoryStore()
	ctx := context.Background()
	before := testenv.Heap()
	const n = 50_000
	for i := range n {
		_, err := s.Enable(ctx, usualRegistration(i, "n"), 0)
		require.NoError(t, err)
	}
	full := testenv.Heap()
	for i := range n {
		_, err := s.Remove(ctx, usualRegistration(i, "").Account, Key{})
		require.NoError(t, err)
	}
	if after := testenv.Heap(); full-after < 8<<20 || after-before > 1<<20 {
		t.Errorf("%d bytes before, %d with %d registrations, %d after",
			before, full, n, after)
	}
	runtime.KeepAlive(s)
}

func usualRegistration(account int, node string) Registration {
	return Registration{
		Account: fmt.Sprintf("user%07d@example.com", account),
		Service: "push.example.net", Node: node,
		Options: []Field{
			{Var: "FORM_TYPE", Type: "hidden", Values: []string{"http://jabber.org/protocol/pubsub#publish-options"}},
			{Var: "secret", Values: []string{"3f2a9c0d7be14e55"}},
		},
		Client:  "a3d1f0c2-5e0b-4c55-8d6e-0f1d2c3b4a59",
		Enabled: time.Date(2026, 1, 2, 3, 4, 5, account, time.UTC),
	}
}

func BenchmarkMemoryStore(b *testing.B) {
	const accounts = 1_000_000
	ctx := context.Background()
	names := make([]string, accounts)
	for i := range names {
		names[i] = usualRegistration(i, "").Account
	}
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	s := NewMemoryStore()
	for i := range accounts {
		if _, err := s.Enable(ctx, usualRegistration(i, fmt.Sprintf("node-%08d-abcdef", i)),
			5); err != nil {
			b.Fatal(err)
		}
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	bytes := float64(after.HeapAlloc-before.HeapAlloc) / accounts

	for _, c := range []struct {
		name string
		want int
		pick func(i int) string
	}{
		{"known", 1, func(i int) string { return names[i*7919%accounts] }},
		{"unknown", 0, func(i int) string { return "nobody@example.com" }},
	} {
		b.Run(fmt.Sprintf("List/account=%s/registrations=%d", c.name, accounts),
			func(b *testing.B) {
				b.ReportAllocs()
				i := 0
				for b.Loop() {
					i++
					if rs, err := s.List(ctx, c.pick(i)); err != nil || len(rs) != c.want {
						b.Fatal(len(rs), err)
					}
				}
				b.ReportMetric(bytes, "B/registration")
			})
	}
	runtime.KeepAlive(s)
}

func TestRegistrationCounts(t *testing.T) {
	s := NewMemoryStore()
	for i, h := range []Health{
		{}, {Succeeded: newYear}, {Succeeded: newYear}, {Succeeded: newYear, Errors: 1},
		{Refusals: 2}, {Refusals: 1}, {Errors: 3}, {Errors: 1, Disabled: newYear},
		{Succeeded: newYear, Disabled: newYear},
	} {
		r := registered(fmt.Sprint("n", i))[0]
		r.Account = fmt.Sprintf("u%d@example.com", i%3)
		r.Health = h
		_, err := s.Enable(t.Context(), r, 0)
		require.NoError(t, err)
	}
	c, err := s.Count(t.Context())
	require.NoError(t, err)
	assert.Equal(t, RegistrationCounts{Enabled: 2, Untried: 1, Failing: 4, Disabled: 2}, c)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	c, err = s.Count(ended)
	assert.ErrorIs(t, err, context.Canceled)
	assert.Zero(t, c)
	_, err = s.Enable(t.Context(), registered("one more")[0], 0)
	require.NoError(t, err, "Enable failed after a canceled Count")
}

// TestRevivalChooses checks which registrations a Revival selects.
func TestRevivalChooses(t *testing.T) {
	disabled := Health{Disabled: newYear, Cause: "forbidden"}
	for r, want := range map[Revival]bool{
		{Service: phone.Service}: true,
		{Service: phone.Service, Cause: "forbidden", Since: newYear}: true,
		{Service: "push.example.org"}:                                false,
		{Service: phone.Service, Cause: "not-authorized"}:            false,
		{Service: phone.Service, Since: newYear.Add(1)}:              false,
	} {
		assert.Equal(t, want, r.Chooses(phone, disabled), "%+v", r)
		assert.False(t, r.Chooses(phone, Health{Cause: "forbidden"}), "%+v", r)
	}
}
