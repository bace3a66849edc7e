// Package partition implements the protocol of the cluster without the network.
// The accounts are divided into partitions. Each partition has a log, a State
// that is computed from the log, and an owner that publishes.
//
// The log contains all data that decisions depend on. Nodes append the events
// that they accept, in batches. The owner appends a record when it starts a
// publish, when a publish has ended, and when a node is dead. The same log
// leads to the same State on every machine.
//
// A new owner appends a Claim. With each record, an owner sends the position of
// the newest record that it knows. The log accepts the record only if there is
// no newer one. So after the Claim, the log rejects all records of the former
// owner. The new owner reads the newest snapshot and the log after it, and
// continues from there.
//
// A publish starts when its Begin is in the log, and ends when its End is in
// the log. So a publish is only repeated if its owner fails between the two.
//
// The package has no clock, goroutines, locks or I/O. The caller passes the
// time and the events to State and Owner, which tell it what to do. So the
// tests can run the same code in a simulation, without JetStream.
package partition

import (
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/deadline"
)

// Ref identifies a registration.
type Ref struct {
	Account string
	Key     push.Key
}

// Compare orders Refs.
func (r Ref) Compare(o Ref) int {
	return cmp.Or(cmp.Compare(r.Account, o.Account), r.Key.Compare(o.Key))
}

// Decided is an event with its Decision.
type Decided struct {
	// Number identifies the event in this partition. Later events have higher
	// numbers.
	Number   uint64
	At       time.Time
	Event    push.Event
	Decision push.Decision
	Origin   Origin // the node that accepted the event
	Batch    uint64 // the number of the batch that contains the event
	Index    int    // the position of the event in the batch
	// Wanted is set if the node waits for the Decision.
	Wanted bool
	// Shown is set if a former owner has probably passed the Decision to
	// World.Show.
	Shown bool
}

// Affected describes effects on an account that were not caused by an event.
type Affected struct {
	Account string
	At      time.Time
	Effects push.Effects
}

// Out contains the results of calls of State's methods, in order.
type Out struct {
	Decided  []Decided
	Affected []Affected
	Advice   []Advice
	// Moved contains sessions that their node must forget. Either the client
	// has resumed the session on another node, or the session has ended and the
	// host did not report that.
	Moved []Moved
	// Ready contains registrations with a notification that can be sent.
	Ready []Ref
	// Changed contains accounts whose registrations have changed.
	Changed []string
	// Resent is set after a Claim. It is the number of publishes that the
	// former owner has started and whose result is unknown.
	Resent int
}

// Advice is a push.Advice for a session, with the node that has the session.
type Advice struct {
	Node string
	push.Advice
}

// Moved describes a session that a node no longer has.
type Moved struct {
	Node    string
	Session push.SessionID
}

// State is the state of a partition, computed from its log. It is not safe for
// simultaneous use.
type State struct {
	// Seq is the sequence number of the last processed batch or Claim.
	Seq    uint64
	policy *push.Policy
	veto   func(r *push.Registration, st push.Stanza) string
	now    time.Time
	pause  pause
	owner  Origin
	// lastBatches contains the newest batch of each node, by the node's name.
	lastBatches map[string]*lastBatch
	accounts    map[string]*account
	// packed contains the accounts that only have registrations, encoded by
	// pack to save memory. They are not in accounts.
	packed map[string][]byte
	// queue contains the accounts with a pending action, ordered by the time of
	// that action.
	queue deadline.Queue[*account]
	// idleQueue contains the accounts that may be idle soon, ordered by the
	// time at which to check that. Idle accounts are packed.
	idleQueue deadline.Queue[*idleItem]
	ready     map[Ref]bool // registrations with a notification that can be sent
	inFlight  map[Ref]bool // registrations with a publish in progress
}

// pause describes the last period of more than pauseAfter without messages in
// the log. Perhaps no node was running in that period.
type pause struct{ From, To time.Time }

const pauseAfter = time.Minute

// lastBatch identifies the newest batch of a node.
type lastBatch struct {
	Incarnation, Number uint64
}

// New returns the State of an empty log.
func New(policy *push.Policy, veto func(r *push.Registration, st push.Stanza) string) *State {
	return &State{
		policy: policy, veto: veto, lastBatches: make(map[string]*lastBatch),
		accounts: make(map[string]*account), packed: make(map[string][]byte),
		ready: make(map[Ref]bool), inFlight: make(map[Ref]bool),
	}
}

