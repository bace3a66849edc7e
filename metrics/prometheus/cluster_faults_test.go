package pushprometheus

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/cluster"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// clusterFaults contains faults of a cluster with three nodes.
var clusterFaults = []struct {
	name string
	// wrong changes the status of a node, at a time after the fault began.
	wrong func(node int, after time.Duration, st *cluster.Status)
	// gone is the number of the node that is down, or 0.
	gone int
	// lasts is how long the fault lasts. If zero, it does not end.
	lasts time.Duration
	rings map[time.Duration][]string
}{{
	name:  "no fault",
	rings: map[time.Duration][]string{time.Minute: nil, 5 * time.Minute: nil, time.Hour: nil},
}, {
	name: "a node is killed",
	gone: 2, lasts: 10 * time.Minute,
	wrong: func(node int, after time.Duration, st *cluster.Status) {
		st.Missing, st.Nodes = []string{"n2"}, []string{"n0", "n1"}
		if after > 20*time.Second { // the others have taken over its partitions
			own(st, func(p int) bool { return p%2 == node })
		}
	},
	rings: map[time.Duration][]string{2 * time.Minute: {"PushClusterNodeMissing"}, 11 * time.Minute: nil},
}, {
	name: "a partition has no owner", lasts: 5 * time.Minute,
	wrong: func(_ int, _ time.Duration, st *cluster.Status) {
		st.Partitions[7].Owned, st.Partitions[7].Phase = false, "claiming"
	},
	rings: map[time.Duration][]string{2 * time.Minute: {"PushClusterPartitionWithoutOwner"}, 6 * time.Minute: nil},
}, {
	name: "a node cannot read its snapshots", lasts: 5 * time.Minute,
	wrong: func(node int, _ time.Duration, st *cluster.Status) {
		for i := range st.Partitions {
			if p := &st.Partitions[i]; node == 1 && p.Owned {
				p.Owned, p.Phase = false, cluster.PhaseStuck
			}
		}
	},
	rings: map[time.Duration][]string{3 * time.Minute: {"PushClusterUnreadable", "PushClusterPartitionWithoutOwner"}, 6 * time.Minute: nil},
}, {
	name: "a node was not upgraded", lasts: 5 * time.Minute,
	wrong: func(node int, _ time.Duration, st *cluster.Status) {
		st.Outdated = node == 2
		own(st, func(p int) bool { return node < 2 && p%2 == node })
	},
	rings: map[time.Duration][]string{2 * time.Minute: {"PushClusterUnreadable"}, 6 * time.Minute: nil},
}, {
	name: "NATS has no leader", lasts: 5 * time.Minute,
	wrong: func(_ int, after time.Duration, st *cluster.Status) {
		st.Refused = int64(after / time.Second)
		st.Refusing = time.Now().Add(-after)
	},
	rings: map[time.Duration][]string{3 * time.Minute: {"PushClusterRefusing"}, 20 * time.Minute: nil},
}, {
	name:  "the log refuses some events while a NATS server fails",
	wrong: func(_ int, _ time.Duration, st *cluster.Status) { st.Refused = 3 },
	rings: map[time.Duration][]string{time.Minute: nil, 2 * time.Minute: nil, 4 * time.Minute: nil, 20 * time.Minute: nil},
}, {
	name: "the log refuses some events every two minutes", lasts: 40 * time.Minute,
	wrong: func(_ int, after time.Duration, st *cluster.Status) {
		st.Refused = int64(after/(2*time.Minute)) * 3
	},
	rings: map[time.Duration][]string{
		30 * time.Minute: {"PushClusterRefusing"}, 31 * time.Minute: {"PushClusterRefusing"},
		33 * time.Minute: {"PushClusterRefusing"}, 55 * time.Minute: nil,
	},
}, {
	name: "a node is too slow", lasts: 10 * time.Minute,
	wrong: func(node int, after time.Duration, st *cluster.Status) {
		if node == 0 {
			st.Partitions[0].Lag = int64(after/time.Second) * 200
		}
	},
	rings: map[time.Duration][]string{5 * time.Minute: {"PushClusterLagging"}, 11 * time.Minute: nil},
}, {
	name: "a node stalls every few minutes", lasts: 40 * time.Minute,
	wrong: func(node int, after time.Duration, st *cluster.Status) {
		if node == 1 {
			st.Lives += int64(after / (5 * time.Minute))
		}
	},
	rings: map[time.Duration][]string{30 * time.Minute: {"PushClusterUnsteady"}, 80 * time.Minute: nil},
}, {
	name: "a node cannot read the registrations", lasts: 10 * time.Minute,
	wrong: func(node int, _ time.Duration, st *cluster.Status) { st.Behind = node == 0 },
	rings: map[time.Duration][]string{5 * time.Minute: {"PushClusterBehind"}, 11 * time.Minute: nil},
}, {
	name: "a NATS server has a full disk", lasts: 10 * time.Minute,
	wrong: func(_ int, _ time.Duration, st *cluster.Status) { st.LateCopies = []string{"n1"} },
	rings: map[time.Duration][]string{5 * time.Minute: {"PushClusterCopyLate"}, 11 * time.Minute: nil},
}, {
	name: "somebody has edited the log in NATS", lasts: 10 * time.Minute,
	wrong: func(_ int, _ time.Duration, st *cluster.Status) {
		st.Edited = []string{"retention is not limits"}
	},
	rings: map[time.Duration][]string{2 * time.Minute: {"PushClusterEdited"}, 11 * time.Minute: nil},
}, {
	name: "a node was disconnected and cannot report its decisions", lasts: 15 * time.Minute,
	wrong: func(node int, _ time.Duration, st *cluster.Status) {
		if node == 2 {
			st.Alone, st.Unreported = 40, 40
		}
	},
	rings: map[time.Duration][]string{10 * time.Minute: {"PushClusterUnreported"}, 16 * time.Minute: nil},
}}

