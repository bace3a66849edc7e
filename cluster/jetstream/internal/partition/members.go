package partition

import (
	"cmp"
	"hash/fnv"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// Members contains what a node knows about the other nodes. Each node sends
// heartbeats to all others (see Heartbeat). Members measures with this node's
// clock how long another node has been silent, so the clocks of the nodes may
// differ.
//
// For a short time, two nodes can disagree about which nodes are alive. Both
// may then append a Claim for the same partition. The log accepts only one of
// these Claims. Members is safe for simultaneous use.
type Members struct {
	// mu guards all fields. The unexported methods need it to be held.
	mu sync.Mutex

	me       Origin
	ownLease time.Duration
	lease    time.Duration // the longest lease of all nodes
	started  time.Time     // when this node started
	leaving  bool          // this node has announced that it leaves
	peers    map[string]*peer
	// former contains the former incarnations of all nodes, including this one.
	// They are listed by the node's name, oldest first.
	former map[string][]formerIncarnation
	losses []cluster.Loss // those that have ended, oldest first

	logReachedAt time.Time // when the log last answered
	// logReachableSince is the time since which the log has answered without
	// long gaps.
	logReachableSince time.Time
	// reconnectedAt is the time of the last heartbeat that arrived while this
	// node seemed to be cut off.
	reconnectedAt time.Time
	// lastCall is the time of the last call. Members is normally used several
	// times in each lease, so after a long gap, this node must have been
	// suspended.
	lastCall time.Time
}

// formerIncarnation describes a former incarnation of a node.
type formerIncarnation struct {
	number   uint64    // Origin.Incarnation
	lastSign time.Time // time of the last sign of life
}

// maxFormer limits the former incarnations that are kept for a node. Owners
// need them until they have closed the sessions.
const maxFormer = 16

// peer describes another node.
type peer struct {
	incarnation uint64
	// lastSign is the time of the last sign of life. This is a message from the
	// node, or a report of another node that has received its heartbeat.
	lastSign time.Time
	// lastSignSent is the time at which the node sent that sign of life. It may
	// have arrived much later, for example if this node was suspended.
	lastSignSent time.Time
	// suspended is how long this node itself was suspended since lastSign.
	suspended time.Duration

	lastHeartbeat time.Time     // when the last heartbeat arrived
	uptime        time.Duration // Heartbeat.Up of the last heartbeat
	uptimeAt      time.Time     // when the node sent the last heartbeat

	// The fields below are from the last heartbeat.

	joining bool // can also be from a report of another node
	leaving bool
	gone    bool
	program

	// notListening is set when NATS has reported that nobody is listening under
	// the node's name.
	notListening bool
	// returned is set if the node counted as dead and then gave a sign of life
	// in the same incarnation.
	returned bool
}

// program describes the program that a node runs, and its settings. The fields
// are copied from a Heartbeat.
type program struct {
	version int
	writes  int
	lease   time.Duration
}

// noteSign records a sign of life that has arrived at the time at, and was sent
// at the time sent.
func (p *peer) noteSign(at, sent time.Time) {
	p.lastSign = at
	p.suspended = 0
	p.notListening = false
	if sent.After(p.lastSignSent) {
		p.lastSignSent = sent
	}
}

// Heartbeat shows that a node is alive, and describes the node.
// Each node sends several heartbeats in each lease.
type Heartbeat struct {
	Origin
	Lease time.Duration // the node's own lease
	// Settings is a hash of the settings that must be the same on every node.
	Settings uint64
	Up       time.Duration // how long the node has been running
	Version  int           // the latest format version that the node can read
	Writes   int           // the format version that the node writes
	// Joining is set while the node takes no partitions yet. Until then, the
	// other nodes own its share.
	Joining bool
	// Leaving is set when the node begins to hand over its partitions.
	Leaving bool
	// Gone is set when the node has handed over all partitions.
	Gone bool
	// Dead contains the incarnations that the node considers or has considered
	// dead. A node that finds its own incarnation here begins another one.
	Dead []Origin
	// Seen contains the nodes from which the node receives heartbeats. If only
	// the link between two nodes is cut, they learn from the other nodes that
	// both are alive.
	Seen []Seen
}

// Seen describes a node whose heartbeats reach the sender of a Heartbeat.
type Seen struct {
	Origin
	Age     time.Duration // time since the last heartbeat of that node
	Joining bool          // copied from that heartbeat
}

// NewMembers returns the Members for a node that starts at the time now.
func NewMembers(me Origin, lease time.Duration, now time.Time) *Members {
	return &Members{me: me, ownLease: lease, lease: lease, started: now,
		peers: make(map[string]*peer), former: make(map[string][]formerIncarnation)}
}

// updateLease sets m.lease to the longest lease of all nodes that were alive
// lately, including this one. If this node used its own, shorter lease, it
// would consider the others dead too early.
func (m *Members) updateLease(now time.Time) {
	m.lease = m.ownLease
	for _, p := range m.peers {
		if !p.gone && now.Sub(p.lastSign) < timing.ComeBack(max(m.ownLease, p.lease)) {
			m.lease = max(m.lease, p.lease)
		}
	}
}

// noticeSuspension must be called regularly, while this node is running. A long
// gap since the last call means that this node was suspended or got no CPU
// time, and received no heartbeats. The gap then does not count as silence of
// the other nodes.
//
// Without this rule, nodes that were suspended together would consider each
// other dead. All of them would then have to announce their sessions again.
func (m *Members) noticeSuspension(now time.Time) {
	if gap := now.Sub(m.lastCall); !m.lastCall.IsZero() && gap > timing.Silence(m.lease) {
		for _, p := range m.peers {
			p.suspended += min(gap, now.Sub(p.lastSign)-p.suspended)
		}
	}
	if now.After(m.lastCall) {
		m.lastCall = now
	}
}

// silent returns how long another node has given no sign of life. It does not
// count the time in which this node was suspended.
func (m *Members) silent(now time.Time, p *peer) time.Duration {
	m.noticeSuspension(now)
	return now.Sub(p.lastSign) - p.suspended
}

// dead reports whether a node counts as dead.
func (m *Members) dead(now time.Time, p *peer) bool {
	silent := m.silent(now, p)
	if silent >= timing.Hang(m.lease) {
		return true
	}
	return silent >= m.lease && p.notListening
}

// SilentNodes returns the names of the nodes that have been silent for half a
// lease. It omits nodes that have left. The caller sends a request to each of
// these nodes and passes the result to Pinged.
func (m *Members) SilentNodes(now time.Time) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.namesOf(func(p *peer) bool {
		silent := m.silent(now, p)
		return silent >= timing.Silence(m.lease) && silent < timing.ComeBack(m.lease) && !p.gone
	})
}

