package trace

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file handles what a recording lacks. If its first lines are missing, the
// replay guesses the state of the accounts from the recorded decisions.
//
// A recording also lacks the notifications from before its first line, and what
// the server has read from its Keeper after a restart. Without them, the replay
// would show an accepted notification as waiting. So it excludes such an
// account from the comparison, and reports its verdicts and publishes as they
// were recorded.

// beginWithoutConfig starts a trace without a config line, or one whose first
// lines are missing.
func (r *Replay) beginWithoutConfig(rec *Record) error {
	c := &Config{Started: rec.At}
	if rec.inRecordingOnly() {
		c.Replies = "recorded"
	}
	err := r.configure(c)
	r.started = 0 // any later config line begins another recording
	r.startMissing = rec.inRecordingOnly()
	return err
}

// inRecordingOnly reports whether the line has content that only recordings
// have.
func (rec *Record) inRecordingOnly() bool {
	return rec.Decided != nil || rec.Sent != nil || rec.Account != nil || rec.Dropped != nil ||
		rec.Reply != nil && rec.Reply.Outcome != ""
}

// addMissingState adds registrations and sessions to an account if the first
// lines of a recording are missing. It derives them from the recorded decision.
func (r *Replay) addMissingState(a *account, rec *Record, now time.Time) {
	if !r.startMissing || rec.Decided == nil {
		return
	}
	g := guess{AccountStatus: a.Status(now)}
	id := rec.Event.Subject().ID
	knowsSession := canNotify(rec.Type)
	var own push.Key // the registration of the event's session
	for i := range rec.Decided.Verdicts {
		v := &rec.Decided.Verdicts[i]
		if v.Reason == push.ReasonUnknownSession.String() {
			knowsSession = false
		}
		if v.Key == (push.Key{}) {
			continue
		}
		g.addRegistration(v, now)
		switch v.Reason {
		case push.ReasonOtherSession.String(), push.ReasonUnbound.String():
		case push.ReasonLive.String(), push.ReasonHibernated.String():
			if id == "" {
				g.assumeSession(v.Key, v.Reason == push.ReasonHibernated.String())
			}
		default:
			own = cmp.Or(own, v.Key)
		}
	}
	if id != "" && knowsSession {
		// The event shows the actual session of the device, so remove the
		// assumed one.
		g.Sessions = slices.DeleteFunc(g.Sessions, func(s push.SessionStatus) bool {
			return s.ID != id && s.Bound == own && strings.HasPrefix(s.ID, assumedPrefix)
		})
		g.addSession(id, own, rec.Type == "stanza-queued" || rec.Type == "hibernation-end")
	}
	if g.added {
		a.Account = restore(&g.AccountStatus, r.policy, now)
		a.startUnknown = true
		r.excludeAccount(a)
	}
}

// guess is the state that an account must have had, according to a recorded
// decision.
type guess struct {
	push.AccountStatus
	added bool // the state has something that the replay did not know
}

// assumedPrefix begins the ID of a session that no line has named.
const assumedPrefix = "before "

// addRegistration adds the registration of a verdict, unless it is known.
func (g *guess) addRegistration(v *RecordedVerdict, now time.Time) {
	if hasRegistration(g.Registrations, v.Key) {
		return
	}
	reg := push.Registration{Account: g.Account, Key: v.Key, Enabled: now}
	if v.Reason == push.ReasonDisabled.String() {
		reg.Health.Disabled = now
	} else {
		reg.Health.Succeeded = now
	}
	g.Registrations = append(g.Registrations, push.RegistrationStatus{Registration: reg})
	g.added = true
}

// assumeSession adds a session for a registration, unless one is bound to it.
func (g *guess) assumeSession(k push.Key, hibernated bool) {
	isBound := func(s push.SessionStatus) bool { return s.IsBound && s.Bound == k }
	if !slices.ContainsFunc(g.Sessions, isBound) {
		g.addSession(assumedPrefix+k.Service+" "+k.Node, k, hibernated)
	}
}

// addSession adds a session that is bound to k, unless it is known.
func (g *guess) addSession(id string, k push.Key, hibernated bool) {
	if findSession(g.Sessions, id) != nil {
		return
	}
	s := push.SessionStatus{ID: id, Bound: k, IsBound: k != (push.Key{}), Hibernated: hibernated}
	g.Sessions = append(g.Sessions, s)
	g.added = true
}

// excludeAccount excludes an account from the comparison with the recording.
func (r *Replay) excludeAccount(a *account) {
	a.excluded = true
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

// maxStanzaIDs limits account.stanzas. By default, a server remembers no more
// stanzas than that for a device (Policy.Remember).
const maxStanzaIDs = 1024

// addStanzas adds the stanzas of ev to a.stanzas. It reports whether one of
// them is new there.
func (a *account) addStanzas(ev push.Event) bool {
	if len(a.stanzas) >= maxStanzaIDs {
		return false
	}
	if a.stanzas == nil {
		a.stanzas = make(map[string]bool)
	}
	known := len(a.stanzas)
	for _, st := range Stanzas(ev) {
		a.stanzas[st.ID] = true
	}
	return len(a.stanzas) > known
}

// reportsArrival reports whether a host raises ev when its stanza arrives. Other
// events can repeat a stanza from before the recording.
func reportsArrival(ev push.Event) bool {
	switch ev.(type) {
	case push.ArchiveAdded, push.RoomMessage, push.StanzaQueued:
		return true
	default:
		return false
	}
}

// maxLogDelay is how long a cluster's log usually takes at most for a publish.
const maxLogDelay = time.Second

// beganBefore reports whether the publish began before the last events of n.
// The argument age is the time since the newest of these events. A cluster's
// node reports a publish only when its log has it, and can decide further
// events meanwhile.
func (s *Sent) beganBefore(n *push.Notification, age time.Duration) bool {
	if age > maxLogDelay {
		return false
	}
	count := len(s.Events)
	return 0 < count && count < len(n.Events) && slices.Equal(s.Events, n.Events[:count])
}

// copyTo gives n the recorded class and numbers.
func (s *Sent) copyTo(n *push.Notification) {
	n.Account = s.User
	n.Key = s.Key
	n.Count = s.Count
	n.Try = s.Try
	n.Events = s.Events
	_ = n.Class.UnmarshalText([]byte(s.Class)) // a later version can have other classes
}

// adoptVerdicts replaces the verdicts of d by the recorded ones. It adds the
// stanzas that notify only in the replay to a.repeats.
func (a *account) adoptVerdicts(d *push.Decision, recorded *Recorded) {
	var reason push.Reason
	var verdicts []push.Verdict
	for _, was := range recorded.Verdicts {
		v := push.Verdict{
			Key: was.Key, Notify: was.Notify, Detail: was.Detail,
			Stanzas: was.Stanzas, Count: was.Count,
		}
		_ = v.Class.UnmarshalText([]byte(was.Class))
		_ = v.Rule.UnmarshalText([]byte(was.Rule))
		err := v.Reason.UnmarshalText([]byte(was.Reason))
		if err != nil || v.Reason.Notifies() != (v.Notify && v.Service != "") {
			return // the line is damaged, or has a token of a later version
		}
		if v.Service == "" {
			reason = v.Reason
		} else {
			verdicts = append(verdicts, v)
		}
	}
	if a.repeats == nil {
		a.repeats = make(map[push.Key]int)
	}
	for _, v := range d.Verdicts {
		a.repeats[v.Key] += v.Count
	}
	for _, v := range verdicts {
		a.repeats[v.Key] = max(a.repeats[v.Key]-v.Count, 0)
	}
	d.Reason = reason
	d.Verdicts = verdicts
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
