package partition

import (
	"time"

	"github.com/xmpp-push/push"
)

// A scratch holds the results of an inside.Account's methods during a call.
// These are methods of an interface, so a local variable would move to the heap
// for each event. Between calls, decision and effects are zero.
type scratch struct {
	decision push.Decision
	effects  push.Effects
	keys     []push.Key
}

// takeEffects returns c.effects, and clears them.
func (c *scratch) takeEffects() push.Effects {
	eff := c.effects
	c.effects = push.Effects{}
	return eff
}

// handle calls a.Handle.
func (c *scratch) handle(a *account, ev push.Event, facts push.Facts, d *push.Decision) {
	c.decision = *d
	a.Handle(ev, facts, &c.decision)
	*d = c.decision
	c.decision = push.Decision{}
}

// due calls a.Due. The result is valid until the next use of c.
func (c *scratch) due(a *account, now time.Time, eff *push.Effects) []push.Key {
	c.effects = *eff
	c.keys = a.Due(now, c.keys[:0], &c.effects)
	*eff = c.takeEffects()
	return c.keys
}

// inUse calls a.AppendInUse. The result is valid until the next use of c.
func (c *scratch) inUse(a *account) []push.Key {
	c.keys = a.AppendInUse(c.keys[:0])
	return c.keys
}
