package push

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file handles the events that add or remove registrations.

// changeRegistrations handles an event that adds or removes registrations. It
// changes the Store first. When the Store has confirmed the change, the Engine
// makes the Decision. changeRegistrations must be called with s.mu held, and
// releases s.mu.
func (e *Engine) changeRegistrations(ctx context.Context, s *shard, en *entry, ev Event,
	d *Decision) error {
	ctx = contextOrBackground(ctx)
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel() // if the call of the Store has not started by then, it is not made
	// Use a copy of ev, so that ev does not escape to the heap.
	p := &deferredEvent{ev: copyEvent(ev, unedited), decision: d, done: make(chan struct{})}
	var c *storeCall
	if enable, ok := en.withDeviceName(p.ev).(PushEnable); ok {
		c = e.enableCall(s, en, p, enable)
	} else {
		c = e.removeCall(s, en, p)
	}
	c.ctx = callCtx
	// The Store may look at the Health of registrations, so write it first.
	if write := e.writeCall(s, en); write != nil {
		e.queueStoreCall(s, en, write)
	}
	if dis, ok := p.ev.(PushDisable); ok && dis.Node == Push2Node && !en.Loaded() {
		e.queueRead(s, en, nil, func(error) {}) // see removeCall
	}
	e.queueStoreCall(s, en, c)
	e.unlockAndDispatch(s, en, e.now(), nil)
	limit := e.cfg.StoreTimeout
	err := p.await(ctx, s, limit+hostcall.Grace, min(hostcall.Grace, limit))
	if !p.answered {
		d.Reason = ReasonStore
		return fmt.Errorf("%w: %w; the change may still be made", ErrStore, err)
	}
	e.finishCallbacks(p.callbacks)
	if enable, ok := p.ev.(PushEnable); ok && p.err == nil {
		e.checkContact(enable)
	}
	return p.err
}

// refuseEnable reports that a client has asked for a push service that the
// policy does not allow, and returns the error for Handle. It must be called
// with s.mu held, and releases s.mu.
func (e *Engine) refuseEnable(s *shard, en *entry, ev PushEnable, d *Decision) error {
	keys, now := e.decide(s, en, ev, new(Facts), d, false, nil)
	callbacks := e.startCallbacks(s, en, true)
	e.unlockAndDispatch(s, en, now, keys)
	e.finishCallbacks(callbacks)
	err := fmt.Errorf("%w: %.100q", ErrServiceNotAllowed, ev.Service)
	e.warn("push: a client's request to enable push was refused", ev.Session.Account, err)
	return err
}

// checkContact logs errNoContact once, if a registration needs Policy.Contact.
func (e *Engine) checkContact(ev PushEnable) {
	if e.policy.lacksContact(ev.Wishes) && !e.warnedNoContact.Swap(true) {
		const message = "push: some push services will refuse notifications"
		e.warn(message, ev.Session.Account, errNoContact)
	}
}

// errNoContact is logged if a client has asked for Web Push tokens, and
// Policy.Contact is missing or invalid.
var errNoContact = errors.New("push: Policy.Contact is not a mailto or https URI, " +
	"which Apple's push service requires; " +
	`set it to an address of the operator, such as "mailto:ops@example.com"`)

// enableCall returns the call of Store.Enable for a request to enable push.
//
// Enable also returns the registrations that the account had before. So the
// Engine needs no call of Store.List for the deferred events, which are older
// than the request.
func (e *Engine) enableCall(s *shard, en *entry, p *deferredEvent, enable PushEnable) *storeCall {
	r := en.newRegistration(enable, e.now())
	if r.Client == "" {
		r.Client = en.deferredClient(enable.Session.ID)
	}
	resource := en.resourceOf(enable.Session.ID)
	var before []Registration
	return &storeCall{
		hook: &e.hooks.enable,
		run: func(ctx context.Context) (err error) {
			before, err = e.storeRegistration(ctx, &r, resource)
			return err
		},
		apply: func(err error) []Key {
			var d Decision
			d.reset(en.name)
			if err != nil {
				e.failChange(s, en, p, &d, err)
				return nil
			}
			e.loadRegistrations(en, before) // another process may have changed them
			keys := e.decideDeferred(s, en)
			e.resetHealth(s, en, r.Key, before)
			keys, _ = e.decide(s, en, en.withDeviceName(p.ev), new(Facts), &d, false, keys)
			en.useStoredTime(&r)
			e.finishChange(s, en, p, &d, nil)
			return keys
		},
	}
}

// storeRegistration passes r to the Store, and returns the registrations that
// the account had before. If they show that r needs a correction, it modifies r
// and stores it again. For the argument resource, see markShared.
func (e *Engine) storeRegistration(ctx context.Context, r *Registration,
	resource uint32) ([]Registration, error) {
	before, err := e.cfg.Store.Enable(ctx, *r, e.policy.MaxRegistrations)
	if err != nil {
		return nil, err
	}
	corrected := r.markShared(before, resource)
	for i := range before {
		if r.enableAfter(&before[i]) {
			corrected = true
		}
	}
	if corrected {
		_, err = e.cfg.Store.Enable(ctx, *r, e.policy.MaxRegistrations)
	}
	return before, err
}

