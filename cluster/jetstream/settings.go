package jetstream

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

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

// mustWait reports whether events must wait before they are sent to the log.
func (n *Node) mustWait() bool {
	return n.appender.held.Load() || n.storage.full.Load() != nil || n.settings.unsafe() != nil
}

// resumeBatches is called when the result of mustWait may have become false.
func (n *Node) resumeBatches() {
	for _, l := range n.partitions {
		l.resumeBatches()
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
		n.settings.last.Store(&found)
		for _, l := range n.partitions {
			l.enqueue(func() { l.owner.Save(time.Now()) })
		}
		return
	}
	mended := n.settings.unsafe() != nil
	if mended && !n.appendAgain() {
		return
	}
	n.settings.last.Store(&found)
	for _, l := range n.partitions {
		l.mu.Lock()
		// By now, the owners have read all events that are older than this
		// time. So the log has not lost them.
		l.queue.Verified(start.Add(-timing.Heartbeat(n.cfg.Lease)))
		if mended {
			l.queueBatch()
		}
		l.mu.Unlock()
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
		l.mu.Lock()
		list := l.queue.Unverified()
		l.mu.Unlock()
		if len(list) == 0 {
			continue
		}
		wg.Go(func() {
			for _, data := range list {
				if err := n.append(n.names.events(l.p), data, timing.AnswerLongest); err != nil {
					failed.Store(true)
					return
				}
			}
		})
	}
	wg.Wait()
	return !failed.Load()
}
