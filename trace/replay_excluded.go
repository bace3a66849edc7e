package trace

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file handles the accounts that cannot be compared with a recording.
//
// A recording lacks the notifications from before its first line, and what the
// server has read from its Keeper after a restart. Without them, the replay
// would show an accepted notification as waiting. So for such an account, it
// reports the publishes and the repeated stanzas as they were recorded.

// excludeAccount excludes an account from the comparison with the recording.
func (r *Replay) excludeAccount(a *account) {
	a.excluded = true
	if r.incomparable == nil {
		r.incomparable = make(map[string]bool)
	}
	r.incomparable[a.name] = true
}

// mayHavePending reports whether a registration may have a pending notification
// that is older than the recording.
func (a *account) mayHavePending(k push.Key) bool { return !a.complete[k] }

// markComplete records that a registration has no pending notification that is
// older than the recording. This is certain if the registration was created or
// notified during the recording.
func (a *account) markComplete(k push.Key) {
	if a.complete == nil {
		a.complete = make(map[push.Key]bool)
	}
	a.complete[k] = true
}

// copyTo gives n the recorded class and numbers.
func (s *Sent) copyTo(n *push.Notification) {
	n.Account = s.User
	n.Key = s.Key
	n.Count = s.Count
	n.Try = s.Try
	_ = n.Class.UnmarshalText([]byte(s.Class)) // a later version can have other classes
}

// adoptRepeats corrects each verdict of d that notifies although the recorded
// server has skipped its stanzas as repeats. It adds them to a.repeats.
func (a *account) adoptRepeats(d *push.Decision, recorded *Recorded) {
	for i := range d.Verdicts {
		v := &d.Verdicts[i]
		isRepeat := func(was RecordedVerdict) bool {
			return was.Key == v.Key && was.Reason == push.ReasonSeen.String()
		}
		if !v.Notify || !slices.ContainsFunc(recorded.Verdicts, isRepeat) {
			continue
		}
		if a.repeats == nil {
			a.repeats = make(map[push.Key]int)
		}
		a.repeats[v.Key] += v.Count
		*v = push.Verdict{Key: v.Key, Class: v.Class, Rule: push.RuleOnce, Reason: push.ReasonSeen}
	}
}

// hasOnlyRepeats reports whether nothing in the recording shows that the
// notification of a registration is still pending.
func (a *account) hasOnlyRepeats(st push.RegistrationStatus) bool {
	return !st.InFlight && st.Waiting > 0 && st.Waiting <= a.repeats[st.Key]
}

// statusWithoutRepeats is like Status, but omits the notifications for which
// hasOnlyRepeats is true.
func (a *account) statusWithoutRepeats(now time.Time) push.AccountStatus {
	status := a.Status(now)
	for i := range status.Registrations {
		if st := &status.Registrations[i]; a.hasOnlyRepeats(*st) {
			*st = push.RegistrationStatus{Registration: st.Registration, Unread: st.Unread}
		}
	}
	return status
}
