package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file watches NATS while the node runs: its storage, the settings of the
// streams, and their copies.

// The storage of NATS can have a limit, which the log must not reach. When an
// owner has saved a snapshot, NATS can delete the messages before it. But the
// snapshot needs storage too. So if the storage is nearly full, events wait for
// some seconds until the owners have saved their snapshots.

const (
	// pausePercent is the usage of the storage at which events begin to wait.
	pausePercent = 80
	// resumePercent is the usage below which events no longer wait.
	resumePercent = 70
	// minStore is the minimum limit for each copy of the data, in bytes.
	minStore = 16 << 20
	// maxLog is the highest limit that createLog tries. Its halves are not
	// round numbers, so that the log does not reserve all of the storage.
	maxLog = 64 * (17 << 20)
)

// storageMonitor decides whether events must wait because of the storage.
type storageMonitor struct {
	// full is the limit that is nearly reached, or nil. Events wait while it is
	// set.
	full   atomic.Pointer[storageUsage]
	budget atomic.Pointer[appendBudget] // nil if there is no limit
	// logBytes is the size of the log that its leader has last reported. Only
	// checkStorage uses it.
	logBytes uint64
	// sweeping is set while sweepSnapshots runs.
	sweeping atomic.Bool
}

// storageUsage describes a limit of the storage and how much of it is used, in
// bytes.
type storageUsage struct {
	name   string // what has the limit
	limit  int64
	used   int64
	log    int64 // bytes used by the log, which snapshots free
	copies int64 // number of copies that count towards the limit
	// estimated is set if this node has used up its appendBudget since the last
	// check. Then used is the value of that check, and the actual usage may be
	// near the limit.
	estimated bool
}

// appendBudget counts how many bytes this node may append before the next check
// of the storage.
type appendBudget struct {
	usage storageUsage // the limit that would be reached first
	bytes atomic.Int64 // remaining bytes
}

func (r storageUsage) percent() int64 { return 100 * r.used / r.limit }

func (r storageUsage) String() string {
	text := fmt.Sprintf("%s has %d of %d MB", r.name, r.used>>20, r.limit>>20)
	if r.log < r.used/10 {
		text += ", and hardly any of it is used by events; raise the limit"
	}
	return text
}

// storageUsage returns the usage of the log and that of the account in NATS. It
// omits those without a limit.
func (s *streams) storageUsage(ctx context.Context,
	log *jetstream.StreamInfo) (list []storageUsage, err error) {
	used := int64(log.State.Bytes)
	if limit := log.Config.MaxBytes; limit > 0 {
		list = append(list, storageUsage{
			name: "the stream " + log.Config.Name, limit: limit, used: used, log: used, copies: 1,
		})
	}
	info, err := s.js.AccountInfo(ctx)
	if err != nil {
		return list, err
	}
	copies := int64(max(log.Config.Replicas, 1))
	account := storageUsage{
		name:   "the account in NATS",
		limit:  info.Limits.MaxStore,
		used:   int64(info.Store),
		log:    used * copies,
		copies: copies,
	}
	if t, ok := info.Tiers[fmt.Sprint("R", copies)]; ok {
		account.limit = t.Limits.MaxStore * copies // the limit of a tier is for one copy
		account.used = int64(t.Store)
	}
	if account.limit > 0 {
		list = append(list, account)
	}
	return list, nil
}

// streamLimit returns the limit for a new stream, because some accounts in NATS
// require a limit for each stream. The result is the limit of the account
// divided by the given divisor.
func (s *streams) streamLimit(ctx context.Context, copies int, divisor int64) (int64, error) {
	info, err := s.js.AccountInfo(ctx)
	if err != nil {
		return 0, err
	}
	limits := info.Limits
	total := limits.MaxStore / int64(copies)
	if t, ok := info.Tiers[fmt.Sprint("R", copies)]; ok { // the limit of a tier is for one copy
		limits = t.Limits
		total = t.Limits.MaxStore
	}
	if total <= 0 {
		total = 10 << 30
	}
	if most := limits.StoreMaxStreamBytes; most > 0 {
		return min(total/divisor, most), nil
	}
	return total / divisor, nil
}

