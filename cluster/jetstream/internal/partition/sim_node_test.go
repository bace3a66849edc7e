package partition

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
	"github.com/xmpp-push/push/internal/shell/relay"
)

// This file simulates the parts of a node that are not specific to a partition.

type simNode struct {
	s       *simulation
	name    string
	up      bool
	run     int // number of the process
	paused  bool
	backlog []func()
	cut     bool
	offset  time.Duration
	drift   float64
	born    time.Time
	life    uint64    // number of the incarnation, as stored for the name
	kept    time.Time // when the incarnation was last written, and its number then

	keptLife uint64
	former   formerIncarnation // the previous incarnation

	exchange *relay.Exchange
	members  *Members
	local    *Local
	answers  *Answers
	queues   []*Queue
	owners   []*Owner
	worlds   []*simWorld
	stale    bool
	leaving  bool
	part     bool // the node participates
	hold     bool // holds back all messages
	unsafe   bool // the node has noticed that the log was edited
	troubled time.Time
	started  time.Time // by the node's clock
	caught   time.Time // when the node last began to read the registrations, by its clock
}

// behind is like Node.isBehind in package jetstream.
func (n *simNode) behind() bool {
	if n.s.cfg.sabotage == "C10" {
		return false
	}
	return n.caught.Sub(n.started) < simLease*3/2 || n.clock().Sub(n.caught) > simLease*3/4 ||
		n.members.MayBeCutOff(n.clock())
}

const simLease = 4 * time.Second

// catchUp reads the registrations periodically.
func (n *simNode) catchUp() {
	s := n.s
	if !n.cut && !s.now.Before(s.outage) {
		began := n.clock()
		n.in(s.delay(), func() {
			n.checkSettings(began)
			for a, has := range s.known {
				n.local.Register(a, has, s.knownRev[a])
			}
			n.members.LogReached(n.clock())
			if !n.members.MayReadOldData(n.clock()) {
				n.caught = began
			}
		})
	}
	n.in(simLease/4, n.catchUp)
}

// checkSettings is like the function in package jetstream.
func (n *simNode) checkSettings(began time.Time) {
	if n.s.edited {
		n.unsafe = true
		for _, o := range n.owners {
			o.Save(n.clock())
		}
		return
	}
	if n.unsafe {
		if slices.ContainsFunc(n.queues, func(q *Queue) bool { return q.InFlight() != nil }) {
			return
		}
		for p, q := range n.queues {
			for _, data := range q.Unverified() {
				n.s.append(p, false, data)
			}
		}
		n.unsafe = false
	}
	for p, q := range n.queues {
		q.Verified(began.Add(-timing.Heartbeat(simLease)))
		n.kick(p)
	}
}

// tell announces to a node whether an account has registrations. It repeats
// this until the node has confirmed it, or must know that it is behind.
func (w *simWorld) tell(o *simNode, account string, has bool, rev uint64, until time.Time,
	heard func()) {
	s := w.n.s
	if w.n.members.Recovering(w.n.clock()) && !s.now.After(until) {
		w.n.in(100*time.Millisecond, func() { w.tell(o, account, has, rev, until, heard) })
		return
	}
	if s.now.After(until) || !slices.Contains(w.n.members.Receivers(w.n.clock()), o.name) {
		heard()
		return
	}
	if !w.n.cut && !o.cut && !s.apart(w.n, o) && !(s.cfg.faults && s.busy && s.r.IntN(20) == 0) {
		o.in(s.delay(), func() {
			o.local.Register(account, has, rev)
			w.n.in(s.delay(), heard)
			heard = func() {}
		})
	}
	w.n.in(500*time.Millisecond, func() { w.tell(o, account, has, rev, until, heard) })
}

// clock returns the time of the node's own clock, which can be wrong, and can
// be too fast or too slow.
func (n *simNode) clock() time.Time {
	return n.s.now.Add(n.offset + time.Duration(float64(n.s.now.Sub(simStart))*n.drift))
}

// do calls f if the node still runs in the given process.
func (n *simNode) do(run int, f func()) {
	switch {
	case !n.up || n.run != run:
	case n.paused:
		n.backlog = append(n.backlog, f)
	default:
		f()
	}
}

// apart reports whether the link between two nodes is cut.
func (s *simulation) apart(a, b *simNode) bool {
	return s.parted == [2]*simNode{a, b} || s.parted == [2]*simNode{b, a}
}

// in calls do after a delay.
func (n *simNode) in(d time.Duration, f func()) {
	run := n.run
	n.s.after(d, func() { n.do(run, f) })
}

// version returns the format version that the nodes write.
func (s *simulation) version() int {
	if s.cfg.sabotage == "first version" {
		return First
	}
	return Version
}