// own makes the node own exactly the partitions for which its returns true.
func own(st *cluster.Status, its func(p int) bool) {
	for i := range st.Partitions {
		p := &st.Partitions[i]
		if p.Owned, p.Phase = its(i), cluster.PhaseIdle; p.Owned {
			p.Phase = cluster.PhaseOwning
		}
	}
}

// TestClusterAlerts checks which alerts fire for each fault of a cluster. It
// uses the metrics of all nodes.
func TestClusterAlerts(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("takes a minute")
	}
	r := ringing(t)
	for _, way := range ways {
		for _, f := range clusterFaults {
			t.Run(way.name+"/"+f.name, func(t *testing.T) {
				var nodes [3]struct {
					status someCluster
					reg    *prometheus.Registry
				}
				for i := range nodes {
					m := New(Config{})
					m.WatchCluster(&nodes[i].status)
					nodes[i].reg = prometheus.NewPedanticRegistry()
					require.NoError(t, nodes[i].reg.Register(m))
				}
				series := make(map[string][]string)
				rings := delayed(f.rings, way.normal)
				for scrape := range int(slices.Max(slices.Collect(maps.Keys(rings)))/way.scrape) +
					1 {
					running := time.Duration(scrape)*way.scrape + way.scrape/2
					after := running - way.normal
					wrong := f.wrong != nil && after >= 0
					over := wrong && f.lasts != 0 && after >= f.lasts
					for i := range nodes {
						if f.gone != 0 && i == f.gone && wrong && !over {
							continue
						}
						st := cluster.Status{
							Node: fmt.Sprint("n", i), Nodes: []string{"n0", "n1", "n2"}, Version: 1,
							Copies: 3, Lives: 1, Accepted: int64(scrape),
							Behind:     running < 10*time.Second,
							Partitions: make([]cluster.Partition, 64),
						}
						own(&st, func(p int) bool { return p%3 == i && running > 10*time.Second })
						if over { // counters keep their values
							was := st
							was.Partitions = slices.Clone(st.Partitions)
							f.wrong(i, f.lasts, &was)
							st.Refused, st.Lives, st.Alone = was.Refused, was.Lives, was.Alone
						} else if wrong {
							f.wrong(i, after, &st)
						}
						nodes[i].status = someCluster(st)
						gather(t, nodes[i].reg, st.Node, r.used, series, scrape)
					}
				}
				r.rings(t, series, way.scrape, rings)
			})
		}
	}
}

// TestAlertsHaveFaults checks that for each alert, there is a fault that fires
// it, and that the alert ends after that fault.
func TestAlertsHaveFaults(t *testing.T) {
	over := make(map[string]bool)
	note := func(rings map[time.Duration][]string) {
		fired := make(map[string]bool)
		for _, at := range slices.Sorted(maps.Keys(rings)) {
			for name := range fired {
				over[name] = over[name] || !slices.ContainsFunc(rings[at], func(a string) bool {
					return strings.HasPrefix(a+" ", name+" ")
				})
			}
			for _, a := range rings[at] {
				name, _, _ := strings.Cut(a, " ")
				fired[name] = true
			}
		}
	}
	for _, f := range faults {
		note(f.rings)
	}
	for _, f := range clusterFaults {
		note(f.rings)
	}
	data, err := os.ReadFile("alerts.yml")
	require.NoError(t, err)
	alerts := regexp.MustCompile(`(?m)- alert: (\w+)`).FindAllStringSubmatch(string(data), -1)
	require.NotEmpty(t, alerts)
	for _, m := range alerts {
		assert.True(t, over[m[1]], "there is no fault that fires %s and then ends", m[1])
	}
}