// resetHealth is called when the Store has enabled the registration with key k.
// If the registration is new or was disabled, the Store must neither keep nor
// receive its earlier errors. The argument before contains the registrations
// that the Store had. s.mu must be held.
func (e *Engine) resetHealth(s *shard, en *entry, k Key, before []Registration) {
	old := en.find(k)
	if old != nil && old.Health.Disabled.IsZero() {
		return
	}
	e.dropUpdates(en, func(up *healthUpdate) bool {
		if up.key != k {
			return false
		}
		up.sinceSuccess = Update{}
		return old == nil || up.lastSuccess.IsZero()
	})
	i := slices.IndexFunc(before, func(r Registration) bool { return r.Key == k })
	if old == nil || i < 0 {
		return
	}
	// If the Store did not know that the registration was disabled, it has not
	// reset the counters.
	stored := before[i].Health
	hasErrors := stored.Errors != 0 || stored.Refusals != 0 || !stored.Failing.IsZero()
	if !hasErrors || !stored.Disabled.IsZero() {
		return
	}
	u := Update{Errors: -stored.Errors, Refusals: -stored.Refusals}
	if !old.Health.Succeeded.IsZero() {
		u = Update{Succeeded: old.Health.Succeeded}
	}
	e.queueUpdate(s, en, k, u)
}

// useStoredTime copies the field Enabled of a stored registration to the
// registration in memory. The two differ because the Decision is made a moment
// after the call of the Store.
func (en *entry) useStoredTime(stored *Registration) {
	r := en.find(stored.Key)
	if r != nil && stored.Enabled.Before(r.Enabled) && r.Enabled.Sub(stored.Enabled) < RenewAfter {
		r.Enabled = stored.Enabled
	}
}

// removal returns the key that selects the registrations which ev removes, and
// the reason. The zero Key selects all registrations.
func removal(ev Event) (Key, Reason) {
	switch ev := ev.(type) {
	case PushDisable:
		return ev.Key, ReasonDisabledByUser
	case AffiliationNone:
		if ev.Node == "" { // remove only the registration without a node
			ev.Node = noNode
		}
		return ev.Key, ReasonRevoked
	default: // AccountRemoved
		return Key{}, ReasonAccount
	}
}

// removeCall returns the call of Store.Remove for an event that removes
// registrations.
func (e *Engine) removeCall(s *shard, en *entry, p *deferredEvent) *storeCall {
	var removed []Key
	return &storeCall{
		hook: &e.hooks.remove,
		run: func(ctx context.Context) (err error) {
			k, reason := removal(p.ev)
			if reason == ReasonDisabledByUser && k.Node == Push2Node {
				// The registrations have been read by now, so withDeviceName
				// finds the registration of the device.
				s.mu.Lock()
				k, _ = removal(en.withDeviceName(p.ev))
				s.mu.Unlock()
			}
			if k.Service == "" && reason != ReasonAccount {
				return nil // the device has no registration
			}
			removed, err = e.cfg.Store.Remove(ctx, en.name, k)
			return err
		},
		apply: func(err error) []Key {
			removed = slices.DeleteFunc(removed, func(k Key) bool { return k.Service == "" })
			return e.applyRemoval(s, en, p, removed, err)
		},
	}
}

// applyRemoval applies the results of Store.Remove. It returns the
// registrations that can now be notified. s.mu must be held.
func (e *Engine) applyRemoval(s *shard, en *entry, p *deferredEvent, removed []Key,
	err error) (keys []Key) {
	// Add registrations that were not in memory, so that their removal is
	// reported.
	for _, k := range removed {
		if en.find(k) == nil {
			en.put(Registration{Account: en.name, Key: k})
		}
	}
	e.dropUpdates(en, func(up *healthUpdate) bool { return slices.Contains(removed, up.key) })
	_, reason := removal(p.ev)
	var d Decision
	d.reset(en.name)
	if err == nil {
		keys, _ = e.decide(s, en, p.ev, new(Facts), &d, false, nil)
	}
	if err == nil && reason == ReasonAccount { // there are no registrations to read any more
		if !en.Loaded() {
			en.Load(nil, e.now(), &Effects{})
		}
		en.storeQueue.nextRead = time.Time{}
		keys = append(keys, e.decideDeferred(s, en)...)
	}
	// Remove the registrations that the Decision has not removed.
	var rest Effects
	for _, k := range removed {
		en.Remove(k, reason, &rest)
	}
	e.reportEffects(en, e.now(), &rest, true)
	d.Changes = append(d.Changes, rest.Changes...)
	d.Drops = append(d.Drops, rest.Drops...)
	d.Advice = append(d.Advice, rest.Advice...)
	if err != nil {
		e.failChange(s, en, p, &d, err)
		return nil
	}
	e.finishChange(s, en, p, &d, nil)
	return keys
}

// failChange is called when the Store has failed to change registrations. The
// change may have been made, so the Engine reads them again. s.mu must be held.
func (e *Engine) failChange(s *shard, en *entry, p *deferredEvent, d *Decision, err error) {
	d.Reason = ReasonStore
	e.scheduleReread(en)
	e.finishChange(s, en, p, d, fmt.Errorf("%w: %w", ErrStore, err))
}

// finishChange passes the result of a change to changeRegistrations. s.mu must
// be held.
func (e *Engine) finishChange(s *shard, en *entry, p *deferredEvent, d *Decision, err error) {
	s.registrationChanges.Add(1)
	e.answerHandle(s, en, p, d, err)
}

// deferredClient returns the device of a session whose SessionOpen or
// SessionRestored is deferred. It returns "" if there is no such event.
func (en *entry) deferredClient(session string) (client string) {
	if en.storeQueue == nil {
		return ""
	}
	for _, p := range en.storeQueue.deferred {
		switch o := p.ev.(type) {
		case SessionOpen:
			if o.Session.ID == session {
				client = deviceOf(o.Client, o.JID)
			}
		case SessionRestored:
			if o.Session.ID == session {
				client = deviceOf(o.Client, o.JID)
			}
		default:
		}
	}
	return client
}