// Now returns the time of the State.
func (s *State) Now() time.Time { return s.now }

// Next returns when Advance must be called next. Zero means never.
func (s *State) Next() time.Time { return s.queue.Next() }

// account returns the account with the given name. If there is none, account
// returns nil, or creates the account if create is set.
func (s *State) account(name string, create bool) *account {
	if a := s.accounts[name]; a != nil {
		return a
	}
	packed, known := s.packed[name]
	if !known && !create {
		return nil
	}
	var a *account
	if known {
		a = s.unpack(name, packed)
		delete(s.packed, name)
	} else {
		a = &account{name: name, Account: push.NewAccount(name, s.policy, nil)}
	}
	a.idleItem.a = a
	s.accounts[name] = a
	return a
}

// settle must be called after each change of an account. It schedules the next
// action of the account. If nothing is left to do for the account, settle packs
// it, or removes it if it has no registrations.
func (s *State) settle(a *account, out *Out) {
	if a.idle(s.now) {
		s.queue.Set(a, time.Time{})
		s.idleQueue.Set(&a.idleItem, time.Time{})
		delete(s.accounts, a.name)
		if a.registered {
			s.packed[a.name] = a.pack()
		}
		return
	}
	next, rest := a.Next(), time.Time{}
	if _, at := a.Overdue(s.now); !at.IsZero() && (next.IsZero() || at.Before(next)) {
		next = at
	}
	if next.IsZero() && (len(a.locations) == 0 || len(a.recent) > 0) {
		rest = s.now.Add(time.Minute)
	}
	s.queue.Set(a, next)
	s.idleQueue.Set(&a.idleItem, rest)
}

// addDue adds to out.Ready the registrations of an account whose notification
// is due now.
func (s *State) addDue(a *account, eff *push.Effects, out *Out) {
	var buf [4]push.Key
	for _, k := range a.Due(s.now, buf[:0], eff) {
		ref := Ref{a.name, k}
		s.ready[ref] = true
		out.Ready = append(out.Ready, ref)
	}
}

// addEffects adds the effects of an event to out. These are advice for
// sessions, and the account if its registrations have changed.
func (s *State) addEffects(a *account, eff *push.Effects, out *Out) {
	for _, ad := range eff.Advice {
		if h := a.location(ad.Session.ID); h != nil {
			out.Advice = append(out.Advice, Advice{h.Origin.Node, ad})
		}
	}
	if len(eff.Changes) > 0 {
		a.registered = len(a.Registrations()) > 0
		out.Changed = append(out.Changed, a.name)
	}
	for i := range eff.Changes {
		if c := &eff.Changes[i]; c.Kind == push.ChangeRemoved {
			delete(s.ready, Ref{a.name, c.Key})
		}
	}
}

// addAffected adds effects to out that were not caused by an event.
func (s *State) addAffected(a *account, eff push.Effects, out *Out) {
	if len(eff.Changes)+len(eff.Advice)+len(eff.Drops) > 0 {
		s.addEffects(a, &eff, out)
		out.Affected = append(out.Affected, Affected{a.name, s.now, eff})
	}
}

// Advance moves the time of the State forward. It carries out the actions that
// become due, in order and each at its own time.
//
// Later owners must be able to repeat the call when they read the log. So
// Advance must only be called for a batch or a record, or at the time of Next.
// In the last case, the owner writes a Tick to the log.
func (s *State) Advance(to time.Time, out *Out) {
	if to.Sub(s.now) > pauseAfter {
		s.pause = pause{s.now, to}
	}
	for {
		at, rest := s.queue.Next(), s.idleQueue.Next()
		isRest := at.IsZero() || !rest.IsZero() && rest.Before(at)
		if isRest {
			at = rest
		}
		if at.IsZero() || at.After(to) {
			break
		}
		if at.After(s.now) {
			s.now = at
		}
		if isRest {
			r, _ := s.idleQueue.Pop(at)
			r.a.Prune(s.now)
			r.a.dropOld(s)
			s.settle(r.a, out)
			continue
		}
		a, _ := s.queue.Pop(at)
		s.overdue(a, out)
		var eff push.Effects
		s.addDue(a, &eff, out)
		s.addAffected(a, eff, out)
		s.settle(a, out)
	}
	if to.After(s.now) {
		s.now = to
	}
}