// namesOf returns the sorted names of the other nodes for which f is true.
func (m *Members) namesOf(f func(*peer) bool) (names []string) {
	for name, p := range m.peers {
		if f(p) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Pinged records the result of a request to a silent node. Either the node has
// answered, or NATS has reported that nobody is listening under its name. The
// parameter sentAt is the time at which the request was sent.
//
// If the node already counts as dead, Pinged ignores the answer. The next
// heartbeat tells the node to begin another incarnation.
func (m *Members) Pinged(sentAt, now time.Time, node string, answered bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.peers[node]
	if p == nil || p.lastHeartbeat.After(sentAt) || p.returned || m.dead(now, p) {
		return
	}
	p.notListening = !answered
	if answered && sentAt.After(p.lastSign) {
		p.noteSign(sentAt, sentAt)
	}
}

// Me returns the current incarnation of this node.
func (m *Members) Me() Origin {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.me
}

// ReceiveHeartbeat processes a heartbeat. It returns true if the sender
// considers this node dead. This node must then begin another incarnation,
// because its sessions were closed.
func (m *Members) ReceiveHeartbeat(now time.Time, b *Heartbeat) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.noticeSuspension(now)
	if b.Node == m.me.Node {
		return false
	}
	if !now.Before(m.cutOffAt(now)) {
		m.reconnectedAt = now
	}
	p := m.peers[b.Node]
	if p == nil {
		p = &peer{}
		m.peers[b.Node] = p
	}
	if b.Incarnation < p.incarnation {
		return false // a late heartbeat of a former incarnation
	}
	m.noteReturn(now, b.Origin, p)
	m.endFormer(b.Origin, p)
	returned := b.Incarnation == p.incarnation && (p.returned || m.dead(now, p))
	sent := p.sentAt(now, b)
	*p = peer{
		incarnation:   b.Incarnation,
		lastSign:      now,
		lastSignSent:  sent,
		lastHeartbeat: now,
		uptime:        b.Up,
		uptimeAt:      sent,
		joining:       b.Joining,
		leaving:       b.Leaving,
		gone:          b.Gone,
		program:       program{b.Version, b.Writes, b.Lease},
		returned:      returned,
	}
	m.updateLease(now)
	for _, s := range b.Seen {
		m.seenByOther(now, sent, s)
	}
	return slices.Contains(b.Dead, m.me)
}

// sentAt estimates when a node sent the heartbeat b, which has just arrived.
// Each heartbeat contains the time for which the node has been running. sentAt
// calculates how much that time has grown since the previous heartbeat. It adds
// the difference to the time at which the previous heartbeat was sent.
//
// Clocks drift, and the machine of the node may have been suspended. So sentAt
// adds a sixteenth more than the difference. The result is never later than the
// current time.
func (p *peer) sentAt(now time.Time, b *Heartbeat) time.Time {
	d := b.Up - p.uptime
	if p.uptime <= 0 || d <= 0 || !SameStart(b.Incarnation, p.incarnation) {
		return now
	}
	if at := p.uptimeAt.Add(d + d/16); at.Before(now) {
		return at
	}
	return now
}

// seenByOther processes a sign of life that another node has reported. It
// ignores reports that are older than a lease. The parameter reportedAt is the
// time at which the other node sent the report.
func (m *Members) seenByOther(now, reportedAt time.Time, s Seen) {
	age := max(s.Age, 0)
	if s.Node == m.me.Node || age >= m.lease {
		return
	}
	at := now.Add(-age)
	p := m.peers[s.Node]
	switch {
	case p == nil:
		p = &peer{incarnation: s.Incarnation, joining: s.Joining}
		m.peers[s.Node] = p
	case s.Incarnation > p.incarnation:
		m.noteReturn(now, s.Origin, p)
		m.endFormer(s.Origin, p)
		*p = peer{incarnation: s.Incarnation, joining: s.Joining, program: p.program}
	case s.Incarnation < p.incarnation, p.gone, !at.After(p.lastSign):
		return
	default:
		m.noteReturn(now, s.Origin, p)
		p.returned = p.returned || m.dead(now, p)
		p.joining = p.joining && s.Joining
	}
	p.noteSign(at, reportedAt.Add(-age))
}

// BeginIncarnation begins another incarnation of this node.
func (m *Members) BeginIncarnation() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.me.Incarnation++
}