// checkLimits returns an error if a limit is below minStore. It warns if
// there is no limit, as for a log that an earlier version has created.
//
// A node cannot safely set that limit itself. NATS checks a change only against
// the storage of one server, and the copies on smaller servers then fail
// (jsClusteredStreamUpdateRequest in server/jetstream_cluster.go). NATS also
// deletes the oldest events if the log exceeds the new limit
// (fileStore.UpdateConfig in server/filestore.go).
func (n *Node) checkLimits(ctx context.Context) error {
	log, err := n.js.Stream(ctx, n.names.stream)
	if err != nil {
		return err
	}
	// Without the permission to read limits, assume that there are none.
	list, _ := n.storageUsage(ctx, log.CachedInfo())
	if len(list) == 0 {
		n.log.say(slog.LevelWarn, "the log has no limit, so it can fill the storage of NATS; "+
			"set one with: nats stream edit "+n.names.stream+" --max-bytes=1GB")
	}
	for _, r := range list {
		if least := minStore * r.copies; r.limit < least {
			return fmt.Errorf("%w: %s is limited to %d bytes; the minimum is %d",
				ErrConfig, r.name, r.limit, least)
		}
	}
	return nil
}

// spend subtracts the size of an append from the budget. If nothing is left,
// events wait until the next check of the storage.
func (m *storageMonitor) spend(bytes int) {
	const overhead = 200 // of NATS for each message
	if b := m.budget.Load(); b != nil && b.bytes.Add(-int64(bytes+overhead)) < 0 {
		m.full.CompareAndSwap(nil, &b.usage)
	}
}

// isMeasuredFull reports whether the last check has found the storage nearly
// full.
func (m *storageMonitor) isMeasuredFull() bool {
	full := m.full.Load()
	return full != nil && !full.estimated
}

// update applies the result of a check. The argument nodes is the number of
// nodes that share the remaining storage. update returns the new and the
// previous value of m.full.
func (m *storageMonitor) update(list []storageUsage, nodes int) (full, was *storageUsage) {
	paused := m.isMeasuredFull()
	var budget *appendBudget
	for _, r := range list {
		most := r.mostPercent(paused)
		if r.percent() >= most {
			full = &r
		}
		if r.percent() < pausePercent {
			most = min(most, pausePercent) // even a small log can grow until then
		}
		left := (r.limit*most/100 - r.used) / r.copies / int64(nodes)
		if budget == nil || left < budget.bytes.Load() {
			budget = &appendBudget{usage: r}
			budget.usage.estimated = true
			budget.bytes.Store(left)
		}
	}
	m.budget.Store(budget)
	return full, m.full.Swap(full)
}

// mostPercent returns the usage at which events wait. The argument paused
// reports whether they already do.
func (r storageUsage) mostPercent(paused bool) int64 {
	switch {
	case r.log < r.used/10: // snapshots would not free enough storage
		return 95
	case paused:
		return resumePercent
	}
	return pausePercent
}

// checkStorage checks how much storage is used. If the storage is nearly full,
// the owners save snapshots, so that the log can be shortened.
func (n *Node) checkStorage(ctx context.Context, log *jetstream.StreamInfo) {
	if isFromLeader(log) {
		n.storage.logBytes = log.State.Bytes
	}
	// The copy of another server can be incomplete.
	log.State.Bytes = max(log.State.Bytes, n.storage.logBytes)
	list, err := n.storageUsage(ctx, log)
	if err != nil && list == nil {
		return
	}
	paused := n.storage.isMeasuredFull()
	full, was := n.storage.update(list, len(n.members.Live(time.Now())))
	if full == nil {
		if was != nil {
			n.resumeBatches()
		}
		return
	}
	if !paused {
		n.log.say(slog.LevelWarn,
			"the store of NATS is nearly full; events wait until the log has been shortened",
			"store", full.String())
	}
	for _, l := range n.partitions {
		l.enqueue(func() { l.owner.Shorten(time.Now()) })
	}
	if n.storage.sweeping.CompareAndSwap(false, true) {
		n.work.Go(n.sweepSnapshots)
	}
}

// sweepSnapshots deletes the unfinished snapshots of all partitions, and then
// pauses. An owner does that when its snapshot has failed. But if the storage
// refuses even its records, it never begins a snapshot.
//
// The latest parts of a killed owner stay until the next owner has written a
// manifest. If there is no room for that, the operator must raise the limit.
func (n *Node) sweepSnapshots() {
	defer n.storage.sweeping.Store(false)
	for p := range n.partitions {
		n.purgeOrWarn(p, "")
	}
	sleep(n.ctx, timing.ShortenAgain)
}