// overdue creates events that the host should have raised by now. Either the
// host has not closed a hibernated session at the announced time, or it has not
// raised StanzaQueued for a stanza.
//
// Earlier versions of this program do not have this function. If a node with
// such a version becomes the owner, it learns from the log which publishes
// overdue has caused. It does not create overdue events itself.
func (s *State) overdue(a *account, out *Out) {
	for ev, _ := a.Overdue(s.now); ev != nil; ev, _ = a.Overdue(s.now) {
		d := Decided{At: s.now, Event: ev}
		if id := ev.Subject().ID; id != "" {
			if h := a.location(id); h != nil {
				d.Origin = h.Origin
			}
		}
		switch ev := ev.(type) {
		case push.SessionClose:
			if d.Origin != (Origin{}) {
				out.Moved = append(out.Moved, Moved{d.Origin.Node, ev.Session})
			}
			a.locations = slices.DeleteFunc(a.locations, func(h location) bool {
				return h.ID == ev.Session.ID
			})
		case push.StanzaQueued:
			d.Number = a.numberOf(ev.Stanza.ID)
		case push.ArchiveAdded:
			d.Number = a.numberOf(ev.Stanza.ID)
		}
		s.handle(a, &d, out)
		out.Decided = append(out.Decided, d)
	}
}

// Batch processes a batch. The parameter seq is the sequence number of the
// batch in the log, and at is the time at which the log stored it.
func (s *State) Batch(seq uint64, at time.Time, m *Batch, out *Out) {
	s.Advance(at, out)
	s.Seq = seq
	w := s.lastBatches[m.Node]
	if w == nil {
		w = &lastBatch{}
		s.lastBatches[m.Node] = w
	}
	if m.Incarnation < w.Incarnation || m.Incarnation == w.Incarnation && m.Number <= w.Number {
		// Either the node has repeated a batch that the State already includes,
		// or this is a late batch from a former incarnation of the node.
		return
	}
	w.Incarnation, w.Number = m.Incarnation, m.Number
	for i, ev := range m.Events {
		d := Decided{Number: seq*MaxEvents + uint64(i), At: s.now, Event: ev, Origin: m.Origin,
			Batch: m.Number, Index: i, Wanted: slices.Contains(m.Wanted, i)}
		if alone, ok := ev.(Alone); ok {
			s.notifiedAlone(alone, out)
			continue
		}
		if old, ok := ev.(Import); ok {
			s.importRegistrations(&d, old, out)
			out.Decided = append(out.Decided, d)
			continue
		}
		s.processEvent(&d, out)
		out.Decided = append(out.Decided, d)
	}
}

// notifiedAlone records the notifications that a node has sent while it could
// not reach the log. If the end of a session has reached the log late,
// notifiedAlone also repeats the Decisions that depended on the session.
func (s *State) notifiedAlone(ev Alone, out *Out) {
	a := s.account(ev.Account, false)
	if a == nil {
		return
	}
	for _, t := range ev.Told {
		a.Notified(t.Key, s.now, t.IDs...)
	}
	if ev.Late > 0 {
		s.decideAgain(a, s.now.Add(-ev.Late), func(push.Key) bool { return true }, out)
	}
	s.settle(a, out)
}

// importRegistrations adds the imported registrations that the account does not
// have yet.
func (s *State) importRegistrations(d *Decided, ev Import, out *Out) {
	a := s.account(ev.Account, true)
	d.Decision.Account = ev.Account
	list := a.Registrations()
	for _, r := range ev.Registrations {
		r.Account = ev.Account
		if !slices.ContainsFunc(list, func(has push.Registration) bool { return has.Key == r.Key }) {
			list = append(list, r)
		}
	}
	a.Load(list, s.now, &d.Decision.Effects)
	s.addEffects(a, &d.Decision.Effects, out)
	s.settle(a, out)
}

// processEvent makes the Decision on an event.
func (s *State) processEvent(d *Decided, out *Out) {
	subject := d.Event.Subject()
	a := s.account(subject.Account, createsAccount(d.Event))
	if a == nil {
		d.Decision.Account, d.Decision.Reason = subject.Account, push.ReasonNoRegistration
		if subject.ID != "" {
			d.Decision.Reason = push.ReasonUnknownSession
		}
		return
	}
	connection := a.location(subject.ID).since()
	if subject.ID != "" && !s.locateSession(a, d, out) {
		d.Decision.Account, d.Decision.Reason = subject.Account, push.ReasonUnknownSession
		return
	}
	s.notifyOfLost(a, d, connection, out)
	s.handle(a, d, out)
	s.keepRecent(a, d)
	if _, ok := d.Event.(push.AccountRemoved); ok {
		a.locations, a.recent, a.lost = nil, nil, nil
	}
	s.settle(a, out)
}

