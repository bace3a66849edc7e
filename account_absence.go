package push

import "time"

// This file keeps the unread count of a device that has logged out.
//
// An account without a session usually forgets its stanzas after
// Policy.RememberFor, and the badge would then start again at 1. But an app that
// has sessions needs one to read its messages. So the account stays in memory
// for Policy.MaxResume after such a device was connected, as it would with the
// device's hibernated session.
//
// An app that never has a session is left out, because it reads unnoticed, and
// its badge would only grow. No Store has that difference, so the account must
// stay even while nothing is unread.
//
// Limit: The count starts again after that time. It can also do so after a
// restart, or if the Store was too busy for a read at the logout; see
// Engine.storeLogins.

// noteAbsence is called when the session s has ended. Its user may have read
// messages there without a marker, so other devices count only the later ones.
func (a *accountState) noteAbsence(s *session, now time.Time) {
	for _, r := range a.regs {
		isOfOtherDevice := s.bound != r && r.countsSince != 0
		wasNeverConnected := s.bound == r && r.countsSince == 0 // s was restored
		if isOfOtherDevice || wasNeverConnected {
			r.countsSince = toSeconds(now)
		}
	}
}

// noteEarlierAbsence is called for a session that has ended before the
// registrations were read.
func (a *accountState) noteEarlierAbsence(s *session) {
	if r := a.deviceRegistration(s); r != nil {
		r.countsSince = toSeconds(a.lastSessionEnd.Time())
	}
}

// countedFor returns the age up to which the stanzas of r are kept for its
// unread count, or zero.
func (a *accountState) countedFor(r *registration, now time.Time) time.Duration {
	age := now.Sub(r.countsSince.Time())
	if r.countsSince == 0 || age >= a.policy.MaxResume {
		return 0
	}
	return age
}

// countsEnd returns when the account stops keeping unread counts, or zero.
func (a *accountState) countsEnd() time.Time {
	var latest unixSeconds
	for _, r := range a.regs {
		latest = max(latest, r.countsSince)
	}
	if latest == 0 {
		return time.Time{}
	}
	return latest.Time().Add(a.policy.MaxResume)
}

// onlyCounts reports whether the account would be Idle without its unread
// counts.
func (a *accountState) onlyCounts(now time.Time) bool {
	at, ok := a.idleAt()
	return ok && !now.Before(at)
}
