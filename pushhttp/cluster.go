package pushhttp

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push/cluster"
)

// This file makes the page about a cluster, and its part of the overview.

// Cluster returns the status of a cluster. A Node of cluster/jetstream
// implements it.
type Cluster interface {
	Status() cluster.Status
}

// cluster returns the state of the cluster as JSON. Browsers are redirected to
// the overview.
func (p *Handler) cluster(w http.ResponseWriter, r *http.Request, operator string) {
	switch {
	case p.cfg.Cluster == nil:
		p.notFound(w, r, operator, "This server does not belong to a cluster.")
	case !wantsJSON(r):
		p.redirect(w, "./#cluster")
	default:
		v := p.clusterView()
		v.page = p.page("Cluster", "cluster", operator)
		if r.URL.Query().Get("only") == "own" {
			v.Partitions = slices.DeleteFunc(v.Partitions, func(pt partitionView) bool {
				return !pt.Owned && pt.Owner != v.Node
			})
		}
		p.render(w, r, http.StatusOK, "", v)
	}
}

// ownerOf returns the name of the node that owns an account, if that is another
// node. Otherwise it returns "".
func (p *Handler) ownerOf(account string) string {
	c, ok := p.cfg.Cluster.(interface{ Owner(account string) string })
	if !ok {
		return ""
	}
	if owner := c.Owner(account); owner != p.cfg.Cluster.Status().Node {
		return owner
	}
	return ""
}

// ownerNote sends the operator to the node that owns an account. It returns nil
// if the owner is "".
func ownerNote(owner string) sentence {
	if owner == "" {
		return nil
	}
	return phrase("The node %v owns this user: it decides and sends the notifications. "+
		"Its pages have the latest messages. "+
		"Those from an outage or a restart are only on the node that has handled them.", owner)
}

// withLostNodes returns s followed by a note on each node that was lost within
// the last day. The operator would search the other nodes for its messages.
func withLostNodes(s sentence, st cluster.Status) sentence {
	lost := slices.Clone(st.Missing)
	for _, l := range st.Losses {
		if time.Since(l.At) < aDay {
			lost = append(lost, l.Node)
		}
	}
	slices.Sort(lost)
	for _, node := range slices.Compact(lost) {
		s.then("The node %v was lost, so its earlier messages may be only in its recording.", node)
	}
	return s
}

// clusterView describes the cluster as this node sees it. The overview contains
// it, and the page "cluster" returns it as JSON.
type clusterView struct {
	page
	Summary    sentence        `json:"summary"`
	Troubles   []trouble       `json:"-"`
	Node       string          `json:"node"`
	Format     int             `json:"version"` // the version of the protocol between nodes
	Figures    []figure        `json:"figures"`
	Nodes      []nodeView      `json:"nodes"`
	Partitions []partitionView `json:"partitions"`
	Losses     []changeView    `json:"losses,omitempty"`
	Own        int             `json:"owned"`
	Running    string          `json:"-"` // "2 of 3 nodes are running"
}

type nodeView struct {
	Node  string `json:"node"`
	State string `json:"state"` // "this node", "alive" or "missing"
	Mood  string `json:"-"`
	Share int    `json:"partitions"`
}

type partitionView struct {
	Partition int           `json:"partition"`
	Owned     bool          `json:"owned"`
	Owner     string        `json:"owner"`
	Phase     string        `json:"phase"`
	Lag       int64         `json:"lag"`
	Accounts  int           `json:"accounts"`
	Active    int           `json:"active"`
	InFlight  int           `json:"in_flight"`
	Published int           `json:"published"`
	Takeovers int           `json:"takeovers"`
	TakenIn   time.Duration `json:"takeover_ns"`
	Resent    int           `json:"sent_again"`
	Err       string        `json:"error,omitempty"`
}

// A node counts as too slow if it still has to read at least maxLag messages of
// the log.
const maxLag = 10_000

// runningNodes says how many nodes are running.
func runningNodes(st *cluster.Status) string {
	all := plural(len(st.Nodes)+len(st.Missing), "node")
	if len(st.Nodes) == 1 {
		return "1 of " + all + " is running"
	}
	return fmt.Sprintf("%d of %s are running", len(st.Nodes), all)
}

