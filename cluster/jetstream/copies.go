package jetstream

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// copyMonitor watches whether every NATS server with a copy of the log is
// online and up to date.
//
// If a server is restarted with another name, NATS treats it as a new server
// without a copy. If the disk of a server is full, the server continues without
// JetStream. Without this check, nobody would notice either fault until another
// server fails and the log loses its majority.
type copyMonitor struct {
	// bad contains the servers whose copy is missing or outdated. Only the
	// method check uses it. Calls of check do not overlap.
	bad    map[string]badCopy
	status atomic.Pointer[copyStatus] // nil before the first check
}

// badCopy describes a NATS server whose copy of the log is missing or outdated.
type badCopy struct {
	noticed time.Time // when this node noticed the fault
	logged  time.Time // when this node last logged the fault
}

// copyStatus describes the copies of the log for Status.
type copyStatus struct {
	all      int
	outdated []string // names of the servers with an outdated copy
}

// check updates the status from a description of the log, and warns of copies
// that have been bad for long.
func (m *copyMonitor) check(info *jetstream.StreamInfo, now time.Time, log *nodeLog) {
	status := copyStatus{all: max(info.Config.Replicas, 1)}
	var peers []*jetstream.PeerInfo
	if info.Cluster != nil {
		peers = info.Cluster.Replicas
	}
	bad := make(map[string]badCopy)
	for _, p := range peers {
		if !p.Offline && p.Current {
			continue
		}
		c, ok := m.bad[p.Name]
		if !ok {
			c.noticed = now
		}
		since := now.Sub(c.noticed)
		if since >= timing.CopyLate {
			status.outdated = append(status.outdated, p.Name)
		}
		if since >= timing.CopyAbsent && now.Sub(c.logged) >= timing.CopyAgain {
			c.logged = now
			const text = "a NATS server with a copy of the log is offline, or its copy is " +
				"incomplete; check its disk, or start it with the same name"
			log.say(slog.LevelWarn, text, "server", p.Name, "there", !p.Offline, "behind", p.Lag,
				"since", since.Round(time.Second), "copies", status.all)
		}
		bad[p.Name] = c
	}
	slices.Sort(status.outdated)
	m.bad = bad
	m.status.Store(&status)
}
