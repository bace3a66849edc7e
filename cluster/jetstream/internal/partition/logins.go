package partition

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file keeps abandoned tokens from evicting a device that logs in, but has
// enabled push only once.
//
// An Engine raises Registration.Enabled at a login. A cluster must not, because
// decideAgain and spareNewer need the true time. A phone would miss the
// messages of its dead node, and would survive a late removal. So the logins
// are kept beside the registrations, and only the eviction reads them. They
// follow from the log, and cost no write of their own.
//
// Limit: The bucket of registrations has no logins, so Repair cannot restore
// those of a lost snapshot.

// login says when the device of a registration was last connected. Snapshots
// contain the names of the fields.
type login struct {
	Key push.Key
	At  time.Time
}

// logins contains at most one login for each registration of an account.
type logins []login

// of returns the time of a registration's login, or the zero time.
func (ls logins) of(k push.Key) time.Time {
	for _, l := range ls {
		if l.Key == k {
			return l.At
		}
	}
	return time.Time{}
}

// forget removes the login of a registration.
func (ls *logins) forget(k push.Key) {
	*ls = slices.DeleteFunc(*ls, func(l login) bool { return l.Key == k })
}

// noteLogins records that the connected devices have been logged in until now.
// It must be called before a connection ends, and before a PushEnable.
func (s *State) noteLogins(a *account) {
	for _, k := range s.scratch.inUse(a) {
		// A registration that is enabled now must be newer, or it could evict
		// itself. Its time is truncated to milliseconds.
		at := s.now.Add(-time.Millisecond)
		a.logins.forget(k)
		a.logins = append(a.logins, login{k, at})
	}
}

// countLogins lets the logins count for the eviction that the PushEnable d may
// cause. It also shows them in d.Read as an Engine would, so that the replay of
// a recording evicts the same registration.
func (a *account) countLogins(d *Decided, facts *push.Facts) {
	if !d.combines || len(a.logins) == 0 {
		return
	}
	facts.LoggedIn = a.logins.of
	list := a.Registrations()
	for i, r := range list {
		if at := a.logins.of(r.Key); at.After(r.Enabled) {
			list[i].Enabled = at
		}
	}
	d.Read = &list
	d.Sessions = a.Status(d.At).Sessions
}