// clusterTroubles returns the problems of the cluster, the worst first.
func clusterTroubles(st *cluster.Status) (all []trouble) {
	add := func(head sentence, more string) {
		all = append(all, trouble{Head: head, More: sentence{{Text: more}}})
	}
	if st.Outdated {
		add(phrase("*This node has left the cluster*"),
			"The other nodes run a later version of the program. Upgrade this node.")
		return all
	}
	missing := strings.Join(st.Missing, ", ")
	switch {
	case !st.Refusing.IsZero():
		advice := "Check the NATS servers, their disks, and the network between them."
		if missing != "" {
			advice = "Start one of the missing nodes first: " + missing + "."
		}
		add(phrase("*The cluster has refused this node’s events* since %v", st.Refusing),
			"The cluster’s log accepts events only while more than half of its "+
				"servers run. "+advice)
	case missing != "":
		more := "The other nodes take over its users."
		switch lead := len(st.Nodes) - len(st.Missing); {
		case lead <= 0: // the running nodes are no majority
			more += " But they cannot if half of the NATS servers or more ran inside " +
				"the missing nodes. Then start those nodes."
		case lead <= 2: // one stop would end their majority
			more += " If one more node stops, the cluster accepts no more events, " +
				"because its log needs more than half of its servers."
		}
		add(phrase("*Only "+runningNodes(st)+"*. Missing: %v", missing), more)
	}
	sum := st.Sum()
	if sum.Stuck > 0 {
		add(phrase("*This node cannot read "+plural(sum.Stuck, "partition")+"*"),
			"So it does not handle them. The list below shows the errors.")
	}
	for _, fault := range st.Edited {
		add(phrase("*Somebody has changed the streams in NATS*"), fault)
	}
	late := slices.DeleteFunc(slices.Clone(st.LateCopies), func(name string) bool {
		return slices.Contains(st.Missing, name)
	})
	if len(late) > 0 && st.Refusing.IsZero() {
		head := fmt.Sprintf("*The cluster’s log is missing or out of date on %d of %d servers*",
			len(late), st.Copies)
		add(phrase(head+": %v", strings.Join(late, ", ")),
			"This is normal for some seconds after a start. Otherwise check that they run, "+
				"and check their disks. Stop no other server meanwhile.")
	}
	if sum.Lag >= maxLag {
		add(phrase("*This node is too slow*"), plural(int(sum.Lag), "message")+
			" are waiting in one partition, so phones get their notifications late.")
	}
	return all
}

// clusterOutage returns the cluster's worst problem while it refuses this
// node's events. The messages of that time are on no user's page.
func (p *Handler) clusterOutage() []trouble {
	if p.cfg.Cluster == nil {
		return nil
	}
	st := p.cfg.Cluster.Status()
	if st.Refusing.IsZero() {
		return nil
	}
	return clusterTroubles(&st)[:1]
}

// clusterView describes the cluster. Config.Cluster must be set.
func (p *Handler) clusterView() *clusterView {
	st := p.cfg.Cluster.Status()
	v := &clusterView{
		Node:     st.Node,
		Format:   st.Version,
		Own:      st.Sum().Owned,
		Troubles: clusterTroubles(&st),
		Running:  runningNodes(&st),
		Figures:  clusterFigures(&st),
	}
	v.Summary = summary(v.Troubles)
	if len(v.Troubles) == 0 {
		v.Summary.add("%v is connected to all nodes and is fast enough.", st.Node)
	}
	for _, name := range st.Nodes {
		node := nodeView{Node: name, State: "alive", Mood: "good", Share: st.Share(name)}
		if name == st.Node {
			node.State = "this node"
		}
		v.Nodes = append(v.Nodes, node)
	}
	for _, name := range st.Missing {
		v.Nodes = append(v.Nodes, nodeView{Node: name, State: "missing", Mood: "bad"})
	}
	for _, l := range st.Losses {
		text := phrase("This node lost contact with the node %v.", l.Node)
		if !l.Back.IsZero() {
			text.then("It was back at %v.", l.Back)
		}
		v.Losses = append(v.Losses, changeView{At: l.At.Round(0).UTC(), Text: text})
	}
	for _, pt := range st.Partitions {
		pt.Err = p.shown().text(pt.Err)
		v.Partitions = append(v.Partitions, partitionView(pt))
	}
	return v
}

// clusterFigures returns what a node has counted since its start.
func clusterFigures(st *cluster.Status) []figure {
	count := func(name string, n int64, note string) figure {
		return figure{Name: name, Value: strconv.FormatInt(n, 10), Note: note}
	}
	return []figure{
		count("accepted", st.Accepted, "events that came in here and are in the log"),
		count("kept", st.Kept, "events of users without a device"),
		count("decided", st.Decided, "events, as an owner"),
		count("refused", st.Refused, "events that the log did not take in time"),
		count("decided alone", st.Alone, fmt.Sprintf("%d yet to be reported", st.Unreported)),
		count("sent again", st.Resent, "notifications, after a takeover"),
		count("taken over", int64(st.Sum().Takeovers), "partitions"),
		count("new lives", st.Lives, "times that the others thought this node dead"),
	}
}

// Wrong returns the partitions that this node should own but does not own, and
// the partitions with an error.
func (v *clusterView) Wrong() (ps []partitionView) {
	for _, pt := range v.Partitions {
		notTakenOver := !pt.Owned && pt.Owner == v.Node
		if pt.Err != "" || pt.Phase == cluster.PhaseStuck || notTakenOver {
			ps = append(ps, pt)
		}
	}
	return ps
}
