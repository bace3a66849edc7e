package test

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestPolicyCopy changes copies of the policy that an Engine returns. A new
// Engine with the copy must behave as if the original policy had been changed.
func TestPolicyCopy(t *testing.T) {
	resolve := func(p Policy) Policy { return policyOfEngine(t, p) }
	given := map[string]Policy{
		"default":  {},
		"expire":   {Expire: time.Minute},
		"explicit": {Expire: 12 * time.Hour, ExpireImportant: 24 * time.Hour, RetryMax: time.Minute, MaxErrorsUnproven: 2},
		"off":      {Delay: -1, MinInterval: -1, MaxResume: -1, MaxRegistrations: -1, AskAgain: -1, NoStandIn: true},
		"errors":   {MaxErrors: 4},
		"longest":  {Expire: 1<<63 - 1, RetryMax: 1<<63 - 1},
	}
	changes := map[string]func(*Policy){
		"nothing":         func(*Policy) {},
		"Expire":          func(p *Policy) { p.Expire = time.Hour },
		"ExpireImportant": func(p *Policy) { p.ExpireImportant = time.Hour },
		"RetryMax":        func(p *Policy) { p.RetryMax = 10 * time.Minute },
		"MaxErrors":       func(p *Policy) { p.MaxErrors = 20 },
		"off":             func(p *Policy) { p.Delay, p.MaxRegistrations = -1, -1 },
		"default":         func(p *Policy) { p.Expire, p.ReplyTimeout = 0, 0 },
	}
	for name, p := range given {
		for changed, change := range changes {
			t.Run(name+"/"+changed, func(t *testing.T) {
				p, from := p, resolve(p)
				change(&from)
				change(&p)
				want := resolve(p)
				assert.True(t, want == resolve(from), "%+v\n%+v", want, resolve(from))
			})
		}
	}
	p := resolve(Policy{})
	p.Expire = time.Hour
	assert.Equal(t, time.Hour, resolve(p).ExpireImportant)
}

// TestPolicyCopyObserved checks that an Observer gets the right policy if the
// policy is a copy of another Engine's.
func TestPolicyCopyObserved(t *testing.T) {
	given := Policy{MaxRegistrations: -1, Delay: -1, Remember: 7}
	e, err := New(Config{Host: "example.com", Publisher: &service{}, Policy: given})
	require.NoError(t, err)
	defer e.Close(t.Context())
	var started Policy
	again, err := New(Config{Host: "example.com", Publisher: &service{}, Policy: e.Policy(),
		Observer: &Observer{
			Started: func(_ time.Time, _ string, p Policy) { started = p },
		}})
	require.NoError(t, err)
	defer again.Close(t.Context())
	assert.Equal(t, -1, started.MaxRegistrations)
	assert.EqualValues(t, -1, started.Delay)
	assert.Equal(t, 7, started.Remember)
	assert.True(t, again.Policy() == e.Policy())
}

// policyOfEngine returns the policy of an Engine that was given p.
func policyOfEngine(t *testing.T, p Policy) Policy {
	t.Helper()
	e, err := New(Config{Host: "example.com", Publisher: &service{}, Policy: p})
	require.NoError(t, err)
	defer e.Close(t.Context())
	return e.Policy()
}

// TestPolicyCopyKeepsSettings checks that the policy of an Engine has the same
// settings as the policy that the Engine was given.
func TestPolicyCopyKeepsSettings(t *testing.T) {
	for _, given := range []Policy{{}, {Delay: time.Minute, MaxRegistrations: -1}} {
		got := policyOfEngine(t, given)
		assert.Equal(t, maps.Collect(given.Settings()), maps.Collect(got.Settings()))
	}
}

// TestPolicyCopyInAccount gives an Account a changed copy of an Engine's
// policy. ExpireImportant must follow the new Expire.
func TestPolicyCopyInAccount(t *testing.T) {
	p := policyOfEngine(t, Policy{})
	p.Expire = time.Hour
	a := newTold(t, &p, registered("phone")...)
	a.message()
	assert.Empty(t, a.Due(a.now.Add(time.Hour), nil, &a.e))
	require.Len(t, a.e.Drops, 1)
	assert.Equal(t, ReasonTooOld, a.e.Drops[0].Reason)
}

// TestPolicyCopyAfterSet checks that a copy of an Engine's policy has no hidden
// state after a setting was changed. A host can store it, and compare it.
func TestPolicyCopyAfterSet(t *testing.T) {
	p := policyOfEngine(t, Policy{})
	require.NoError(t, p.Set("Delay=2s"))
	data, err := json.Marshal(p)
	require.NoError(t, err)
	var read Policy
	require.NoError(t, json.Unmarshal(data, &read))
	assert.Equal(t, p, read)
}

// TestPolicyServicesKeys checks which registrations an entry of Policy.Services
// applies to. The key is a whole JID, or the domain of Web Push endpoints.
func TestPolicyServicesKeys(t *testing.T) {
	policy := &Policy{Services: &ServiceTable{"push.example.net": {Interval: time.Minute}}}
	for key, want := range map[Key]time.Duration{
		{Service: "push.example.net", Node: "phone"}:                     time.Minute,
		{Service: "push.example.net/beta", Node: "phone"}:                time.Second,
		{Service: "https://push.example.net", Node: Push2Node + "phone"}: time.Minute,
	} {
		a := newTold(t, policy, Registration{Account: juliet, Key: key})
		a.message()
		a.begin()
		a.end(Reply{})
		a.message()
		assert.Equal(t, want, a.Next().Sub(a.now), key.Service)
	}
}

// TestPolicyValidate checks that a negative number turns some settings off and
// is invalid for all others, and that durations must not contradict each other.
func TestPolicyValidate(t *testing.T) {
	off := []string{"Delay", "MinInterval", "MaxResume", "MaxRegistrations", "AskAgain"}
	for i := range reflect.TypeFor[Policy]().NumField() {
		var p Policy
		f, name := reflect.ValueOf(&p).Elem().Field(i), reflect.TypeFor[Policy]().Field(i).Name
		if !f.CanInt() {
			continue
		}
		f.SetInt(-1)
		if slices.Contains(off, name) {
			assert.NoError(t, p.Validate(), "%s needs turnsOff in visitNumbers of policy.go", name)
		} else {
			assert.ErrorContains(t, p.Validate(), "Policy."+name+" is negative",
				"add a line for %s to visitNumbers in policy.go; if a negative value turns the "+
					"setting off, add its name to the list off in this test", name)
		}
	}
	for _, c := range []struct {
		policy Policy
		want   string
	}{
		{Policy{RetryMin: time.Minute, RetryMax: time.Minute}, ""},
		{Policy{RetryMin: time.Minute, RetryMax: time.Second}, "push: Policy.RetryMax (1s) is shorter than RetryMin (1m0s)"},
		{Policy{WakeBefore: time.Minute, MaxResume: time.Hour}, ""},
		{Policy{WakeBefore: time.Hour, MaxResume: time.Hour}, "push: Policy.WakeBefore (1h0m0s) is not shorter than MaxResume (1h0m0s)"},
	} {
		if err := c.policy.Validate(); c.want == "" {
			assert.NoError(t, err)
		} else {
			assert.EqualError(t, err, c.want)
		}
	}
}