// maxIncarnations limits how many incarnations a node can begin without a
// restart.
const maxIncarnations = uint64(time.Second)

// SameStart reports whether two incarnations of a node belong to the same
// process.
func SameStart(a, b uint64) bool { return max(a, b)-min(a, b) < maxIncarnations }

// FirstIncarnation returns the number of the incarnation that begins when a
// node starts. The parameter former is the number from the previous start, or
// zero.
//
// The number is the current time in nanoseconds. If that is not higher than all
// previous numbers, for example because the clock was set back, a higher number
// is used. Other nodes would ignore a node with a lower number.
func FirstIncarnation(former uint64, now time.Time) uint64 {
	if former == 0 {
		return uint64(now.UnixNano())
	}
	return max(uint64(now.UnixNano()), former+maxIncarnations)
}

// Heartbeat returns the next heartbeat of this node.
func (m *Members) Heartbeat(now time.Time, leaving bool) *Heartbeat {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.noticeSuspension(now)
	m.updateLease(now)
	m.leaving = leaving
	b := &Heartbeat{
		Origin:  m.me,
		Lease:   m.ownLease,
		Up:      now.Sub(m.started),
		Version: Version,
		Leaving: leaving,
	}
	for name, p := range m.peers {
		origin := Origin{name, p.incarnation}
		mayComeBack := m.silent(now, p) < timing.ComeBack(m.lease)
		if p.returned || m.dead(now, p) && mayComeBack {
			b.Dead = append(b.Dead, origin)
		}
		if now.Sub(p.lastHeartbeat) < m.lease && !p.leaving && !p.gone {
			b.Seen = append(b.Seen, Seen{origin, now.Sub(p.lastSignSent), p.joining})
		}
	}
	slices.SortFunc(b.Seen, func(a, b Seen) int { return cmp.Compare(a.Node, b.Node) })
	slices.SortFunc(b.Dead, func(a, b Origin) int { return cmp.Compare(a.Node, b.Node) })
	return b
}

// ownsPartitions reports whether a node should own its share of the partitions.
// Joining nodes should not own any yet. But if this node has just started, they
// count too. Otherwise, if several nodes started together, each of them would
// first take all partitions.
func (m *Members) ownsPartitions(now time.Time, p *peer) bool {
	if m.dead(now, p) || p.leaving {
		return false
	}
	justStarted := now.Sub(m.started) < m.lease
	return !p.joining || justStarted
}

// Alive reports whether an incarnation of a node can have sessions. A node that
// leaves has none, although its handover may still wait for a push service.
func (m *Members) Alive(now time.Time, o Origin) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.peers[o.Node]; p != nil && p.leaving && p.incarnation == o.Incarnation {
		return false
	}
	return m.isUp(now, o) && !(m.leaving && o == m.me)
}

