package pushhttp

import (
	"time"

	"github.com/xmpp-push/push"
)

// This file records the health of devices where their events do not show it.
// An operator or another program can change it while the account is not in
// memory, and the errors that disable a device can be older than the history.

// read records the changes of health that the Engine has found in its Store.
func (h *History) read(name string, at time.Time, rs []push.Registration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var before map[push.Key]push.Health
	if a := h.accounts[name]; a != nil {
		before = a.health
		a.health = nil
	}
	for _, r := range rs {
		r.Health.Succeeded = time.Time{}
		if r.Health != before[r.Key] {
			h.add(h.account(name), at, line{kind: lineHealth, key: r.Key, health: new(r.Health)})
		}
		h.accounts[name].setHealth(r.Key, r.Health)
	}
}

// updateHealth applies the result of a publish. h.mu must be held.
func (h *History) updateHealth(a *account, k push.Key, u push.Update, at time.Time) {
	health := u.Apply(a.health[k])
	health.Succeeded = time.Time{}
	a.setHealth(k, health)
	if !u.Disabled.IsZero() {
		h.add(a, at, line{kind: lineHealth, key: k, health: new(health)})
	}
}

// setHealth updates a.health. If the health is zero, a can be nil.
func (a *account) setHealth(k push.Key, health push.Health) {
	switch {
	case health != push.Health{} && a.health == nil:
		a.health = map[push.Key]push.Health{k: health}
	case health != push.Health{}:
		a.health[k] = health
	case a != nil:
		delete(a.health, k)
	}
}