// handle passes an event to the account and adds the results to out.
func (s *State) handle(a *account, d *Decided, out *Out) {
	s.decide(a, d, out, s.veto)
}

// decide is like handle, but uses the given veto function.
func (s *State) decide(a *account, d *Decided, out *Out, veto func(*push.Registration, push.Stanza) string) {
	// A node checks Policy.AllowedServices before it writes a PushEnable to the
	// log. If the setting changes later, the registration must not be lost.
	facts := push.Facts{Now: s.now, Number: d.Number, Veto: veto, Confirmed: true}
	a.Handle(d.Event, facts, &d.Decision)
	if d.Decision.Reason == push.ReasonTooManySessions {
		a.forgetLocations(s.now)
	}
	s.addDue(a, &d.Decision.Effects, out)
	s.addEffects(a, &d.Decision.Effects, out)
}

// createsAccount reports whether ev creates the account if the State does not
// have it.
func createsAccount(ev push.Event) bool {
	switch ev.(type) {
	case push.SessionOpen, push.SessionRestored, push.PushEnable:
		return true
	default:
		return false
	}
}

// locateSession records which node has the session of an event. Normally, this
// is the node that sent the event. But if the session has moved to another node
// and the sender does not know that yet, locateSession returns false, and the
// event must be ignored.
func (s *State) locateSession(a *account, d *Decided, out *Out) bool {
	id := d.Event.Subject().ID
	h := a.location(id)
	// An empty Acknowledged confirms that the session has moved (see
	// Local.Moved).
	if ack, ok := d.Event.(push.Acknowledged); ok && len(ack.IDs) == 0 && (h == nil || h.Origin.Node != d.Origin.Node) {
		if h != nil {
			h.confirmLeft(d.Origin.Node)
		}
		return false
	}
	if h.hasLeft(d.Origin.Node, s.now) {
		switch ev := d.Event.(type) {
		case push.SessionOpen: // a new session with the same ID
		case push.HibernationEnd:
			if !h.returned(d) {
				return false
			}
		case push.SessionRestored:
			out.Moved = append(out.Moved, Moved{d.Origin.Node, ev.Session})
			return false
		default:
			return false
		}
	}
	switch ev := d.Event.(type) {
	case push.SessionOpen:
		s.setLocation(a, location{ID: id, JID: ev.JID, Origin: d.Origin, Since: d.Number})
	case push.SessionRestored:
		d.Event = a.completeSession(ev, s.now)
		is := location{ID: id, JID: ev.JID, Origin: d.Origin, Since: d.Number}
		if h != nil && h.Origin.Node == d.Origin.Node {
			is.Since = h.Since // the node only announces the session again
		}
		if h != nil && h.Origin.Node != d.Origin.Node {
			out.Moved = append(out.Moved, Moved{h.Origin.Node, ev.Session})
			is.Left, is.Origin = h.Left, h.Origin
			is.moveTo(d.Origin, s.lastBatches[h.Origin.Node], s.now)
		}
		s.setLocation(a, is)
	case push.SessionClose:
		if h != nil && h.Origin.Node != d.Origin.Node {
			return false
		}
		a.locations = slices.DeleteFunc(a.locations, func(h location) bool { return h.ID == id })
		a.lost = slices.DeleteFunc(a.lost, func(l lostSession) bool { return l.Session.Session.ID == id })
	default:
		if h != nil {
			if _, resumed := ev.(push.HibernationEnd); resumed || h.Origin.Node == d.Origin.Node {
				if h.Origin.Node != d.Origin.Node {
					out.Moved = append(out.Moved, Moved{h.Origin.Node, d.Event.Subject()})
					h.moveTo(d.Origin, s.lastBatches[h.Origin.Node], s.now)
				}
				h.Origin = d.Origin
			}
			switch ev.(type) {
			case push.HibernationStart, push.HibernationEnd:
				h.Since = d.Number
			}
			break
		}
		// Perhaps the session was closed because its node seemed dead. But it
		// is still open, on the same node or on another one.
		i := slices.IndexFunc(a.lost, func(l lostSession) bool { return l.Session.Session.ID == id })
		if i < 0 {
			break
		}
		back := Decided{Number: d.Number, At: s.now, Event: a.lost[i].Session, Origin: d.Origin}
		s.setLocation(a, location{ID: id, JID: a.lost[i].Session.JID, Origin: d.Origin, Since: d.Number})
		s.handle(a, &back, out)
		out.Decided = append(out.Decided, back)
	}
	return true
}