// isUp reports whether an incarnation has not ended. If this node has just
// started, it assumes that unknown nodes are up.
func (m *Members) isUp(now time.Time, o Origin) bool {
	if o.Node == m.me.Node {
		return o.Incarnation >= m.me.Incarnation
	}
	p := m.peers[o.Node]
	if p == nil {
		return now.Sub(m.started) < m.lease
	}
	return o.Incarnation >= p.incarnation && !m.dead(now, p) && !p.gone
}

// Knows reports whether this node has heard of an incarnation, or of a later one
// of its node.
func (m *Members) Knows(o Origin) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.peers[o.Node]
	return o.Node == m.me.Node || p != nil && p.incarnation >= o.Incarnation
}

// Runs reports whether the process of an incarnation is still running, perhaps
// in a later incarnation. If so, the node will release the partitions that it
// owns.
func (m *Members) Runs(now time.Time, o Origin) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.peers[o.Node]
	if p != nil && o.Incarnation < p.incarnation && SameStart(o.Incarnation, p.incarnation) {
		o.Incarnation = p.incarnation
	}
	return m.isUp(now, o)
}

// endFormer records the end of the node's known incarnation if o is a later
// one.
func (m *Members) endFormer(o Origin, was *peer) {
	if was.incarnation != 0 && was.incarnation < o.Incarnation {
		m.ended(Origin{o.Node, was.incarnation}, was.lastSignSent)
	}
}

// Ended records that an incarnation of a node has ended. The parameter lastSign
// is the time of its last sign of life.
func (m *Members) Ended(o Origin, lastSign time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ended(o, lastSign)
}

func (m *Members) ended(o Origin, lastSign time.Time) {
	list := m.former[o.Node]
	byNumber := func(e formerIncarnation, number uint64) int {
		return cmp.Compare(e.number, number)
	}
	i, known := slices.BinarySearchFunc(list, o.Incarnation, byNumber)
	if known {
		if lastSign.After(list[i].lastSign) {
			list[i].lastSign = lastSign
		}
		return
	}
	list = slices.Insert(list, i, formerIncarnation{o.Incarnation, lastSign})
	m.former[o.Node] = list[max(0, len(list)-maxFormer):]
}

// Silent returns the time since the last sign of life of an incarnation. The
// result is negative if that time is unknown.
//
// Signs of life of later incarnations do not count. Messages that arrived after
// the end of an incarnation have not reached its sessions.
func (m *Members) Silent(now time.Time, o Origin) time.Duration {
	runs := m.Runs(now, o)
	m.mu.Lock()
	defer m.mu.Unlock()
	if runs && !m.isUp(now, o) {
		// The process is still running in a later incarnation. Some sessions
		// may have ended while the node could not report that.
		return -1
	}
	if p := m.peers[o.Node]; p != nil && p.incarnation <= o.Incarnation {
		return now.Sub(p.lastSignSent)
	}
	for _, e := range slices.Backward(m.former[o.Node]) {
		if e.number <= o.Incarnation {
			return now.Sub(e.lastSign)
		}
	}
	return -1
}

// MayBeCutOff reports whether this node may be cut off from the others. This is
// so if it has recent signs of life from no more than half of the nodes that
// were alive lately. If the node is really cut off, a NATS server on its side
// of the network may still answer like a leader for some seconds.
//
// If one of two nodes fails, MayBeCutOff returns true on the other one, which
// cannot know whether only the link between them is cut.
func (m *Members) MayBeCutOff(now time.Time) bool { return !now.Before(m.CutOffAt(now)) }

// MayReadOldData reports whether the NATS server that answers this node may be
// a former leader. While this node was cut off, the other NATS servers may have
// elected another leader. This node may receive heartbeats again before
// the former leader notices that it was replaced.
func (m *Members) MayReadOldData(now time.Time) bool {
	if m.MayBeCutOff(now) || m.Recovering(now) {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return now.Sub(m.reconnectedAt) < timing.StaleLeader
}

// countsForMajority reports whether MayBeCutOff takes a node into account. It
// ignores joining nodes, because they have not reported yet from which nodes
// they receive heartbeats.
func (m *Members) countsForMajority(now time.Time, p *peer) bool {
	return !p.joining && !p.leaving && !p.gone && now.Sub(p.lastSign) < timing.ComeBack(m.lease)
}

// CutOffAt returns the time from which MayBeCutOff will return true if no more
// heartbeats arrive.
func (m *Members) CutOffAt(now time.Time) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.cutOffAt(now)
}

