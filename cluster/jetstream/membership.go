package jetstream

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
)

// membership is what this node knows about the other nodes, and what it tells
// them about itself. It makes partition.Members safe for simultaneous use.
type membership struct {
	// settings is a hash of the settings that must be the same on every node
	// and are not stored in NATS.
	settings uint64
	// cutOffAt is the time at which this node must assume that it is cut off,
	// unless it receives more heartbeats. It is nil before the first update.
	cutOffAt atomic.Pointer[time.Time]

	// mu guards the fields below.
	mu  sync.Mutex
	all *partition.Members
	// compared contains the nodes whose settings this node has already compared
	// with its own.
	compared map[string]partition.Origin
	// stale is set if the log may not match the sessions of this node. Either
	// other nodes thought that this node was dead, or an event of a session did
	// not reach the log.
	stale bool
	// takesPartitions is set when this node starts to ask for its share of the
	// partitions.
	takesPartitions bool
	// handedOver is set when this node leaves and has handed over all
	// partitions.
	handedOver bool
}

// init is called when the incarnation me begins. The incarnations in ended are
// from before this node has started.
func (m *membership) init(me partition.Origin, cfg *Config, ended []pastIncarnation) {
	m.settings = hashSettings(&cfg.Push)
	m.compared = make(map[string]partition.Origin)
	m.all = partition.NewMembers(me, cfg.Lease, time.Now())
	for _, e := range ended {
		m.all.Ended(e.Origin, e.lastWritten)
	}
}

// heartbeat returns the next heartbeat of this node, which writes the given
// format version.
func (m *membership) heartbeat(leaving bool, version int) *partition.Heartbeat {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := m.all.Heartbeat(time.Now(), leaving)
	b.Joining = !m.takesPartitions
	b.Gone = m.handedOver
	b.Writes = version
	b.Settings = m.settings
	return b
}

// receive processes a heartbeat. It reports whether the heartbeat is the first
// one of another node's incarnation.
func (m *membership) receive(b *partition.Heartbeat) (first bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.all.ReceiveHeartbeat(time.Now(), b) {
		m.stale = true
	}
	m.updateCutOff()
	if b.Node == m.all.Me().Node || m.compared[b.Node] == b.Origin {
		return false
	}
	m.compared[b.Node] = b.Origin
	return true
}

// logReached records that the log has answered.
func (m *membership) logReached() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.all.LogReached(time.Now())
	m.updateCutOff()
}

// updateCutOff sets m.cutOffAt. m.mu must be held.
func (m *membership) updateCutOff() { m.cutOffAt.Store(new(m.all.CutOffAt(time.Now()))) }

// mayBeCutOff is like Members.MayBeCutOff. It takes no lock, because it is
// called for each event.
func (m *membership) mayBeCutOff(now time.Time) bool {
	at := m.cutOffAt.Load()
	return at == nil || now.After(*at)
}

// markStale records that the log may lack events of this node's sessions. The
// next call of choosePartitions then begins another incarnation.
func (m *membership) markStale() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stale = true
}

func (m *membership) isStale() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stale
}

// beginIncarnation begins another incarnation of this node, and returns it.
func (m *membership) beginIncarnation() partition.Origin {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stale = false
	m.all.BeginIncarnation()
	return m.all.Me()
}

// takePartitions makes this node ask for its share of the partitions. The next
// heartbeat contains the request. takePartitions returns false if it was called
// before.
func (m *membership) takePartitions() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.takesPartitions
	m.takesPartitions = true
	return !was
}

// setHandedOver records whether this node has handed over all partitions.
func (m *membership) setHandedOver(done bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.handedOver = done
}

// The remaining methods call the method of partition.Members that has the same
// name.

func (m *membership) me() partition.Origin {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Me()
}

func (m *membership) alive(o partition.Origin) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Alive(time.Now(), o)
}

func (m *membership) runs(o partition.Origin) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Runs(time.Now(), o)
}

func (m *membership) silent(o partition.Origin) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Silent(time.Now(), o)
}

func (m *membership) live() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Live(time.Now())
}

func (m *membership) missing() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Missing(time.Now())
}

func (m *membership) silentNodes() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.SilentNodes(time.Now())
}

func (m *membership) pinged(sentAt time.Time, node string, answered bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.all.Pinged(sentAt, time.Now(), node, answered)
}

func (m *membership) mustNotTakeOver() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.MustNotTakeOver(time.Now())
}

func (m *membership) mayReadOldData() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.MayReadOldData(time.Now())
}

func (m *membership) recovering() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Recovering(time.Now())
}

func (m *membership) receivers() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.Receivers(time.Now())
}

func (m *membership) confirmTimeout(node string) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.ConfirmTimeout(node)
}

func (m *membership) commonVersion() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.CommonVersion(time.Now())
}

func (m *membership) latestWritten() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.all.LatestWritten()
}