// Somebody may edit the streams in NATS while the nodes are running. So each
// node checks the settings of the streams several times in each lease. If the
// new settings could lose events, the nodes accept no events, and the owners
// save their states and stop.
//
// The log may already have lost events that it acknowledged after the last
// successful check. So each node keeps these events in memory, and appends them
// again when somebody has corrected the settings.

// settingFaults describes faults in the settings of the streams.
type settingFaults struct {
	unsafe error    // set if events could be lost
	faults []string // all faults
}

// settingsMonitor contains the result of the last check of the streams'
// settings.
type settingsMonitor struct {
	last atomic.Pointer[settingFaults] // nil before the first check
	// republishes is set if NATS forwards new events from the log to the
	// owners.
	republishes atomic.Bool
	// missing contains the names of the streams that NATS has just not found.
	missing sync.Map
}

// unsafe returns an error if the log could lose events because of its settings.
func (m *settingsMonitor) unsafe() error {
	if last := m.last.Load(); last != nil {
		return last.unsafe
	}
	return nil
}

// faults returns a copy of the list of all faults.
func (m *settingsMonitor) faults() []string {
	if last := m.last.Load(); last != nil {
		return slices.Clone(last.faults)
	}
	return nil
}

// recordResponse records the result of a request for a stream, and reports
// whether the stream counts as missing. It does when NATS has not found it
// twice in a row. A single such answer can come from a server that has yet to
// create its copy (jsStreamInfoRequest in server/jetstream_api.go).
func (m *settingsMonitor) recordResponse(stream string, err error) (isMissing bool) {
	if !errors.Is(err, jetstream.ErrStreamNotFound) {
		m.missing.Delete(stream)
		return false
	}
	_, isMissing = m.missing.Swap(stream, true)
	return isMissing
}

// monitoredInfo is like info. If NATS does not find the stream, monitoredInfo
// also asks for the other streams, because the remedy depends on them. It
// reports each missing stream as a fault until the next call of checkSettings.
func (n *Node) monitoredInfo(ctx context.Context, within time.Duration,
	name string) (*jetstream.StreamInfo, error) {
	info, err := n.info(ctx, within, name)
	if !errors.Is(err, jetstream.ErrStreamNotFound) {
		n.settings.recordResponse(name, err)
		return info, err
	}
	var faults []string
	for _, stream := range n.names.allStreams() {
		answer := err
		if stream != name {
			_, answer = n.info(ctx, within, stream)
		}
		if n.settings.recordResponse(stream, answer) {
			text := "the stream " + stream + " is missing; " +
				"see PushClusterEdited in docs/cluster.md"
			n.log.warn(text, noPartition, answer)
			faults = append(faults, text)
		}
	}
	if faults != nil {
		n.settings.last.Store(&settingFaults{unsafe: n.settings.unsafe(), faults: faults})
	}
	return nil, err
}

// mustWait reports whether events must wait before they are sent to the log.
func (n *Node) mustWait() bool {
	return n.appender.held.Load() || n.storage.full.Load() != nil || n.settings.unsafe() != nil
}

// resumeBatches is called when the result of mustWait may have become false.
func (n *Node) resumeBatches() {
	for _, l := range n.partitions {
		l.queue.resume()
	}
}

// checkSettings checks the settings of the streams. The parameter start is a
// time before the settings were read.
func (n *Node) checkSettings(start time.Time, streams ...*jetstream.StreamInfo) {
	var found settingFaults
	for _, s := range streams {
		if err := checkStream(&s.Config); err != nil {
			text := "the stream " + s.Config.Name +
				" was edited; events wait until its settings are corrected"
			n.log.warn(text, noPartition, err)
			found.faults = append(found.faults, err.Error())
			found.unsafe = err
		}
		if want := n.copiesOf(s); s.Config.Replicas < want {
			fault := fmt.Errorf("the stream %s has %d of %d copies; "+
				"change that with `nats stream edit %s --replicas %d`",
				s.Config.Name, s.Config.Replicas, want, s.Config.Name, want)
			n.log.warn("a stream has fewer copies than it should", noPartition, fault)
			found.faults = append(found.faults, fault.Error())
		}
	}
	slices.Sort(found.faults)
	if found.unsafe != nil {
		for _, l := range n.partitions {
			l.enqueue(func() { l.owner.Save(time.Now()) })
		}
		// From now on, choosePartitions makes the owners release their
		// partitions. That must come after Save.
		n.settings.last.Store(&found)
		return
	}
	mended := n.settings.unsafe() != nil
	if mended && !n.appendAgain() {
		return
	}
	n.settings.last.Store(&found)
	for _, l := range n.partitions {
		// By now, the owners have read all events that are older than this
		// time. So the log has not lost them.
		l.queue.verified(start.Add(-timing.Heartbeat(n.cfg.Lease)))
	}
	if mended {
		n.resumeBatches()
	}
}