func (m *Members) cutOffAt(now time.Time) time.Time {
	var signs []time.Time
	for _, p := range m.peers {
		if m.countsForMajority(now, p) {
			signs = append(signs, p.lastSign)
		}
	}
	need := (len(signs) + 1) / 2 // with this node, that is more than half
	if need == 0 {
		return now.Add(timing.ComeBack(m.lease))
	}
	slices.SortFunc(signs, func(a, b time.Time) int { return b.Compare(a) })
	return signs[need-1].Add(timing.Silence(m.lease))
}

// ConfirmTimeout returns how long to wait for a node to confirm a change of
// registrations. After that time, the node has read the change from the bucket,
// or knows that it may have missed a change.
func (m *Members) ConfirmTimeout() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return timing.Confirm(m.lease)
}

// LogReached records that the log has answered.
func (m *Members) LogReached(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.logReachedAt.IsZero() || now.Sub(m.logReachedAt) > timing.Silence(m.lease) {
		m.logReachableSince = now
	}
	m.logReachedAt = now
}

// Recovering reports whether the log does not answer this node, or has only
// recently begun to answer again. Perhaps this node was cut off or suspended.
// The heartbeats of some nodes may then still be on their way. So an
// announcement must wait until this node knows all of its receivers.
func (m *Members) Recovering(now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	silence := timing.Silence(m.lease)
	return now.Sub(m.logReachedAt) > silence || now.Sub(m.logReachableSince) < silence
}

// MustNotTakeOver reports whether this node must not take over the partitions
// of silent nodes. If Recovering and MayBeCutOff are both true, these nodes may
// be alive.
func (m *Members) MustNotTakeOver(now time.Time) bool {
	return m.MayBeCutOff(now) && m.Recovering(now)
}

// Receivers returns the names of the nodes to which changes of registrations
// must be announced. These are the nodes that may still use outdated data.
//
// A node that is cut off notices that after half a lease (see MayBeCutOff), and
// then treats its data as outdated. So Receivers omits nodes that have been
// silent for long enough. If this node receives heartbeats from fewer than half
// of the nodes, it waits longer, because the others may still receive each
// other's heartbeats.
func (m *Members) Receivers(now time.Time) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	reachable, all := 1, 1 // this node
	for _, p := range m.peers {
		if m.countsForMajority(now, p) {
			all++
			if now.Sub(p.lastSign) < timing.Silence(m.lease) {
				reachable++
			}
		}
	}
	return m.namesOf(func(p *peer) bool {
		until := timing.ConfirmSlow(m.lease)
		if 2*reachable >= all {
			until = timing.Confirm(m.lease)
		}
		return m.silent(now, p) < until && !p.gone
	})
}

// Live returns the sorted names of the nodes that should own partitions,
// including this node.
func (m *Members) Live(now time.Time) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.noticeSuspension(now)
	names := []string{m.me.Node}
	for name, p := range m.peers {
		if m.ownsPartitions(now, p) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Missing returns the sorted names of the nodes that died in the last day.
// Nodes that have left the cluster are not included.
func (m *Members) Missing(now time.Time) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.namesOf(func(p *peer) bool {
		return m.dead(now, p) && m.silent(now, p) < 24*time.Hour && !p.leaving && !p.gone
	})
}

// CommonVersion returns the latest format version that every node can read. It
// includes nodes that were alive until recently, because they may come back. If
// this node has started only recently, it may not know all others yet, and the
// result is First.
func (m *Members) CommonVersion(now time.Time) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.started) < timing.ComeBack(m.lease) {
		return First
	}
	v := Version
	for _, p := range m.peers {
		if now.Sub(p.lastSign) < timing.ComeBack(m.lease) && !p.gone {
			v = min(v, max(p.version, First))
		}
	}
	return v
}

// LatestWritten returns the latest format version that another node writes.
func (m *Members) LatestWritten() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := First
	for _, p := range m.peers {
		v = max(v, p.writes)
	}
	return v
}

// Chosen returns the node that should own a partition. It uses rendezvous
// hashing. So if a node joins or leaves, no partitions move between the other
// nodes.
func Chosen(nodes []string, partition int) string {
	var best string
	var high uint64
	for _, n := range nodes {
		h := fnv.New64a()
		h.Write([]byte(n))
		h.Write([]byte{0, byte(partition), byte(partition >> 8)})
		w := h.Sum64()
		w ^= w >> 33
		// The last bytes only affect the low bits of an FNV hash. The finalizer
		// of MurmurHash3 spreads them.
		w *= 0xff51afd7ed558ccd
		w ^= w >> 33
		if best == "" || w > high {
			best, high = n, w
		}
	}
	return best
}
