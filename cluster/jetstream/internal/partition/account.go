package partition

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/deadline"
)

// account combines a push.Account with the nodes that have its sessions.
type account struct {
	deadline.Item          // for State.queue
	idleItem      idleItem // for State.idleQueue
	name          string
	*push.Account
	registered bool // the account has registrations
	// locations contains the sessions of the account, each with its node.
	locations []location
	// recent contains the recent messages that did not notify a device because
	// of its session, oldest first. See recent.go.
	recent []recentMessage
	// lost contains sessions that were closed because their node seemed dead.
	// If such a session is still open, it gets its registration back.
	lost []lostSession
}

// idleItem is an element of State.idleQueue.
type idleItem struct {
	deadline.Item
	a *account
}

// location describes a session and the node that has it.
type location struct {
	ID     string
	JID    string
	Origin Origin
	// Left contains the nodes that had the session before. A node is removed
	// when it has confirmed that it no longer has the session. Until then, its
	// events of the session may be outdated.
	Left []departure
	// Since is the number of the event with which the session's connection
	// began or ended. Earlier messages were not left to this connection.
	Since uint64
}

// departure describes the move of a session from a node to another one.
type departure struct {
	Node string
	At   time.Time
	// Incarnation and Number identify the newest batch of the node that was in
	// the log when the session moved.
	Incarnation, Number uint64
}

// moveTo records that the session has moved to another node. The parameter last
// is the newest batch from the previous node.
func (h *location) moveTo(to Origin, last *lastBatch, now time.Time) {
	h.confirmLeft(to.Node)
	l := departure{Node: h.Origin.Node, At: now}
	if last != nil {
		l.Incarnation, l.Number = last.Incarnation, last.Number
	}
	h.Left = append(slices.DeleteFunc(h.Left, func(l departure) bool {
		return now.Sub(l.At) >= timing.Leaving
	}), l)
	h.Origin = to
}

// confirmLeft records that a node has confirmed that it no longer has the
// session.
func (h *location) confirmLeft(node string) {
	h.Left = slices.DeleteFunc(h.Left, func(l departure) bool { return l.Node == node })
}

// returned reports whether the event d, a HibernationEnd, shows that the
// session has returned to a former node. That node may not know that the
// session was on another node in the meantime.
//
// The event must have been raised after the session had moved away. At that
// time, one batch of the node may have been in flight, and more events may have
// been waiting for the next batch. So d must be in a later batch than these
// two.
func (h *location) returned(d *Decided) bool {
	return slices.ContainsFunc(h.Left, func(l departure) bool {
		return l.Node == d.Origin.Node && l.Number > 0 && l.Incarnation == d.Origin.Incarnation &&
			d.Batch > l.Number+2
	})
}

// hasLeft reports whether the session has moved away from a node that has not
// confirmed this yet.
func (h *location) hasLeft(node string, now time.Time) bool {
	return h != nil && slices.ContainsFunc(h.Left, func(l departure) bool {
		return l.Node == node && now.Sub(l.At) < timing.Leaving
	})
}

// lostSession describes a session that was closed because its node seemed dead.
type lostSession struct {
	At      time.Time
	Session push.SessionRestored
}

// maxLost limits account.lost. If the list is full, the oldest session is
// removed.
const maxLost = 8

func (a *account) location(id string) *location {
	for i := range a.locations {
		if a.locations[i].ID == id {
			return &a.locations[i]
		}
	}
	return nil
}

// dropOld removes old elements from the lists recent and lost.
func (a *account) dropOld(s *State) {
	now, since := s.now, s.now.Add(-timing.Recent)
	// The time of the pause does not count, because perhaps no owner has
	// checked for dead nodes.
	if now.Sub(s.pause.To) < timing.Recent {
		since = s.pause.From.Add(-timing.Recent)
	}
	for len(a.recent) > 0 && a.recent[0].At.Before(since) {
		a.recent[0] = recentMessage{}
		a.recent = a.recent[1:]
	}
	if len(a.recent) == 0 {
		a.recent = nil // frees the array
	}
	for len(a.lost) > 0 && now.Sub(a.lost[0].At) > timing.Lost {
		a.lost = a.lost[1:]
	}
}

// idle reports whether the account has nothing except registrations. It can
// then be packed.
func (a *account) idle(now time.Time) bool {
	return len(a.locations) == 0 && len(a.lost) == 0 && len(a.recent) == 0 && a.Idle(now)
}
