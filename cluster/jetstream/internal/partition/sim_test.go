package partition

import (
	"cmp"
	"container/heap"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file simulates nodes with inaccurate clocks, a log, snapshots, phones, a
// push service, and all faults that can occur between them. A seed determines
// everything. The nodes run the code of this package. JetStream and the network
// are simulated.

var (
	simSeeds  = flag.Int("seeds", 0, "number of seeds to simulate; 0 means a small default")
	simSeed   = flag.Uint64("seed", 0, "run the simulation with this seed only")
	simEvents = flag.Int("events", 0, "number of events per seed; 0 means a small default")
)

type simConfig struct {
	seed         uint64
	nodes, parts int
	accounts     int
	events       int
	// Crashes, pauses, cut links and lost messages; otherwise only delays,
	// joins and leaves.
	faults        bool
	joins         bool
	restarts      bool // the only faults are ends of nodes, which are started again soon
	part          bool // the link between the first two nodes is cut for a minute
	strays        bool // the push service replies to any node
	hooks         bool // the nodes call hooks instead of getting Stanza.Info
	snapshotEvery int
	// sabotage breaks a part of the code on purpose. See TestSimulationFinds.
	sabotage string
}

type simulation struct {
	cfg  simConfig
	r    *rand.Rand
	now  time.Time
	todo todo
	n    uint64

	seq uint64
	// All messages ever written, by partition; forgotten contains those that
	// JetStream has deleted.
	log      [][]Message
	forgot   []forgotten
	claims   [][]uint64
	owner    []Origin
	snaps    []simSnapshot
	edited   bool          // the log deletes events, and acknowledges events without storing them
	wiped    uint64        // messages deleted because of that
	skew     time.Duration // error of the log's clock
	outage   time.Time     // the log does not answer until then
	parted   [2]*simNode   // only the link between these two nodes is cut
	nodes    []*simNode
	policy   *push.Policy
	phones   []*phone
	service  map[Ref]map[string]time.Time // when the push service last received each stanza
	settled  map[Ref]map[string]bool      // sent, answered, and written without faults
	troubled time.Time                    // end of the log's last outage
	disabled map[Ref]uint64               // the number of the event that last disabled it
	arrived  map[string]uint64            // the number of each stanza's first event
	stanzas  map[uint64]string            // the stanza of each event, by event number
	// Numbers of the events whose Decisions an owner has reported.
	shown    map[uint64]bool
	accepted map[string]bool
	failures []string
	known    map[string]bool   // accounts with registrations, according to the store
	knownBy  map[string]uint64 // epoch of the owner that reported it
	knownRev map[string]uint64 // revision of that report
	rev      uint64
	// Accounts whose clients were told that push is enabled, so all nodes must
	// know of their registrations.
	sure map[string]bool
	// Called when a client is told that push is enabled, by session.
	enabling map[string]func()
	// Accepted messages for phones whose node had ended, so that they did not
	// receive them.
	missed map[Ref]map[string]bool
	// published contains what the push service has received, with strays.
	published []push.Notification
	// unanswered contains the chats for which a hook has failed on a node without
	// an earlier answer, by the result of causeOf.
	unanswered map[string]string
	busy       bool // faults and events continue

	Stats simStats
}

type simStats struct {
	Events, Accepted, Refused, Published, Twice, Resent, Takeovers, Crashes, Pauses, Cuts, Moves, Tunnels, Unacked, Misses, Behind, Parted, Restarts int
	Strays, Stops                                                                                                                                    int
	MaxTakeover                                                                                                                                      time.Duration
}

type simSnapshot struct {
	epoch uint64
	data  []byte
}

type task struct {
	at time.Time
	n  uint64
	do func()
}

type todo []task

func (t todo) Len() int { return len(t) }
func (t todo) Less(i, j int) bool {
	return cmp.Or(t[i].at.Compare(t[j].at), cmp.Compare(t[i].n, t[j].n)) < 0
}
func (t todo) Swap(i, j int) { t[i], t[j] = t[j], t[i] }
func (t *todo) Push(x any)   { *t = append(*t, x.(task)) }
func (t *todo) Pop() any {
	o := *t
	x := o[len(o)-1]
	o[len(o)-1] = task{}
	*t = o[:len(o)-1]
	return x
}

func (s *simulation) after(d time.Duration, do func()) {
	s.n++
	heap.Push(&s.todo, task{s.now.Add(d), s.n, do})
}

func (s *simulation) run(until time.Time) {
	for len(s.todo) > 0 && !s.todo[0].at.After(until) && len(s.failures) == 0 {
		t := heap.Pop(&s.todo).(task)
		if t.at.After(s.now) {
			s.now = t.at
		}
		t.do()
	}
	s.now = until
}

// note prints a line if a single seed is run.
func (s *simulation) note(format string, args ...any) {
	if *simSeed != 0 {
		fmt.Printf("%v: "+format+"\n", append([]any{s.now.Sub(simStart)}, args...)...)
	}
}

func (s *simulation) fail(format string, args ...any) {
	s.failures = append(s.failures,
		fmt.Sprintf("%v: ", s.now.Sub(simStart))+fmt.Sprintf(format, args...))
}

var simStart = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// delay returns the delay of one message.
func (s *simulation) delay() time.Duration {
	d := time.Duration(100+s.r.IntN(900)) * time.Microsecond
	if s.r.IntN(200) == 0 {
		d += time.Duration(s.r.IntN(300)) * time.Millisecond
	}
	return d
}

type phone struct {
	account string
	key     push.Key
	enabled bool
	// node has the phone's session, or is nil.
	node       *simNode
	run        int
	session    string
	hibernated bool
	sessions   int
	disabled   time.Time
	orphan     bool // its node has ended, and it has had no other session since
	tunnel     bool // the phone receives and acknowledges nothing, but its connection seems to work
	entered    time.Time
	unacked    []push.Stanza // stanzas sent in that time
	asleep     bool          // the phone sleeps until it is notified
	away       bool          // the user does not look at the phone when it rings
	// When its session was last resumed, and it received the queued stanzas.
	back  time.Time
	moved time.Time // when it moved to the node that the log knows
	// Times at which it moved to nodes that have not told the log yet, or too
	// late; if one of them ends now, it is unknown which was the last.
	moving map[time.Time]bool
	// The node that it has left last, and when.
	former    *simNode
	movedAway time.Time
	// outdated is set if the log may have a session of the phone on a node that
	// it has left. cluster.md describes this limit.
	outdated bool
}

// moves records that the phone's session has moved to another node. It returns
// a function to call when the log knows that.
func (p *phone) moves(now time.Time) func(ok bool) {
	session := p.session
	p.moving[now] = true
	return func(ok bool) {
		// Otherwise the log knows of a later move, but may believe that the
		// session is here.
		if ok && p.session == session && !now.Before(p.moved) {
			delete(p.moving, now)
			p.moved = now
		}
	}
}

func (p *phone) ref() Ref { return Ref{p.account, p.key} }

func (p *phone) id() push.SessionID { return push.SessionID{Account: p.account, ID: p.session} }

// left reports whether the phone has a registration, and its session has ended
// with its node.
func (p *phone) left() bool {
	return p.enabled && len(p.moving) == 0 && (p.orphan || p.node != nil && p.gone())
}

// gone reports whether the node of the phone's session has ended.
func (p *phone) gone() bool { return p.node == nil || !p.node.up || p.node.run != p.run }

func newSimulation(cfg simConfig) *simulation {
	s := &simulation{
		cfg: cfg, r: rand.New(rand.NewPCG(cfg.seed, 1)), now: simStart,
		service: make(map[Ref]map[string]time.Time), stanzas: make(map[uint64]string),
		shown: make(map[uint64]bool), disabled: make(map[Ref]uint64),
		arrived:  make(map[string]uint64),
		settled:  make(map[Ref]map[string]bool),
		accepted: make(map[string]bool), known: make(map[string]bool),
		knownBy: make(map[string]uint64), knownRev: make(map[string]uint64),
		sure: make(map[string]bool), missed: make(map[Ref]map[string]bool),
		enabling: make(map[string]func()), unanswered: make(map[string]string), busy: true,
	}
	s.log, s.forgot, s.snaps, s.claims = make([][]Message, cfg.parts), make([]forgotten, cfg.parts),
		make([]simSnapshot, cfg.parts), make([][]uint64, cfg.parts)
	s.owner = make([]Origin, cfg.parts)
	s.policy = &push.Policy{Causes: 1 << 20, WakeForAll: true}
	for a := range cfg.accounts {
		for d := range 1 + s.r.IntN(2) {
			account := fmt.Sprintf("u%d@example.com", a)
			s.phones = append(s.phones, &phone{
				account: account, key: push.Key{
					Service: "push.example.net", Node: fmt.Sprintf("u%d-%d", a, d),
				}, moving: make(map[time.Time]bool),
			})
		}
	}
	for i := range cfg.nodes {
		s.addNode(string(rune('a' + i))).start()
	}
	return s
}

// anyNode returns a random running node.
func (s *simulation) anyNode() *simNode {
	var list []*simNode
	for _, n := range s.nodes {
		if n.up && !n.paused && !n.leaving && s.now.Sub(n.born) > 2*time.Second {
			list = append(list, n)
		}
	}
	if len(list) == 0 {
		return nil
	}
	return list[s.r.IntN(len(list))]
}

func (s *simulation) happen() {
	n := s.anyNode()
	if n == nil { // try again later
		s.after(time.Duration(1+s.r.IntN(10000))*time.Millisecond, s.happen)
		return
	}
	s.Stats.Events++
	p := s.phones[s.r.IntN(len(s.phones))]
	if p.gone() && p.node != nil {
		p.lost(s)
		p.node, p.orphan, p.asleep = nil, true, s.r.IntN(2) == 0
		p.away = p.asleep && s.r.IntN(2) == 0
	}
	here := p.node
	if here != nil && (here.paused || here.cut) {
		here = nil // its connection hangs
	}
	switch r := s.r.IntN(100); {
	case here != nil && p.tunnel:
		if r < 10 {
			p.leaveTunnel(s)
		}
	case r < 12 && p.asleep:
	case r < 12 && p.node == nil:
		p.sessions++
		p.node, p.run, p.session, p.hibernated = n, n.run,
			fmt.Sprint(p.key.Node, "-s", p.sessions), false
		p.orphan = false
		clear(p.moving)
		delete(s.missed, p.ref()) // the client reads the archive
		moved := p.moves(s.now)
		n.handle(push.SessionOpen{Session: p.id(), JID: p.account + "/" + p.key.Node}, nil)
		// Otherwise an earlier disable from another node may arrive after it.
		sure := s.now.Sub(p.disabled) > 10*time.Second
		asked := s.now
		told := func() {
			if sure && s.known[p.account] && asked.After(p.disabled) {
				s.sure[p.account] = true
				p.enabled = true
			}
		}
		s.enabling[p.session] = told
		n.handle(push.PushEnable{Session: p.id(), Key: p.key}, func(ok bool) {
			moved(ok)
			if ok && s.cfg.sabotage == "C11" {
				s.sure[p.account] = true
			}
		})
	case r < 16 && here != nil && !p.hibernated:
		p.hibernated = true
		here.handle(push.HibernationStart{Session: p.id()}, nil)
	case r < 24 && here != nil && p.hibernated: // resumed at this or another node
		if n != here {
			s.Stats.Moves++
			isBackAtOnce := n == p.former && s.now.Sub(p.movedAway) < time.Second
			p.outdated = p.outdated || len(p.moving) > 0 || isBackAtOnce
			p.former, p.movedAway = here, s.now
		}
		p.node, p.run, p.hibernated = n, n.run, false
		p.back = s.now
		moved := func(bool) {}
		if n != here {
			moved = p.moves(s.now)
		}
		n.handle(push.HibernationEnd{Session: p.id()}, moved)
	case r < 26 && here != nil && !p.hibernated && s.cfg.faults:
		p.enterTunnel(s)
	case r < 28 && here != nil:
		p.node = nil
		here.handle(push.SessionClose{Session: p.id()}, nil)
	case r < 29 && p.enabled && !p.asleep:
		p.enabled, p.disabled, p.unacked = false, s.now, nil
		delete(s.missed, p.ref())
		n.handle(push.PushDisable{Session: push.SessionID{Account: p.account}, Key: p.key}, nil)
	default:
		id := fmt.Sprint("m", s.Stats.Events)
		st := push.Stanza{
			ID: id, From: "nurse@example.net/x", To: p.account, Class: push.Class(s.r.IntN(3)),
		}
		sure := s.sure[p.account]
		if n.behind() {
			s.Stats.Behind++
		}
		var dead []*phone // cannot get the message, because the node with their session has ended
		for _, q := range s.phones {
			if q.account == p.account && q.left() {
				dead = append(dead, q)
			}
		}
		var tunnels []*phone
		for _, q := range s.phones {
			if q.account == p.account && q.tunnel && q.enabled && len(q.moving) == 0 && !q.gone() {
				tunnels = append(tunnels, q)
			}
		}
		sent := s.now
		if !n.handle(push.ArchiveAdded{Account: p.account, Stanza: st}, func(ok bool) {
			s.accept(st, ok, dead)
			for _, q := range tunnels {
				isSameTunnel := q.tunnel && !q.entered.After(sent)
				if ok && isSameTunnel && q.enabled {
					q.unacked = append(q.unacked, st)
				}
			}
		}) && sure {
			s.Stats.Misses++
			s.note("miss: %s does not know the registration of %s; running for %v, registrations read %v ago, announced as revision %d", n.name,
				p.account, n.clock().Sub(n.started), n.clock().Sub(n.caught), s.knownRev[p.account])
		}
		for _, q := range s.phones {
			if q.account == p.account && q.hibernated && !q.gone() && !q.node.paused &&
				!q.node.cut {
				q.node.handle(push.StanzaQueued{Session: q.id(), Stanza: st}, nil)
			}
		}
	}
}

// enterTunnel makes a phone unreachable. After a while, its host notices that
// the phone does not acknowledge, and raises AckDelayed.
func (p *phone) enterTunnel(s *simulation) {
	p.tunnel, p.unacked = true, nil
	s.Stats.Tunnels++
	session, since := p.session, s.now
	p.entered = since
	p.node.in(30*time.Second, func() {
		if p.session == session && p.entered.Equal(since) && p.tunnel {
			for _, st := range p.unacked {
				p.node.handle(push.AckDelayed{Session: p.id(), Stanzas: []push.Stanza{st}}, nil)
			}
			p.leaveTunnel(s)
		}
	})
}

// leaveTunnel makes the phone acknowledge everything.
func (p *phone) leaveTunnel(*simulation) { p.tunnel, p.unacked = false, nil }

// lost records the stanzas that a phone in a tunnel has not received because
// its node has ended.
func (p *phone) lost(s *simulation) {
	for _, st := range p.unacked {
		if p.tunnel && st.Class != push.ClassUrgent {
			s.Stats.Unacked++
			s.miss(p, st)
		}
	}
	p.leaveTunnel(s)
}

// accept records whether a message is in the log. dead contains the phones that
// cannot have received it.
func (s *simulation) accept(st push.Stanza, ok bool, dead []*phone) {
	s.accepted[st.ID] = ok
	for _, p := range dead {
		if !ok || st.Class == push.ClassUrgent || // calls expire after a minute
			!p.left() { // it was disabled in the meantime, or has read the archive
			continue
		}
		s.miss(p, st)
	}
}

// miss records that a phone has not received a stanza, and must be notified.
func (s *simulation) miss(p *phone, st push.Stanza) {
	if p.outdated && st.Class == push.ClassPlain { // it is left to the session
		return
	}
	ref := p.ref()
	if s.missed[ref] == nil {
		s.missed[ref] = make(map[string]bool)
	}
	s.missed[ref][st.ID] = true
}

// announced is called when the node n announces a session again. The session
// may have left n without its knowledge.
func (s *simulation) announced(n *simNode, id push.SessionID) {
	for _, p := range s.phones {
		isItsSession := strings.HasPrefix(id.ID, p.key.Node+"-")
		if isItsSession && (p.session != id.ID || p.node != n) {
			p.outdated = true
		}
	}
}

// trouble causes a random fault.
func (s *simulation) trouble() {
	if len(s.nodes) == 0 {
		return
	}
	n := s.nodes[s.r.IntN(len(s.nodes))]
	if !n.up || n.paused || n.cut {
		return
	}
	defer func() {
		s.note("trouble: %s up=%v paused=%v cut=%v outage=%v", n.name, n.up, n.paused, n.cut,
			s.outage.Sub(s.now))
	}()
	kinds := 12
	if s.cfg.restarts {
		kinds = 4
	}
	switch r := s.r.IntN(kinds); {
	case r >= 10: // a link between two nodes that are both connected to the others
		o := s.nodes[s.r.IntN(len(s.nodes))]
		if o == n || !o.up || s.parted[0] != nil {
			return
		}
		s.Stats.Parted++
		s.parted = [2]*simNode{n, o}
		s.after(time.Duration(s.r.IntN(30000))*time.Millisecond, func() {
			s.parted, n.troubled, o.troubled = [2]*simNode{}, s.now, s.now
		})
	case r < 3:
		s.Stats.Crashes++
		n.up = false
		longest := 20000
		if s.r.IntN(2) == 0 { // it is restarted at once, before it counts as dead
			longest = 6000
		}
		s.after(time.Duration(s.r.IntN(longest))*time.Millisecond, func() {
			if !n.up {
				n.start()
			}
		})
	case r < 4: // all nodes, at once or within seconds
		s.Stats.Restarts++
		down := 4*time.Second + time.Duration(s.r.IntN(8))*time.Second
		if s.r.IntN(3) == 0 || s.cfg.sabotage == "C4" {
			down += time.Duration(1+s.r.IntN(10)) * time.Minute
		}
		within := 1 + s.r.IntN(2)*4000
		for _, n := range s.nodes {
			if !n.up {
				continue
			}
			run := n.run
			s.after(time.Duration(s.r.IntN(within))*time.Millisecond, func() {
				if n.run == run && s.busy {
					n.up = false
				}
			})
			s.after(down+time.Duration(s.r.IntN(4000))*time.Millisecond, func() {
				if !n.up {
					n.start()
				}
			})
		}
	case r < 6:
		s.Stats.Pauses++
		s.pause(n, time.Duration(s.r.IntN(12000))*time.Millisecond)
	case r < 8:
		s.Stats.Cuts++
		n.cut = true
		run := n.run
		s.after(time.Duration(s.r.IntN(12000))*time.Millisecond, func() {
			if n.run == run {
				n.cut, n.troubled = false, s.now
			}
		})
	default:
		s.outage = s.now.Add(time.Duration(s.r.IntN(6000)) * time.Millisecond)
		s.troubled = s.outage
		// The log has another leader, whose clock is late.
		s.skew = -time.Duration(s.r.IntN(3)*s.r.IntN(3600)) * time.Second
	}
}

func (s *simulation) pause(n *simNode, d time.Duration) {
	n.paused = true
	run := n.run
	s.after(d, func() {
		if !n.up || n.run != run {
			return
		}
		n.paused, n.troubled = false, s.now
		list := n.backlog
		n.backlog = nil
		for _, f := range list {
			n.do(run, f)
		}
	})
}

// come starts or closes a node.
func (s *simulation) come() {
	up := 0
	for _, n := range s.nodes {
		if n.up && !n.leaving {
			up++
		}
	}
	if n := s.anyNode(); n != nil && up > 1 && (s.r.IntN(2) == 0 || len(s.nodes) > 6) {
		s.leave(n)
		return
	}
	s.addNode(fmt.Sprint("x", len(s.nodes))).start()
}

func (s *simulation) leave(n *simNode) {
	for _, p := range s.phones {
		if p.node == n {
			p.node = nil
			p.leaveTunnel(s) // otherwise its next session would inherit the stanzas
			n.handle(push.SessionClose{Session: p.id()}, nil)
		}
	}
	n.leaving = true
	n.in(0, n.choose)
	var gone func()
	gone = func() {
		for i, o := range n.owners {
			if o.Phase() != PhaseIdle || !n.queues[i].Idle() {
				n.in(200*time.Millisecond, gone)
				return
			}
		}
		n.up = false
	}
	n.in(200*time.Millisecond, gone)
}

// simulate runs a seed, and returns the failures.
func simulate(cfg simConfig) (simStats, []string) {
	s := newSimulation(cfg)
	s.run(s.now.Add(5 * time.Second))
	end := s.now
	for range cfg.events {
		end = end.Add(time.Duration(s.r.IntN(20)) * time.Millisecond)
		s.after(end.Sub(s.now), s.happen)
	}
	if cfg.faults {
		for at := s.now; at.Before(end); at = at.Add(time.Duration(2000+
			s.r.IntN(12000)) * time.Millisecond) {
			s.after(at.Sub(s.now), s.trouble)
		}
	}
	if cfg.part {
		s.after(20*time.Second, func() { s.parted = [2]*simNode{s.nodes[0], s.nodes[1]} })
		s.after(80*time.Second, func() { s.parted = [2]*simNode{} })
	}
	if cfg.joins {
		for at := s.now.Add(5 * time.Second); at.Before(end); at = at.Add(time.Duration(5000+
			s.r.IntN(15000)) * time.Millisecond) {
			s.after(at.Sub(s.now), s.come)
		}
	}
	s.run(end)
	for s.Stats.Events < cfg.events && len(s.failures) == 0 { // all nodes were down
		end = end.Add(time.Second)
		s.run(end)
	}
	// End all faults for some time.
	s.busy, s.outage, s.parted = false, time.Time{}, [2]*simNode{}
	for _, n := range s.nodes {
		n.cut = false
		if !n.up && !n.leaving {
			n.start()
		}
	}
	s.run(end.Add(90 * time.Second))
	for _, n := range s.nodes {
		for _, o := range n.owners {
			if n.up {
				s.Stats.Takeovers += o.Takeovers
			}
		}
	}
	if len(s.failures) == 0 {
		s.verify()
	}
	return s.Stats, s.failures
}

// verify compares the published notifications with the content of the whole
// log.
func (s *simulation) verify() {
	owners := make(map[string][]int)
	decided := make(map[string]bool)
	for p := range s.cfg.parts {
		ref := New(s.policy, nil)
		var out Out
		fold(ref, s.log[p], &out)
		// Each partition has one owner, and the owner's state matches the log.
		var owner *Owner
		for _, n := range s.nodes {
			if n.up && n.owners[p].State() != nil {
				if owner != nil {
					s.fail("partition %d has two owners in the end", p)
				}
				owner = n.owners[p]
			}
		}
		if owner == nil {
			s.fail("partition %d has no owner in the end: %v", p, s.phases(p))
			return
		}
		later := owner.state.Now()
		if ref.Now().After(later) {
			later = ref.Now()
		}
		var rest Out
		owner.state.Advance(later, &rest)
		ref.Advance(later, &rest)
		for _, name := range ref.Registered() {
			owners[name] = append(owners[name], p)
			if got, want := owner.state.Inspect(name),
				ref.Inspect(name); fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", want) {
				s.fail("C1: the owner's state of %s differs from the log:\n%+v\n%+v", name,
					got, want)
			}
			for _, r := range ref.Inspect(name).Registrations {
				if r.Waiting > 0 || r.InFlight {
					s.fail("C4: %s of %s still has a pending notification: %+v", r.Key, name, r)
				}
			}
		}
		// No Decision to notify is lost.
		dropped := make(map[Ref]map[uint64]bool)
		drop := func(account string, e *push.Effects) {
			for _, d := range e.Drops {
				ref := Ref{account, d.Key}
				if dropped[ref] == nil {
					dropped[ref] = make(map[uint64]bool)
				}
				for _, n := range d.Events {
					dropped[ref][n] = true
				}
			}
		}
		for i := range out.Affected {
			drop(out.Affected[i].Account, &out.Affected[i].Effects)
		}
		for i := range out.Decided {
			drop(out.Decided[i].Decision.Account, &out.Decided[i].Decision.Effects)
		}
		for _, d := range out.Decided {
			if ev, ok := d.Event.(push.ArchiveAdded); ok {
				decided[ev.Stanza.ID] = true
				if !s.cfg.faults && !s.shown[d.Number] {
					s.fail("event %d was decided, but no owner has shown the Decision", d.Number)
				}
			}
			for _, v := range d.Decision.Verdicts {
				for _, id := range v.Stanzas {
					r := Ref{d.Decision.Account, v.Key}
					if v.Notify && s.service[r][id].IsZero() && !dropped[r][d.Number] {
						s.fail("C2: %s was never published for %v, although event %d requires it",
							id, r, d.Number)
					}
				}
			}
		}
	}
	for name, list := range owners {
		if len(list) > 1 {
			s.fail("C1: account %s exists in partitions %v, want one", name, list)
		}
	}
	// Each accepted stanza was decided.
	for _, id := range slices.Sorted(maps.Keys(s.accepted)) {
		if s.accepted[id] && !decided[id] {
			s.fail("C2: %s was accepted, but the log contains no Decision on it", id)
		}
	}
	// Messages that arrived after the node of a phone's session had ended must
	// notify the phone.
	for _, ref := range sortedRefs(keysOf(s.missed)) {
		for _, id := range slices.Sorted(maps.Keys(s.missed[ref])) {
			if s.service[ref][id].IsZero() {
				s.fail("C4: %v was not notified of %s, although the node of its session had ended",
					ref, id)
			}
		}
	}
	if s.Stats.Twice > s.Stats.Resent {
		s.fail(
			"C3: %d publishes repeated a stanza, but only %d were in flight when their owner ended",
			s.Stats.Twice, s.Stats.Resent)
	}
	if s.Stats.Misses > 0 {
		s.fail("C10: %d events of accounts with registrations were not written to the log",
			s.Stats.Misses)
	}
}