// copiesOf returns the number of copies that a stream should have. This is
// Config.Replicas, or the number of copies that the log had when this node
// joined, whichever is larger. If Config.Replicas is zero and NATS has several
// servers, the result is at least 3.
func (n *Node) copiesOf(s *jetstream.StreamInfo) int {
	want := max(n.replicas, n.cfg.Replicas)
	if n.cfg.Replicas == 0 && s.Cluster != nil && s.Cluster.Name != "" {
		want = max(want, 3)
	}
	return want
}

// appendAgain appends events that the log has acknowledged but may have lost.
// It reports whether all of them are in the log now.
func (n *Node) appendAgain() bool {
	if slices.ContainsFunc(n.partitions, (*localPartition).inFlight) {
		// The batch in flight could get into the log first. The owner would
		// then ignore the earlier batches.
		return false
	}
	var wg sync.WaitGroup
	var failed atomic.Bool
	for _, l := range n.partitions {
		list := l.queue.unverified()
		if len(list) == 0 {
			continue
		}
		wg.Go(func() {
			for _, data := range list {
				if n.append(n.names.events(l.number), data, timing.ResponseLongest) != nil {
					failed.Store(true)
					return
				}
			}
		})
	}
	wg.Wait()
	return !failed.Load()
}

// copyMonitor watches whether every NATS server with a copy of the log or of a
// bucket is online and up to date.
//
// If a server is restarted with another name, NATS treats it as a new server
// without a copy. If the disk of a server is full, the server continues without
// JetStream. Without this check, nobody would notice either fault until another
// server fails and a stream loses its majority. A server with an empty copy
// does not count for that majority (runAsCandidate in server/raft.go).
type copyMonitor struct {
	started time.Time                  // the start of the Node, or of a call of Ready
	status  atomic.Pointer[copyStatus] // nil before the first check

	// Only the method check uses the fields below. Its calls do not overlap.
	all    int                             // copies of the log
	copies map[string]map[string]copyState // by stream and server
	lost   map[string]time.Time            // the last sign of a loss, by server
	logged map[string]time.Time            // the last warning, by server
}

// copyState describes the copy of one stream on one NATS server.
type copyState struct {
	// trusted is set when the leader reports the copy as complete. It stays set
	// during a short lag, which is normal under load.
	trusted bool
	// doubted is the time since which the leader has not reported the copy as
	// complete, or zero.
	doubted time.Time
}

// doubt returns the state after a check that has not found the copy complete.
func (c copyState) doubt(now time.Time) copyState {
	if c.doubted.IsZero() {
		c.doubted = now
	}
	if now.Sub(c.doubted) >= timing.CopyLate {
		c.trusted = false
	}
	return c
}

// copyStatus describes the copies of the streams for Status.
type copyStatus struct {
	all      int
	outdated []string // names of the servers with a copy that is not trusted
}

// check updates the status from the description of one stream, which was not
// requested before now. It warns of copies that have been bad for long.
func (m *copyMonitor) check(info *jetstream.StreamInfo, now time.Time, log *nodeLog) {
	if m.copies == nil {
		m.copies = make(map[string]map[string]copyState)
		m.lost = make(map[string]time.Time)
		m.logged = make(map[string]time.Time)
	}
	stream := info.Config.Name
	if !strings.HasPrefix(stream, "KV_") {
		m.all = max(info.Config.Replicas, 1)
	}
	switch {
	case isOnlyCopy(info):
		delete(m.copies, stream)
	case isFromLeader(info):
		m.recordLosses(info, now)
		servers := withMissingCopies(info)
		m.copies[stream] = m.confirmCopies(m.copies[stream], servers, now)
		m.warn(stream, servers, now, log)
	default:
		m.recordLosses(info, now)
		servers := withMissingCopies(info)
		m.copies[stream] = doubtCopies(m.copies[stream], servers, now)
		m.warn(stream, servers, now, log)
	}
	var late []string
	for _, copies := range m.copies {
		for server, c := range copies {
			if !c.trusted {
				late = append(late, server)
			}
		}
	}
	slices.Sort(late)
	m.status.Store(&copyStatus{all: m.all, outdated: slices.Compact(late)})
}

