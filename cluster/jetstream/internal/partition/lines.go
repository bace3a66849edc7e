package partition

import (
	"slices"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/base/words"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// This file combines the reports of a room's line. Each node knows only which
// of its own clients are in the room, and under which nicknames. So a line is
// left to a device's node if that node reports the same line for the device.
// A table of occupants would not do, because a stale entry would silence it.
//
// There are these limits:
//
//   - If the room adds no stanza-ids, each node's report has another ID. A
//     device without a session then rings for each of them.
//   - If the user's clients have different nicknames, the phone's node can
//     report a line before the other nickname is known. Her own line then rings
//     a sleeping phone, unless the room has occupant-ids. A mention of that
//     nickname rings an open phone.

// combineLine implements combine for a room's line.
func (s *State) combineLine(a *account, d *Decided, line push.RoomMessage, out *Out) {
	st := &line.Stanza
	if len(a.locations) == 0 || !usesInfo(st) { // no other report will matter
		s.endWaitsOfChat(a, d.Event, out)
		s.handle(a, d, out)
		return
	}
	key := keyOf(st)
	r := s.mergeReports(a, key, &line)
	a.infos.forget(key)
	a.infos.remember(key, r, s.now)
	d.Event = line
	s.endWaits(a, out, func(w *wait) bool { return w.isCopy(key) })
	s.updateWaitingLines(a, key, &r, out)
	s.endWaitsOfChat(a, d.Event, out)

	w := s.newWait(a, d, st)
	w.Message.Room = true
	w.Message.Joined = line.Joined
	check := lineCheck{state: s, account: a, wait: w, joined: r.Joined, mayWait: true}
	check.decide(d, push.Facts{}, out)
}

// mergeReports adds to a line what its earlier reports have said, and returns
// what all of them say.
func (s *State) mergeReports(a *account, key uint64, line *push.RoomMessage) report {
	st := &line.Stanza
	var joined []string
	// Without a stanza-id, an old line can have the same key.
	g := a.infos.find(key)
	if g != nil && (!hasChosenID(st) || s.now.Sub(g.At) < timing.OtherReport) {
		if !mayMentionOthers(st, g.Report.Info) {
			joined = slices.Clip(g.Report.Joined)
		}
		// The user's own line reads the room. It must do so only once, and not
		// after an answer that another node has already reported.
		if hasNick(g.Report.Info, addr.Resource(st.From)) || !a.infos.isLatest(key) {
			st.Automatic = true
		}
		g.Report.addTo(st)
	}
	for _, id := range line.Joined {
		if !st.History && !slices.Contains(joined, id) {
			joined = append(joined, id)
		}
	}
	return report{Info: st.Info, Hidden: hiddenNick(st), Joined: joined}
}

// hiddenNick returns report.Hidden for a line.
func hiddenNick(st *push.Stanza) string {
	const rest = "…"
	text := hiddenOf(st)
	if text == "" {
		return ""
	}
	for _, nick := range nicksOf(st.Info) {
		if words.Has(text, nick) {
			return rest + nick
		}
	}
	return rest
}

// mayMentionOthers reports whether st may mention a nickname of the user that
// known lacks. A node with that Info may have kept its devices silent.
func mayMentionOthers(st *push.Stanza, known *push.ChatInfo) bool {
	d := st.Details
	refersToSomebody := d != nil && (len(d.Mentions) > 0 || d.Reply != push.ReplyTo{})
	return slices.ContainsFunc(nicksOf(st.Info), func(nick string) bool {
		if hasNick(known, nick) {
			return false
		}
		return refersToSomebody || words.Has(st.Body, nick) || words.Has(hiddenOf(st), nick)
	})
}

// updateWaitingLines passes the reports r to the waits of the line with a key.
func (s *State) updateWaitingLines(a *account, key uint64, r *report, out *Out) {
	isLine := func(w *wait) bool { return w.Message.Room && w.Key == key }
	learnsNick := func(w *wait) bool {
		return isLine(w) && w.lacksNick() && len(nicksOf(r.Info)) > 0
	}
	for w, ok := a.takeWait(learnsNick); ok; w, ok = a.takeWait(learnsNick) {
		s.decideLineAgain(a, w, true, out)
	}
	// If all its devices get the line in their sessions, a wait is dropped.
	a.waits = slices.DeleteFunc(a.waits, func(w wait) bool {
		isMissing := func(id string) bool { return !slices.Contains(r.Joined, id) }
		return isLine(&w) && len(w.Awaited) > 0 && !slices.ContainsFunc(w.Awaited, isMissing)
	})
}

// lacksNick reports whether the node of a line has no client in the room, and
// knows no nickname of the user. The line may then be her own, and any text
// counts as a mention.
func (w *wait) lacksNick() bool {
	return len(w.Message.Joined) == 0 && len(nicksOf(w.stanza().Info)) == 0
}

// decideLineAgain makes another Decision on a line that has waited. If mayWait
// is set, the line can wait again, but not for longer than it would have.
func (s *State) decideLineAgain(a *account, w wait, mayWait bool, out *Out) {
	check := lineCheck{state: s, account: a, wait: w, mayWait: mayWait}
	check.wait.Awaited = nil
	st := check.wait.stanza()
	if g := a.infos.find(w.Key); g != nil {
		g.Report.addTo(st)
		check.joined = g.Report.Joined
	}
	st.Automatic = true // the line may be her own, and must not read later ones
	d := w.addDecided(s.now, out)
	d.Event = check.wait.Message.event()
	// See decideAgain for the devices with a hibernated session.
	check.decide(d, push.Facts{Elsewhere: a.hibernated(s.now)}, out)
}

// A lineCheck makes one Decision on a line.
type lineCheck struct {
	state   *State
	account *account
	wait    wait     // has the line; it begins if a device must wait
	joined  []string // report.Joined of the line
	mayWait bool

	sessions []push.SessionStatus // of the account; nil until they are needed
	waits    bool                 // a device must wait
}

// decide is like State.decide, and sets facts.Veto and facts.OtherNode.
func (c *lineCheck) decide(d *Decided, facts push.Facts, out *Out) {
	s, a := c.state, c.account
	facts.Veto = s.vetoFor(d.vetoes)
	endsCall := c.wait.stanza().Content == push.ContentCallEnd // ringing must stop
	if slices.ContainsFunc(a.locations, c.isElsewhere) && !endsCall {
		c.mayWait = c.mayWait && len(a.waits) < maxWaits
		facts.OtherNode = c.otherNode
	}
	s.decide(a, d, facts, out)
	if c.waits {
		a.waits = append(a.waits, c.wait)
	}
}

// isElsewhere reports whether a session is on another node than the line.
func (c *lineCheck) isElsewhere(h location) bool { return h.Origin.Node != c.wait.Origin.Node }

// otherNode implements push.Facts.OtherNode.
func (c *lineCheck) otherNode(k push.Key) push.Reason {
	ss := c.sessionElsewhere(k)
	if ss != nil && slices.Contains(c.joined, ss.ID) {
		return push.ReasonOtherSession
	}
	switch {
	case !c.mayWait:
		return push.ReasonNone
	case c.wait.lacksNick() && slices.ContainsFunc(c.account.locations, c.isInRoomElsewhere):
	// A sleeping phone that is in no room cannot join one meanwhile.
	case ss != nil && (!ss.Hibernated || c.account.InRoom(ss.ID)):
		c.wait.Awaited = append(c.wait.Awaited, ss.ID)
	default:
		return push.ReasonNone
	}
	c.waits = true
	return push.ReasonAwaitingNode
}

func (c *lineCheck) isInRoomElsewhere(h location) bool {
	return c.isElsewhere(h) && c.account.InRoom(h.ID)
}

// sessionElsewhere returns the session that is bound to a registration, if it
// is on another node than the line. Otherwise it returns nil.
func (c *lineCheck) sessionElsewhere(k push.Key) *push.SessionStatus {
	if c.sessions == nil {
		c.sessions = c.account.Status(c.state.now).Sessions
	}
	for i := range c.sessions {
		ss := &c.sessions[i]
		if !ss.IsBound || ss.Bound != k {
			continue
		}
		if h := c.account.location(ss.ID); h != nil && c.isElsewhere(*h) {
			return ss
		}
	}
	return nil
}
