package push

import (
	"context"
	"errors"
	"slices"
	"time"
)

// This file writes the changes of a registration's Health to the Store. They
// wait for the account's next write-back (engine_write.go).

// healthUpdate is a change to the Health of a registration that the Store has
// not confirmed yet. No caller waits for it. If a write fails, the Engine
// repeats it. A registration has few of them, because an error counts only once
// an hour, and a success replaces the earlier changes.
type healthUpdate struct {
	key Key
	Update
}

// maxUnwritten limits Engine.unwrittenCount. At the limit, successful publishes
// are no longer recorded.
const maxUnwritten = 1 << 14

// queueUpdate adds a change to the health updates of an account, and calls
// startWriteBack.
func (e *Engine) queueUpdate(en *entry, k Key, u Update) {
	hasKey := func(up *healthUpdate) bool { return up.key == k }
	isNew := en.backlog == nil || !slices.ContainsFunc(en.backlog.write.updates, hasKey)
	isSuccess := !u.Succeeded.IsZero()
	if isNew && isSuccess && e.unwrittenCount.Load() >= maxUnwritten {
		return // without a backlog, so that cancelNeedlessWrite works
	}
	w := &en.ensureBacklog().write
	if isNew {
		e.unwrittenCount.Add(1)
	} else if isSuccess {
		isReplaced := func(up *healthUpdate) bool { return hasKey(up) && up.LoggedIn.IsZero() }
		w.updates = slices.DeleteFunc(w.updates, isReplaced)
	}
	w.updates = append(w.updates, &healthUpdate{k, u})
	e.startWriteBack(en)
}

// skipsSuccess reports whether a success of the registration k is left out of
// the Store. That is so while reads wait for a slot during Close, if the
// success would only renew the date in Health.Succeeded. The writes for a crowd
// would delay those reads, and an alert is lost if its read comes too late.
func (e *Engine) skipsSuccess(en *entry, k Key) bool {
	if !e.closing.Load() || e.reads.Waiting() == 0 {
		return false
	}
	r := en.find(k)
	if r == nil {
		return false
	}
	h := r.health()
	return !h.Succeeded.IsZero() && h == Health{Succeeded: h.Succeeded}
}

// storeLogins writes to the Store which disabled registrations are tried once
// more because of the effects eff (see accountState.allowTryAtLogin).
//
// If a session has ended before the registrations were read, storeLogins starts
// to read them, unless the Store is failing or busy. The device then gets its
// extra try at its next login.
func (e *Engine) storeLogins(en *entry, eff *Effects) {
	for _, c := range eff.Changes {
		if c.Reason == ReasonDeviceBack {
			h := en.find(c.Key).health()
			e.queueUpdate(en, c.Key, Update{Disabled: h.Disabled, Cause: h.Cause})
		}
	}
	if len(en.rareFields().closedBeforeLoad) == 0 {
		return
	}
	isBusy := e.reads.Waiting() >= 3*storeSlots
	if !isBusy && !en.backlog.pausesReads() && !e.storeHealth.IsFailing() {
		e.startRead(en)
	}
}

// storeOverdueLogins writes the result of accountState.overdueLogins to the
// Store. A registration has at most one unwritten login.
func (e *Engine) storeOverdueLogins(en *entry, closed []*session) {
	if !en.isNearLimit() || en.fresh.restored {
		return
	}
	now := e.now()
	for _, r := range en.overdueLogins(closed, now) {
		isLogin := func(up *healthUpdate) bool { return up.key == r.Key && !up.LoggedIn.IsZero() }
		isUnwritten := en.backlog != nil && slices.ContainsFunc(en.backlog.write.updates, isLogin)
		if !isUnwritten && e.unwrittenCount.Load() < maxUnwritten {
			e.storeLogin(en, r.Key, now)
		}
	}
}

// storeLogin queues the write of a login. The account gets the change as if it
// had been read, so that a recording has it too.
func (e *Engine) storeLogin(en *entry, k Key, now time.Time) {
	login := Update{LoggedIn: now}
	e.queueUpdate(en, k, login)
	rs := en.Registrations()
	i, _ := en.search(k)
	login.applyTo(&rs[i])
	var eff Effects
	en.Load(rs, now, &eff)
	if e.cfg.Observer != nil {
		e.reportRead(en.name, now, rs)
	}
	e.applyAndReport(en, now, &eff)
}

// dropUpdates discards the health updates for which match returns true.
func (e *Engine) dropUpdates(en *entry, match func(up *healthUpdate) bool) {
	w := &en.ensureBacklog().write
	before := countKeys(w.updates)
	w.updates = slices.DeleteFunc(w.updates, match)
	e.unwrittenCount.Add(int64(countKeys(w.updates) - before))
}

// countKeys returns the number of registrations that have updates.
func countKeys(updates []*healthUpdate) int {
	keys := make(map[Key]bool)
	for _, up := range updates {
		keys[up.key] = true
	}
	return len(keys)
}

// An updateJob passes the health updates of an account to Store.Update.
type updateJob struct {
	updates []*healthUpdate
	written int  // how many of them the Store has confirmed
	removed bool // another process has removed one of the registrations
}

func (j *updateJob) prepare(e *Engine, en *entry) *storeCall {
	j.updates = slices.Clone(en.backlog.write.updates)
	if len(j.updates) == 0 {
		return nil
	}
	return &storeCall{hook: &e.hooks.update, ctx: e.storeCtx}
}

func (j *updateJob) run(ctx context.Context, e *Engine, account string) error {
	for _, up := range j.updates {
		err := e.cfg.Store.Update(ctx, account, up.key, up.Update)
		if errors.Is(err, ErrNotRegistered) {
			j.removed = true
		} else if err != nil {
			return err
		}
		j.written++
	}
	return nil
}

func (j *updateJob) apply(e *Engine, en *entry, err error) {
	written := j.updates[:j.written]
	e.dropUpdates(en, func(up *healthUpdate) bool { return slices.Contains(written, up) })
	if j.removed {
		en.fresh.markOutdated()
		e.startRead(en)
	}
	if err != nil {
		en.backlog.write.failed = true
	}
}
