package push

import (
	"slices"
	"time"
)

// This file keeps a device that is in use from being evicted.
//
// Evict selects the registration that was enabled longest ago, but Siskin and
// Snikket enable push only once. So a login counts as an enable. That costs a
// write, so it is done only if it can change which registration is evicted.
//
// A cluster needs the true time of each enable. So it keeps the logins apart,
// with the help of AppendInUse, and passes them in Facts.LoggedIn.

// loginInterval is the least time between two stored logins of a device, unless
// its account is at the limit.
const loginInterval = time.Hour

// isNearLimit reports whether the account has more than half of the
// registrations that it may have of one kind. Most accounts have fewer.
func (a *accountState) isNearLimit() bool {
	limit := a.policy.MaxRegistrations
	return a.loaded && limit > 0 && len(a.regs) > limit/2
}

// overdueLogins returns the registrations whose login should be stored. The
// devices of the connected sessions count as logged in, and those of closed.
func (a *accountState) overdueLogins(closed []*session, now time.Time) []*registration {
	inUse := make([]*registration, 0, 8)
	inUse = a.appendInUse(inUse, closed)
	inUse = a.appendInUse(inUse, a.sessions)
	var overdue []*registration
	for _, r := range inUse {
		if a.isInDanger(r, inUse, now) {
			overdue = append(overdue, r)
		}
	}
	return overdue
}

// AppendInUse appends the keys of the registrations
// whose devices are connected, and returns the extended list. It appends
// nothing while the account has at most half of Policy.MaxRegistrations.
func (a *accountState) AppendInUse(keys []Key) []Key {
	if len(a.regs) == 0 || !a.isNearLimit() {
		return keys
	}
	for _, r := range a.appendInUse(make([]*registration, 0, 8), a.sessions) {
		keys = append(keys, r.Key)
	}
	return keys
}

// withLogins returns the registrations as an Engine would have stored them
// after the logins in f.
func (a *accountState) withLogins(f *Facts) []Registration {
	rs := a.Registrations()
	if f.LoggedIn == nil {
		return rs
	}
	for i := range rs {
		Update{LoggedIn: f.LoggedIn(rs[i].Key)}.applyTo(&rs[i])
	}
	return rs
}

// appendInUse appends the registrations of the sessions that do not hibernate,
// unless rs has them.
func (a *accountState) appendInUse(rs []*registration, sessions []*session) []*registration {
	for _, s := range sessions {
		if s.hibernated() {
			continue
		}
		// An older token of the device must not overtake its latest one.
		r := a.latestRegistration(s, true)
		if r == nil {
			r = s.bound
		}
		if r != nil && !r.isDisabled() && !slices.Contains(rs, r) {
			rs = append(rs, r)
		}
	}
	return rs
}

// isInDanger reports whether r would be evicted before a registration that is
// not in use, and its account has more than half of its limit.
func (a *accountState) isInDanger(r *registration, inUse []*registration, now time.Time) bool {
	rivals := 0
	isOvertaken := false
	for _, o := range a.regs {
		if o.kind() != r.kind() {
			continue
		}
		rivals++
		if o.enabled > r.enabled && o.enabled < toInstant(now) && !slices.Contains(inUse, o) {
			isOvertaken = true
		}
	}
	limit := a.policy.MaxRegistrations
	isDue := rivals >= limit || now.Sub(r.enabled.Time()) >= loginInterval
	return isOvertaken && rivals > limit/2 && isDue
}