func keysOf[V any](m map[Ref]V) map[Ref]bool {
	keys := make(map[Ref]bool, len(m))
	for k := range m {
		keys[k] = true
	}
	return keys
}

func (s *simulation) phases(p int) string {
	var b strings.Builder
	for _, n := range s.nodes {
		fmt.Fprintf(&b, "%s up=%v %v want=%v err=%v; ", n.name, n.up, n.owners[p].Phase(),
			n.owners[p].wanted, n.owners[p].Err)
	}
	return b.String()
}

// fold applies the log to a State, without an owner.
func fold(st *State, log []Message, out *Out) {
	type entry struct {
		after uint64
		order int
		do    func()
	}
	var list []entry
	for i, m := range log {
		if !m.Records {
			b, err := ReadBatch(m.Data)
			if err != nil {
				panic(err)
			}
			list = append(list, entry{m.Seq, 0, func() { st.Batch(m.Seq, m.Time, b, out) }})
			continue
		}
		by, rs, err := ReadRecords(m.Data)
		if err != nil {
			panic(err)
		}
		for _, r := range rs {
			after := m.Seq
			if w, ok := r.(interface{ position() When }); ok {
				after = w.position().After
			}
			list = append(list, entry{after, i + 1, func() { st.Record(m.Seq, by, r, out) }})
		}
	}
	slices.SortStableFunc(list, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.after, b.after), cmp.Compare(a.order, b.order))
	})
	for _, e := range list {
		e.do()
	}
}