func (s *simulation) addNode(name string) *simNode {
	n := &simNode{
		s: s, name: name, offset: time.Duration(s.r.IntN(20000)-10000) * time.Millisecond,
		drift: float64(s.r.IntN(2000)-1000) / 1e6,
	}
	s.nodes = append(s.nodes, n)
	return n
}

func (n *simNode) start() {
	s := n.s
	n.up, n.paused, n.backlog, n.cut, n.stale, n.leaving = true, false, nil, false, false, false
	n.part, n.hold, n.unsafe = false, false, false
	n.run++
	n.born = s.now
	// The clock was set, or the node runs on another machine.
	if s.cfg.faults && (s.r.IntN(4) == 0 || s.cfg.sabotage == "C2") {
		n.offset = time.Duration(s.r.Int64N(int64(48*time.Hour))) - 24*time.Hour
	}
	n.former = formerIncarnation{n.keptLife, n.kept}
	n.life = FirstIncarnation(n.life, n.clock())
	if s.cfg.sabotage == "C2" { // use only its clock
		n.life = uint64(n.clock().UnixNano())
	}
	me := Origin{n.name, n.life}
	n.members = NewMembers(me, 4*time.Second, n.clock())
	for _, o := range s.nodes {
		for _, e := range []formerIncarnation{o.former, {o.keptLife, o.kept}} {
			if !e.lastSign.IsZero() {
				n.members.Ended(Origin{o.name, e.number}, n.clock().Add(e.lastSign.Sub(s.now)))
			}
		}
	}
	n.exchange = relay.New()
	n.exchange.AddCarrier(simCarrier{s})
	n.local = NewLocal()
	n.answers = NewAnswers(0)
	for a, has := range s.known { // the first time that the registrations are read
		n.local.Register(a, has, s.knownRev[a])
	}
	n.started, n.caught = n.clock(), n.clock()
	cfg := &Config{
		// With a shorter ReleaseTimeout, the simulation would not notice that
		// nobody releases a partition.
		Policy: s.policy, SnapshotEvery: s.cfg.snapshotEvery, SnapshotAge: 20 * time.Second,
		ReleaseTimeout: time.Hour, Renew: 2 * simLease, Drain: 30 * time.Second,
		Writes: s.version, Alive: n.members.Alive, Runs: n.members.Runs,
		Silent: func(now time.Time, o Origin) time.Duration {
			if s.cfg.sabotage == "C4" { // compare only its name
				o.Incarnation = 1 << 63
			}
			return n.members.Silent(now, o)
		},
	}
	if cfg.SnapshotEvery < 0 { // no snapshots
		cfg.SnapshotEvery, cfg.SnapshotAge = 1<<30, 1<<60
	}
	n.queues, n.owners, n.worlds = nil, nil, nil
	for p := range s.cfg.parts {
		n.queues = append(n.queues, NewQueue(me))
		w := &simWorld{n: n, p: p}
		w.o = NewOwner(cfg, me, w)
		n.worlds = append(n.worlds, w)
		n.owners = append(n.owners, w.o)
	}
	n.in(0, n.heartbeat)
	n.in(simLease/4, n.ask)
	n.in(1500*time.Millisecond, n.choose)
	n.in(100*time.Millisecond, n.tick)
	n.in(simLease/4, n.catchUp)
}

func (n *simNode) heartbeat() {
	n.say()
	if !n.cut && !n.s.now.Before(n.s.outage) {
		n.kept, n.keptLife = n.s.now, n.members.Me().Incarnation
	}
	n.in(time.Second, n.heartbeat)
}

// ask asks silent nodes whether they are alive.
func (n *simNode) ask() {
	s := n.s
	at := n.clock()
	for _, name := range n.members.SilentNodes(at) {
		for _, o := range s.nodes {
			if o.name != name {
				continue
			}
			if n.cut || o.cut || s.apart(n, o) { // NATS may or may not know that
				if s.r.IntN(2) == 0 {
					n.in(s.delay(), func() { n.members.Pinged(at, n.clock(), name, false) })
				}
				continue
			}
			s.after(s.delay(), func() {
				if !o.up {
					n.in(s.delay(), func() { n.members.Pinged(at, n.clock(), name, false) })
					return
				}
				o.do(o.run, func() {
					n.in(s.delay(), func() { n.members.Pinged(at, n.clock(), name, true) })
				})
			})
		}
	}
	n.in(simLease/4, n.ask)
}

func (n *simNode) say() {
	b := n.members.Heartbeat(n.clock(), n.leaving)
	b.Joining = !n.part
	for _, o := range n.s.nodes {
		if o != n && o.up && !n.cut && !o.cut && !n.s.apart(n, o) &&
			!(n.s.cfg.faults && n.s.r.IntN(50) == 0) {
			o.in(n.s.delay(), func() {
				if o.members.ReceiveHeartbeat(o.clock(), b) {
					o.stale = true
				}
			})
		}
	}
}