// recordLosses ends the trust in all copies of each server that is offline, or
// that no longer answers the stream's leader. Such a server can return without
// its data, and get one stream while another has no leader to report the lack.
func (m *copyMonitor) recordLosses(info *jetstream.StreamInfo, now time.Time) {
	for _, p := range info.Cluster.Replicas {
		isSilent := isFromLeader(info) && !hasAnswered(p, timing.CopySilent)
		if !p.Offline && !isSilent {
			continue
		}
		m.lost[p.Name] = now
		for _, copies := range m.copies {
			if c, ok := copies[p.Name]; ok {
				c.trusted = false
				copies[p.Name] = c
			}
		}
	}
}

// withMissingCopies returns the servers of a stream, and adds an offline
// replica for each copy that has no server. NATS does not list a removed
// server, even if no other has taken its place (removePeerFromStreamLocked in
// server/jetstream_cluster.go).
func withMissingCopies(info *jetstream.StreamInfo) *jetstream.ClusterInfo {
	servers := *info.Cluster
	servers.Replicas = slices.Clone(servers.Replicas)
	known := 1 + len(servers.Replicas) // the server that answers may not list itself
	for i := known; i < info.Config.Replicas; i++ {
		name := fmt.Sprintf("(no server for copy %d)", i+1)
		servers.Replicas = append(servers.Replicas, &jetstream.PeerInfo{Name: name, Offline: true})
	}
	return &servers
}

// confirmCopies returns the states of a stream's copies after an answer of its
// leader.
func (m *copyMonitor) confirmCopies(was map[string]copyState, answer *jetstream.ClusterInfo,
	now time.Time) map[string]copyState {
	copies := map[string]copyState{answer.Leader: {trusted: true}}
	for _, p := range answer.Replicas {
		// The leader calls a replica current for ten seconds after its last
		// answer (clusterInfo in server/jetstream_cluster.go). An answer from
		// before m.started, or before the loss of the server, can be from a
		// machine that was replaced.
		recent := min(now.Sub(m.started), now.Sub(m.lost[p.Name]))
		if p.Current && hasAnswered(p, recent) {
			copies[p.Name] = copyState{trusted: true}
		} else {
			copies[p.Name] = was[p.Name].doubt(now)
		}
	}
	return copies
}

// doubtCopies returns the states of a stream's copies after an answer of
// another server than the leader. Such a server does not know which copies are
// complete (raft.Peers in server/raft.go).
func doubtCopies(was map[string]copyState, answer *jetstream.ClusterInfo,
	now time.Time) map[string]copyState {
	copies := make(map[string]copyState)
	for server, c := range was {
		copies[server] = c.doubt(now)
	}
	if answer.Leader != "" {
		copies[answer.Leader] = was[answer.Leader].doubt(now)
	}
	for _, p := range answer.Replicas {
		copies[p.Name] = was[p.Name].doubt(now)
	}
	return copies
}

// warn logs the replicas of a stream that have been bad for long.
func (m *copyMonitor) warn(stream string, servers *jetstream.ClusterInfo, now time.Time,
	log *nodeLog) {
	for _, p := range servers.Replicas {
		if p.Current && !p.Offline {
			continue
		}
		since := now.Sub(m.copies[stream][p.Name].doubted)
		if since < timing.CopyAbsent || now.Sub(m.logged[p.Name]) < timing.CopyAgain {
			continue
		}
		m.logged[p.Name] = now
		const text = "a NATS server with a copy of the log or of the buckets of snapshots " +
			"and registrations is offline or removed, or its copy is incomplete; " +
			"check its disk, start it with the same name, or replace a removed server"
		log.say(slog.LevelWarn, text, "server", p.Name, "there", !p.Offline, "behind", p.Lag,
			"since", since.Round(time.Second), "copies", m.all, "stream", stream)
	}
}
