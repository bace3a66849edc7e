package pushhost

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file repairs what failed events have left wrong. An event fails if a
// cluster does not answer, or if too many events wait for the Store.
//
// The failed events are not kept, because an outage can last for long. Instead,
// the Engine is told again what the sessions are like now. And the latest lost
// message of each chat is raised as an offline message, which notifies the
// devices that it has not notified yet.

// losses is the part of accountState that this file uses.
type losses struct {
	// stale is set if the Engine may be wrong about the sessions.
	stale bool
	// unclosed contains the sessions whose SessionClose has failed.
	unclosed []*Session
	// lost contains important stanzas of failed events, oldest first.
	lost []push.Stanza
	// repairAt is the time of the next try, or zero.
	repairAt time.Duration
}

const (
	// repairEvery is the time between two tries.
	repairEvery = 5 * time.Second
	// repairFor limits the tries, counted from the last failure.
	repairFor = 24 * time.Hour
	// maxLost limits losses.lost, and maxAllLost its sum for all accounts.
	maxLost, maxAllLost = 64, 1 << 16
)

// lose records that a step has failed. a.mu must be held.
func (a *accountState) lose(s *step, err error) {
	a.failure, a.failedAt = err, a.host.now()
	a.planRepair() // it also keeps the account for Host.Wait
	if errors.Is(err, push.ErrClosed) || errors.Is(err, push.ErrEvent) {
		return
	}
	// An Engine of package push refuses no event that changes a session.
	refused := errors.Is(err, push.ErrStore)
	if !(refused && a.host.local != nil) && (s.event == nil || s.event.Subject().ID != "") {
		a.stale = true
	}
	// The Engine can only know the oldest of these sessions.
	if s.closes != nil && len(a.unclosed) < 2*maxSessions {
		a.unclosed = append(a.unclosed, s.closes)
	}
	if refused || err == errDropped || errors.Is(err, context.DeadlineExceeded) {
		for _, st := range stanzasOf(s.event) {
			a.keepLost(st)
		}
	}
}

// stanzasOf returns the stanzas of an event.
func stanzasOf(ev push.Event) []push.Stanza {
	switch ev := ev.(type) {
	case push.ArchiveAdded:
		return []push.Stanza{ev.Stanza}
	case push.Offline:
		return []push.Stanza{ev.Stanza}
	case push.RoomMessage:
		return []push.Stanza{ev.Stanza}
	case push.StanzaQueued:
		return []push.Stanza{ev.Stanza}
	case push.AckDelayed:
		return ev.Stanzas
	case push.HibernationStart:
		return ev.Stanzas
	default:
		return nil
	}
}

// keepLost adds st to a.lost if it can alert the user. It replaces an earlier
// stanza of the same chat. a.mu must be held.
func (a *accountState) keepLost(st push.Stanza) {
	if st.Class == push.ClassPlain || st.History || st.Held || isOwn(a.jid, &st) {
		return
	}
	st.Class, st.XML = push.ClassImportant, "" // a call is missed by now
	chat := st.Chat(a.jid)
	switch i := slices.IndexFunc(a.lost, func(o push.Stanza) bool { return o.Chat(a.jid) == chat }); {
	case i >= 0:
		a.lost = slices.Delete(a.lost, i, i+1)
	case len(a.lost) < maxLost && a.host.lost.Load() < maxAllLost:
		a.host.lost.Add(1)
	default:
		return
	}
	st.ID = strings.Clone(st.ID)
	a.lost = append(a.lost, st)
}

// planRepair plans the next try. a.mu must be held.
func (a *accountState) planRepair() {
	if a.repairAt == 0 {
		a.repairAt = a.host.now() + repairEvery
		a.tickBy(a.repairAt)
	}
}

// startRepair adds a step that makes the next try. a.mu must be held.
func (a *accountState) startRepair() {
	a.repairAt = 0
	switch {
	case a.host.now()-a.failedAt > repairFor:
		a.host.lost.Add(-int64(len(a.lost)))
		a.losses = losses{}
	case a.running: // the last try may still fail
		a.planRepair()
	case a.stale || len(a.lost) > 0:
		a.planRepair()
		a.post(step{build: func() push.Event {
			if now := a.host.now(); a.repairSessions(now, nil) {
				a.raiseLost(now)
			}
			return nil
		}})
	}
}

// repairSessions tells the Engine the state of all sessions if a.stale is set,
// and reports whether the Engine knows it now. It is called by steps. The
// arguments are the fields of the running step.
//
// Pending steps then repeat some changes, but they end in the same state.
func (a *accountState) repairSessions(posted time.Duration, closes *Session) bool {
	h := a.host
	if h.closed.Load() || h.local == nil && h.now() >= posted+eventTimeout {
		return false // a cluster ends the sessions of a node that leaves
	}
	a.mu.Lock()
	if !a.stale {
		a.mu.Unlock()
		return true
	}
	var events []push.Event
	for _, s := range a.unclosed {
		events = append(events, push.SessionClose{Session: s.id})
	}
	// The last events of sessions that have ended can still be pending.
	sessions := []*Session{closes}
	for i := range a.pending {
		sessions = append(sessions, a.pending[i].closes)
	}
	for _, s := range append(sessions, a.sessions...) {
		if s != nil {
			events = append(events, s.restoredEvent(),
				push.SessionPresence{Session: s.id, Away: s.away, DoNotDisturb: s.dnd})
		}
	}
	closed := len(a.unclosed)
	a.stale = false
	a.mu.Unlock()

	failed := slices.ContainsFunc(events, func(ev push.Event) bool { return isFailure(h.handle(ev, posted)) })
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stale = a.stale || failed; !failed {
		a.unclosed = slices.Delete(a.unclosed, 0, min(closed, len(a.unclosed)))
	}
	return !failed
}

// raiseLost raises the stanzas in a.lost. It is called by steps.
func (a *accountState) raiseLost(posted time.Duration) {
	a.mu.Lock()
	lost := a.lost
	a.lost = nil
	a.host.lost.Add(-int64(len(lost)))
	a.mu.Unlock()
	for len(lost) > 0 && !isFailure(a.host.handle(push.Offline{Account: a.jid, Stanza: lost[0]}, posted)) {
		lost = lost[1:]
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, st := range lost {
		a.keepLost(st)
	}
}