func (n *simNode) choose() {
	if !n.part {
		n.part = true
		n.say()
	}
	live := n.members.Live(n.clock())
	if !n.members.MustNotTakeOver(n.clock()) {
		for p, o := range n.owners {
			o.Want(n.clock(), !n.leaving && !n.unsafe && Chosen(live, p) == n.name)
		}
	}
	if n.stale && !n.cut {
		n.again()
	}
	n.in(500*time.Millisecond, n.choose)
}

// again begins another incarnation.
func (n *simNode) again() {
	if n.hold {
		return
	}
	n.hold = true
	n.renew(20)
}

// renew begins the next incarnation as soon as nothing from the current one is
// in flight.
func (n *simNode) renew(tries int) {
	if slices.ContainsFunc(n.queues, func(q *Queue) bool { return q.InFlight() != nil }) {
		if tries > 0 {
			n.in(20*time.Millisecond, func() { n.renew(tries - 1) })
			return
		}
	} else {
		n.stale = false
		n.members.BeginIncarnation()
		first := make([][]push.SessionRestored, len(n.queues))
		for _, ev := range n.local.Restored() {
			n.s.announced(n, ev.Session)
			p := n.partition(ev.Session.Account)
			first[p] = append(first[p], ev)
		}
		for p, q := range n.queues {
			q.BeginIncarnation(n.members.Me(), eventTag{
				push.SessionRestored{Session: push.SessionID{ID: "some"}}, nil, n.s.now,
			}, first[p])
		}
		for _, ev := range n.local.RestoredPresences() {
			n.enqueue(ev, nil)
		}
	}
	n.hold = false
	for p := range n.queues {
		n.kick(p)
	}
}

func (n *simNode) tick() {
	next := 200 * time.Millisecond
	for _, o := range n.owners {
		o.Tick(n.clock())
		if at := o.Next(n.clock()); !at.IsZero() {
			next = min(next, max(at.Sub(n.clock()), time.Millisecond))
		}
	}
	n.in(next, n.tick)
}

// handle simulates a call of Handle. It returns whether the event must be
// written to the log.
func (n *simNode) handle(ev push.Event, done func(ok bool)) bool {
	list := n.local.Events(ev, n.behind())
	n.s.note("%s at %s: %v", ev.Name(), n.name, ev.Subject())
	for i, e := range list {
		if i == len(list)-1 {
			n.enqueue(e, done)
		} else {
			n.enqueue(e, nil)
		}
	}
	return len(list) > 0
}

func (n *simNode) enqueue(ev push.Event, done func(bool)) {
	p := n.partition(ev.Subject().Account)
	_, enable := ev.(push.PushEnable)
	n.queues[p].Add(ev, enable, eventTag{ev, done, n.s.now})
	n.kick(p)
}

func (n *simNode) partition(account string) int {
	if n.s.cfg.sabotage == "C1" { // each node assigns accounts to partitions in its own way
		account = n.name + account
	}
	return Of(account, n.s.cfg.parts)
}

type eventTag struct {
	ev   push.Event
	done func(bool)
	at   time.Time
}

func (n *simNode) kick(p int) {
	if n.hold || n.unsafe {
		return
	}
	if data := n.queues[p].Next(n.s.version()); data != nil {
		n.send(p, data, n.s.now.Add(5*time.Second))
	}
}

func (n *simNode) send(p int, data []byte, until time.Time) {
	q := n.queues[p]
	answered := false
	finish := func(ok bool) {
		if ok {
			q.Acknowledged(n.clock())
		}
		for _, in := range q.Done() {
			t := in.Tag.(eventTag)
			if !ok {
				n.s.Stats.Refused++
				if t.ev.Subject().ID != "" {
					n.stale = true
				}
			} else {
				n.s.Stats.Accepted++
				if late := Late(t.ev, n.s.now.Sub(t.at)); late != nil {
					q.Add(late, false, eventTag{late, nil, n.s.now})
				}
			}
			if t.done != nil {
				t.done(ok)
			}
		}
		n.kick(p)
	}
	n.request(func() bool {
		n.s.append(p, false, data)
		return true
	}, func(bool) {
		if !answered {
			answered = true
			finish(true)
		}
	})
	n.in(time.Second, func() {
		if answered {
			return
		}
		answered = true
		if n.s.now.After(until) {
			finish(false)
		} else {
			n.send(p, data, until)
		}
	})
}

// request simulates a request to the log. The request or its reply may be lost.
func (n *simNode) request(do func() bool, answer func(bool)) {
	s := n.s
	lost := func() bool {
		return n.cut || s.now.Before(s.outage) || s.cfg.faults && s.busy && s.r.IntN(300) == 0
	}
	run := n.run
	if lost() {
		return
	}
	s.after(s.delay(), func() {
		if lost() {
			return
		}
		res := do()
		if lost() {
			return
		}
		s.after(s.delay(), func() { n.do(run, func() { answer(res) }) })
	})
}
