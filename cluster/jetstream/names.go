package jetstream

import "fmt"

// names contains the names that the cluster uses in NATS. Its methods return
// subjects and keys. The parameter p is the number of a partition.
type names struct {
	stream string // the log
	prefix string // of all subjects
	snaps  string // the bucket of snapshots
	regs   string // the bucket of registrations
	api    string // prefix of the JetStream API
}

// events returns the subject for the events in the log.
func (n names) events(p int) string { return fmt.Sprintf("%s.log.%d.e", n.prefix, p) }

// records returns the subject for the records of owners in the log (see
// partition.Record).
func (n names) records(p int) string { return fmt.Sprintf("%s.log.%d.r", n.prefix, p) }

// log returns a filter for both events and records.
func (n names) log(p int) string { return fmt.Sprintf("%s.log.%d.>", n.prefix, p) }

// node returns the subject for one kind of message to a node.
func (n names) node(node, what string) string {
	return fmt.Sprintf("%s.node.%s.%s", n.prefix, node, what)
}

func (n names) heartbeats() string { return n.prefix + ".beat" }

// owner returns the subject for requests to the owner of a partition.
func (n names) owner(p int) string { return fmt.Sprintf("%s.owner.%d", n.prefix, p) }

// newEvents returns the subject under which NATS forwards new events from the
// log to the owner.
func (n names) newEvents(p int) string { return fmt.Sprintf("%s.hint.%d", n.prefix, p) }

// chunk returns the key of part i of the snapshot with the given ID.
func (n names) chunk(p int, id string, i int) string {
	return fmt.Sprintf("p%d.%s.%d", p, id, i)
}

// manifest returns the key of the manifest of the partition's snapshot.
func (n names) manifest(p int) string { return fmt.Sprintf("p%d", p) }

// chunks returns a filter for the subjects of all parts of the partition's
// snapshots.
func (n names) chunks(p int) string { return fmt.Sprintf("$KV.%s.p%d.>", n.snaps, p) }
