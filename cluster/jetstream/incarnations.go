package jetstream

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// A node keeps its name when it restarts, but each start begins a new
// incarnation of the node, which has other sessions. The bucket of snapshots
// contains the number of each node's current incarnation.
//
// Each node regularly writes its number again. So the time of the last write
// shows until when the node was running. This is known even after all nodes
// have stopped.

// currentKey returns the key of a node's current incarnation.
func currentKey(node string) string { return "node." + node }

// previousKey returns the key of a node's previous incarnation. After all nodes
// have stopped, a node that starts needs the last incarnation of each other
// node. If the other node has already started again, the last
// incarnation is the one before that start.
func previousKey(node string) string { return "ended." + node }

// pastIncarnation describes an incarnation that has ended, or may have ended.
type pastIncarnation struct {
	partition.Origin
	// lastWritten is the time at which the incarnation was last written to the
	// bucket, by the clock of this node.
	lastWritten time.Time
}

// firstIncarnation begins an incarnation when this node starts. It also returns
// the other incarnations in the bucket.
func (n *Node) firstIncarnation(ctx context.Context,
	now time.Time) (me partition.Origin, others []pastIncarnation, err error) {
	what := "the bucket " + n.names.snaps + " to store this node's name"
	err = n.retry(ctx, what, func(ctx context.Context) (err error) {
		me, err = n.storeIncarnation(ctx, now)
		if err == nil {
			others, err = n.otherIncarnations(ctx, me)
		}
		return err
	})
	return me, others, err
}

// storeIncarnation chooses the number of a new incarnation. It stores the
// number, so that the next start can choose a higher one. The number cannot
// depend on the clock alone, because the clock can be set back, or be wrong on
// a new machine.
func (n *Node) storeIncarnation(ctx context.Context, now time.Time) (partition.Origin, error) {
	me := partition.Origin{Node: n.cfg.Node}
	key := currentKey(me.Node)
	was, err := n.latestMessage(ctx, timing.AnswerLongest, n.names.snaps, key)
	if err != nil {
		return me, err
	}
	var former, revision uint64
	if was != nil {
		revision = was.Seq
		former, err = strconv.ParseUint(string(was.Data), 10, 64)
		if err != nil {
			return me, fmt.Errorf("%w: the key %s of the bucket %s is %q; "+
				"if this node's clock is correct, delete the key",
				ErrConfig, key, n.names.snaps, was.Data)
		}
	}
	me.Incarnation = partition.FirstIncarnation(former, now)
	value := strconv.AppendUint(nil, me.Incarnation, 10)
	n.incarnationRev, err = n.snaps.Update(ctx, key, value, revision)
	if err != nil || was == nil {
		return me, err
	}
	value = fmt.Appendf(nil, "%d %d", former, was.Time.UnixNano())
	_, err = n.snaps.Put(ctx, previousKey(me.Node), value)
	return me, err
}

// otherIncarnations returns the incarnations in the bucket, except for me,
// which was just stored.
func (s *streams) otherIncarnations(ctx context.Context,
	me partition.Origin) ([]pastIncarnation, error) {
	mine, err := s.latestMessage(ctx, timing.AnswerLongest, s.names.snaps, currentKey(me.Node))
	if err != nil || mine == nil {
		return nil, err
	}
	now := time.Now()
	var others []pastIncarnation
	for _, prefix := range []string{previousKey(""), currentKey("")} {
		list, err := s.incarnations(ctx, prefix)
		if err != nil {
			return nil, err
		}
		for _, p := range list {
			// The clocks of NATS and of this node may differ. So measure the
			// elapsed time with the clock of NATS.
			age := max(mine.Time.Sub(p.lastWritten), 0)
			if p.Origin != me {
				others = append(others, pastIncarnation{p.Origin, now.Add(-age)})
			}
		}
	}
	return others, nil
}

// incarnations returns all nodes' incarnations whose keys have a given prefix.
// In the results, lastWritten is a time of NATS's clock.
func (s *streams) incarnations(ctx context.Context, keys string) ([]pastIncarnation, error) {
	sub, inbox, err := s.subscribeInbox()
	if err != nil {
		return nil, err
	}
	defer sub.Unsubscribe() //nolint:errcheck
	prefix := "$KV." + s.names.snaps + "." + keys
	req := readRequest{
		stream: "KV_" + s.names.snaps, subjects: prefix + "*", start: 1, limit: batchSize,
		firstTimeout: timing.AnswerLongest, timeout: timing.AnswerLongest,
	}
	var list []pastIncarnation
	add := func(m *nats.Msg, seq uint64, at time.Time) error {
		req.start = seq + 1
		node := strings.TrimPrefix(m.Header.Get("Nats-Subject"), prefix)
		if p, ok := parseIncarnation(node, string(m.Data), at); ok {
			list = append(list, p)
		}
		return nil
	}
	for {
		req.inbox = fmt.Sprint(inbox, ".", req.start)
		got, err := s.readBatch(ctx, sub, req, add)
		if !got || err != nil {
			return list, err
		}
	}
}

// parseIncarnation reads the value of a key that was written at the time at.
// The value of a previousKey also contains the time of the last write to the
// currentKey.
func parseIncarnation(node, value string, at time.Time) (pastIncarnation, bool) {
	first, second, _ := strings.Cut(value, " ")
	if nanos, err := strconv.ParseInt(second, 10, 64); err == nil {
		at = time.Unix(0, nanos)
	}
	number, err := strconv.ParseUint(first, 10, 64)
	return pastIncarnation{partition.Origin{Node: node, Incarnation: number}, at}, err == nil
}

// updateIncarnation writes this node's incarnation again, to record that the
// node is still running.
func (n *Node) updateIncarnation(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, timing.Answer)
	defer cancel()
	me := n.members.me()
	rev, err := n.snaps.Update(ctx, currentKey(me.Node),
		strconv.AppendUint(nil, me.Incarnation, 10), n.incarnationRev)
	if err == nil {
		n.incarnationRev = rev
		return
	}
	if !wrongRevision(err) {
		return // NATS does not answer, which is logged elsewhere
	}
	// The key has another revision than expected. Either the previous write has
	// succeeded and its reply was lost, or another node has the same name.
	// receiveHeartbeat detects the second case.
	value, rev, err := n.latest(ctx, timing.Answer, n.names.snaps, currentKey(me.Node))
	if err != nil {
		return
	}
	number, err := strconv.ParseUint(string(value), 10, 64)
	if err == nil && partition.SameStart(number, me.Incarnation) {
		n.incarnationRev = rev
	}
}
