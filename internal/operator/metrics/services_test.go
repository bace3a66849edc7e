package metrics

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
)

func TestServices(t *testing.T) {
	s := Services{Listed: []string{"push.example.net"}, Max: 2}
	assert.Equal(t, "push.example.net", s.Name("push.example.net"))
	assert.Equal(t, Other, s.Name("a.example"))
	s.Accepted("\xff.example")
	assert.Equal(t, Other, s.Name("\xff.example"))
	s.Accepted("a.example")
	assert.Equal(t, "a.example", s.Name("a.example"))
	for i := range 1000 {
		s.Accepted(fmt.Sprint(i))
	}
	named := 0
	for i := range 1000 {
		if s.Name(fmt.Sprint(i)) != Other {
			named++
		}
	}
	assert.Equal(t, 1, named)
	assert.Equal(t, "push.example.net", s.Name("push.example.net"))
}

// TestServicesThatFail checks that a service with failures for several users
// gets its own label. The number of refused accounts must count since the last
// accepted notification.
func TestServicesThatFail(t *testing.T) {
	s, now := Services{Max: 2}, time.Unix(1e9, 0)
	reply := func(i int, service string, o push.Outcome) string {
		return s.Replied(now,
			&push.Notification{Account: fmt.Sprint(i), Service: service}, o)
	}
	refused := func(name string) int { return s.Now(now, nil, new(Waiting))[name].Refused }
	for range 10 {
		assert.Empty(t, reply(1, "typo.example", push.OutcomeFatal),
			"a service that fails for one user must not get its own label")
	}
	assert.Equal(t, 1, refused(Other))
	assert.Empty(t, reply(1, "a.example", push.OutcomeTransient))
	assert.Empty(t, reply(2, "a.example", push.OutcomeRefused))
	assert.Equal(t, "a.example", reply(3, "a.example", push.OutcomeFatal))
	assert.Equal(t, 2, refused("a.example"))
	now = now.Add(refusalTime)
	assert.Zero(t, refused("a.example"), "old refusals must not count")
	for i := range 100 {
		reply(i, "b.example", push.OutcomeAccepted)
	}
	reply(1, "b.example", push.OutcomeFatal)
	assert.Zero(t, refused("b.example"), "a refusal for one of 100 accounts must not count")
	for i := range 10 {
		reply(i, "b.example", push.OutcomeFatal)
	}
	assert.Equal(t, 10, refused("b.example"))
	reply(1, "b.example", push.OutcomeAccepted)
	assert.Zero(t, refused("b.example"))
	for i := range 12 * 50 { // fifty notifications for each of twelve users
		reply(i%12, "c.example", push.OutcomeAccepted)
	}
	for i := range 12 {
		reply(i, "c.example", push.OutcomeRefused)
	}
	assert.Equal(t, 12, s.failed["c.example"].refused)
	assert.True(t, s.failed["c.example"].refusesAll(now),
		"refusesAll() = false, but the service refuses all accounts")
	for i := range maxFailedAccounts + 10 {
		reply(i, fmt.Sprint(i%(2*maxFailedServices)), push.OutcomeFatal)
		reply(i, "a.example", push.OutcomeFatal)
	}
	assert.LessOrEqual(t, len(s.failed), maxFailedServices)
	known := 0
	for _, f := range s.failed {
		known += len(f.accounts)
	}
	assert.Equal(t, known, s.accounts)
	assert.LessOrEqual(t, known, maxFailedAccounts)
}

// TestIdleServiceKeepsState checks that the gauges of a service with its own
// label return to zero, and do not vanish.
func TestIdleServiceKeepsState(t *testing.T) {
	s := Services{Max: 1}
	s.Accepted("a.example")
	assert.Equal(t, map[string]Service{"a.example": {}}, s.Now(time.Now(), nil, new(Waiting)))
}

// TestSilentServiceGetsLabel checks a service that does not answer, and
// therefore gets few notifications at a time. It must get its own label as soon
// as several accounts wait for it, even if only a few notifications have
// failed.
func TestSilentServiceGetsLabel(t *testing.T) {
	s, now := Services{Max: 2}, time.Unix(1e9, 0)
	var w Waiting
	silent := push.Key{Service: "silent.example", Node: "n"}
	for i := range minAccounts {
		at := s.Now(now, []push.ServiceStatus{{Service: silent.Service, Broken: true}}, &w)
		assert.Equal(t, i, at[Other].Accounts,
			"a service with so few waiting accounts must not have its own label")
		w.Decided(now, &push.Decision{
			Account: fmt.Sprint(i), Verdicts: []push.Verdict{{Key: silent, Notify: true}},
		})
	}
	assert.Equal(t, minAccounts,
		s.Now(now, []push.ServiceStatus{{Service: silent.Service}}, &w)[Other].Accounts,
		"a service that answers must not have its own label")
	assert.Equal(t, minAccounts,
		s.Now(now, []push.ServiceStatus{{Service: silent.Service, Broken: true}},
			&w)[silent.Service].Accounts)
}