// completeSession adds information about a session to ev, with which a node
// announces the session. The State may know more about the session than the
// node, because the log contains every push-enable.
func (a *account) completeSession(ev push.SessionRestored, now time.Time) push.SessionRestored {
	known := push.SessionRestored{}
	if i := slices.IndexFunc(a.lost, func(l lostSession) bool { return l.Session.Session == ev.Session }); i >= 0 {
		known = a.lost[i].Session
	} else if h := a.location(ev.Session.ID); h != nil {
		for _, ss := range a.Status(now).Sessions {
			if ss.ID == h.ID {
				known = restoredAs(a.name, *h, &ss)
			}
		}
	}
	if known.Session.ID == "" {
		return ev
	}
	known.Hibernated, known.Extended, known.Until = ev.Hibernated, ev.Extended, ev.Until
	return known
}

// setLocation records which node has a session.
func (s *State) setLocation(a *account, n location) {
	a.lost = slices.DeleteFunc(a.lost, func(l lostSession) bool { return l.Session.Session.ID == n.ID })
	if h := a.location(n.ID); h != nil {
		*h = n
		return
	}
	a.locations = append(a.locations, n)
}

// forgetLocations removes the locations of sessions that a.Account no longer
// has.
func (a *account) forgetLocations(now time.Time) {
	sessions := a.Status(now).Sessions
	a.locations = slices.DeleteFunc(a.locations, func(h location) bool {
		return !slices.ContainsFunc(sessions, func(s push.SessionStatus) bool { return s.ID == h.ID })
	})
}

// Record processes a record of an owner. The parameter seq is the sequence
// number of the record in the log.
func (s *State) Record(seq uint64, by Origin, rec Record, out *Out) {
	switch rec := rec.(type) {
	case Claim:
		s.Seq = max(s.Seq, seq) // records of the new owner follow the Claim
		s.owner = by
		s.retryInterrupted(out)
	case Release:
		s.owner = Origin{}
	case Begin:
		s.Begin(Ref{rec.Account, rec.Key}, rec.Now, out)
	case End:
		s.End(Ref{rec.Account, rec.Key}, rec.Reply, rec.Now, out)
	case Down:
		s.Down(rec.Origin, rec.Since, rec.Now, out)
	case Tick:
		s.Advance(rec.Now, out)
	}
}

// retryInterrupted schedules another try for the publishes that a former owner
// has started and not ended.
func (s *State) retryInterrupted(out *Out) {
	out.Resent = len(s.inFlight)
	for _, ref := range sortedRefs(s.inFlight) {
		if a := s.account(ref.Account, false); a != nil {
			var eff push.Effects
			a.Interrupted(s.now, &eff)
			s.addDue(a, &eff, out)
			s.addAffected(a, eff, out)
			s.settle(a, out)
		}
	}
	clear(s.inFlight)
}

// Begin starts the publish for a registration. It returns false if there is
// nothing to publish.
func (s *State) Begin(ref Ref, now time.Time, out *Out) (push.Notification, bool) {
	s.Advance(now, out)
	delete(s.ready, ref)
	a := s.account(ref.Account, false)
	if a == nil {
		return push.Notification{}, false
	}
	var eff push.Effects
	n, ok := a.Begin(ref.Key, s.now, &eff)
	if ok {
		s.inFlight[ref] = true
	}
	s.addAffected(a, eff, out)
	s.settle(a, out)
	return n, ok
}

// End records the reply to a publish.
func (s *State) End(ref Ref, reply push.Reply, now time.Time, out *Out) push.Result {
	s.Advance(now, out)
	a := s.account(ref.Account, false)
	if a == nil || !s.inFlight[ref] {
		return push.Result{Outcome: reply.Classify()}
	}
	delete(s.inFlight, ref)
	var eff push.Effects
	res := a.End(ref.Key, reply, s.now, &eff)
	if res.Store {
		out.Changed = append(out.Changed, a.name)
	}
	s.addDue(a, &eff, out)
	s.addAffected(a, eff, out)
	s.settle(a, out)
	return res
}

