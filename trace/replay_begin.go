package trace

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// Most functions in this file handle incomplete recordings: the first lines of
// a recording can be missing, and notifications can have been pending when it
// began. The method Try replays a recording with another policy.

// Try makes the replay use another policy. The function change is called with
// the recorded policy, and modifies it. Call Try before the first Step. The
// replay then ignores the recorded publishes. It publishes when the policy
// requires, and every publish succeeds at once.
func (r *Replay) Try(change func(p *push.Policy)) { r.changePolicy = change }

// inRecordingOnly reports whether the line has content that only recordings
// have.
func (rec *Record) inRecordingOnly() bool {
	return rec.Decided != nil || rec.Sent != nil || rec.Account != nil || rec.Dropped != nil ||
		rec.Reply != nil && rec.Reply.Outcome != ""
}

// beginWithoutConfig starts a trace without a config line, or one whose first
// lines are missing.
func (r *Replay) beginWithoutConfig(rec *Record, now time.Time) error {
	r.begun = true
	r.startMissing = rec.inRecordingOnly()
	if r.startMissing {
		r.replies = recordedPublishes
	}
	if r.changePolicy != nil {
		p := *r.policy
		r.changePolicy(&p)
		if err := p.Validate(); err != nil {
			return fmt.Errorf("policy: %w", err)
		}
		r.policy = &p
		r.replies = alwaysAccepted
	}
	if r.observer.Started != nil {
		r.observer.Started(now, "", *r.policy)
	}
	return nil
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

// Waiting returns the accounts with pending notifications or publishes in
// flight, ordered by name.
func (r *Replay) Waiting() (all []push.AccountStatus) {
	for _, name := range slices.Sorted(maps.Keys(r.accounts)) {
		if rs := r.accounts[name].Waiting(); rs != nil {
			all = append(all, push.AccountStatus{Account: name, Registrations: rs})
		}
	}
	return all
}

// Registrations returns the registrations of all accounts, ordered by account,
// and their number by state.
func (r *Replay) Registrations() (all []push.Registration, c push.RegistrationCounts) {
	for _, name := range slices.Sorted(maps.Keys(r.accounts)) {
		for _, reg := range r.accounts[name].Registrations() {
			all = append(all, reg)
			c.Add(reg.Health)
		}
	}
	return all, c
}

// excludeAccount excludes an account from the comparison with the recording.
func (r *Replay) excludeAccount(a *account) {
	if !a.excluded {
		a.excluded = true
		r.incomparable++
	}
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