// Down closes the sessions of a dead node. Because of these sessions, some
// messages have notified nobody. Down makes new Decisions for these messages,
// unless they are older than cutoff.
func (s *State) Down(o Origin, cutoff, now time.Time, out *Out) {
	s.Advance(now, out)
	for _, name := range s.accountsOn(o) {
		a := s.accounts[name]
		status := a.Status(s.now)
		var lost []push.Key
		for _, h := range slices.Clone(a.locations) {
			if !h.Origin.upTo(o) {
				continue
			}
			for _, ss := range status.Sessions {
				if ss.ID == h.ID {
					a.rememberLost(s.now, h, &ss)
					lost = append(lost, ss.Bound)
				}
			}
			d := Decided{At: s.now, Event: push.SessionClose{Session: push.SessionID{Account: name,
				ID: h.ID}}, Origin: h.Origin}
			a.locations = slices.DeleteFunc(a.locations, func(x location) bool { return x.ID == h.ID })
			s.handle(a, &d, out)
			out.Decided = append(out.Decided, d)
		}
		s.decideAgain(a, cutoff, func(k push.Key) bool { return slices.Contains(lost, k) }, out)
		s.settle(a, out)
	}
}

// upTo reports whether o and d are the same node, and o is not a later
// incarnation than d.
func (o Origin) upTo(d Origin) bool { return o.Node == d.Node && o.Incarnation <= d.Incarnation }

// accountsOn returns the sorted names of the accounts with sessions on a node,
// in the given incarnation or an earlier one.
func (s *State) accountsOn(o Origin) []string {
	var list []string
	for name, a := range s.accounts {
		if slices.ContainsFunc(a.locations, func(h location) bool { return h.Origin.upTo(o) }) {
			list = append(list, name)
		}
	}
	slices.Sort(list)
	return list
}

// SessionNodes returns the incarnations of nodes that have sessions in this
// partition.
func (s *State) SessionNodes() []Origin {
	seen := make(map[Origin]bool)
	for _, a := range s.accounts {
		for _, h := range a.locations {
			seen[h.Origin] = true
		}
	}
	list := make([]Origin, 0, len(seen))
	for o := range seen {
		list = append(list, o)
	}
	slices.SortFunc(list, func(a, b Origin) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Incarnation, b.Incarnation))
	})
	return list
}

// rememberLost records a session of a dead node, in case the session is still
// open.
func (a *account) rememberLost(now time.Time, h location, ss *push.SessionStatus) {
	l := lostSession{now, restoredAs(a.name, h, ss)}
	if len(a.lost) >= maxLost {
		a.lost = a.lost[1:]
	}
	a.lost = append(a.lost, l)
}

// restoredAs returns a SessionRestored that describes the current state of a
// session.
func restoredAs(account string, h location, ss *push.SessionStatus) push.SessionRestored {
	return push.SessionRestored{
		Session: push.SessionID{Account: account, ID: h.ID}, JID: h.JID, Client: ss.Client,
		Bound: ss.Bound, IsBound: ss.IsBound,
		Superseded: ss.Superseded, Hibernated: ss.Hibernated, Extended: ss.Extended,
	}
}

// Inspect returns the status of an account.
func (s *State) Inspect(name string) push.AccountStatus {
	a := s.accounts[name]
	if a == nil {
		packed, ok := s.packed[name]
		if !ok {
			return push.AccountStatus{Account: name}
		}
		a = s.unpack(name, packed)
	}
	return a.Status(s.now)
}

// Registrations returns the registrations of an account.
func (s *State) Registrations(name string) []push.Registration {
	if a := s.accounts[name]; a != nil {
		return a.Registrations()
	}
	if packed, ok := s.packed[name]; ok {
		return s.unpack(name, packed).Registrations()
	}
	return nil
}

// Registered returns the sorted names of the accounts that have registrations.
func (s *State) Registered() []string {
	list := make([]string, 0, len(s.packed))
	for name := range s.packed {
		list = append(list, name)
	}
	for name, a := range s.accounts {
		if a.registered {
			list = append(list, name)
		}
	}
	slices.Sort(list)
	return list
}

// Size returns the number of accounts, and how many of them are not packed.
func (s *State) Size() (accounts, active int) {
	return len(s.accounts) + len(s.packed), len(s.accounts)
}

// Waiting returns the registrations with a notification that can be sent and
// whose publish has not started.
func (s *State) Waiting() []Ref { return sortedRefs(s.ready) }

func sortedRefs(m map[Ref]bool) []Ref {
	list := make([]Ref, 0, len(m))
	for r := range m {
		list = append(list, r)
	}
	slices.SortFunc(list, Ref.Compare)
	return list
}
