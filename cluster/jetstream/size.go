package jetstream

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/internal/redact"
)

// minPayload is the smallest max_payload that a NATS server must allow. It is
// the default of NATS. Nodes divide events that would be too large.
const minPayload = 1 << 20

// errTooLarge is returned for an event that is too large and cannot be divided.
// It wraps push.ErrUnstorable, so the error reply to the client says not to try
// again.
var errTooLarge = fmt.Errorf("%w: %w: the event has more than %d bytes", push.ErrEvent,
	push.ErrUnstorable, partition.MaxEventBytes)

// split returns the events to append for ev. If ev is too large, split divides
// its stanzas among several events. If a single stanza is too large, split
// removes its text. If that does not suffice, the result is nil. l.mu must be
// held.
func (l *localPartition) split(ev push.Event) []push.Event {
	ev = withShortReceived(ev)
	if partition.Size(ev) <= partition.MaxEventBytes {
		return []push.Event{ev}
	}
	halves := func(n int, half func(from, to int) push.Event) []push.Event {
		first, second := l.split(half(0, n/2)), l.split(half(n/2, n))
		if first == nil || second == nil {
			return nil
		}
		return append(first, second...)
	}
	switch ev := ev.(type) {
	case push.AckDelayed:
		if n := len(ev.Stanzas); n > 1 {
			return halves(n, func(from, to int) push.Event {
				return push.AckDelayed{Session: ev.Session, Stanzas: ev.Stanzas[from:to]}
			})
		}
	case push.HibernationStart:
		if n := len(ev.Stanzas); n > 1 {
			return halves(n, func(from, to int) push.Event {
				half := ev
				half.Stanzas = ev.Stanzas[from:to]
				return half
			})
		}
	case push.Acknowledged:
		if n := len(ev.IDs); n > 1 {
			return halves(n, func(from, to int) push.Event {
				return push.Acknowledged{Session: ev.Session, IDs: ev.IDs[from:to]}
			})
		}
	case partition.Import:
		if n := len(ev.Registrations); n > 1 {
			return halves(n, func(from, to int) push.Event {
				return partition.Import{AccountRemoved: ev.AccountRemoved,
					Registrations: ev.Registrations[from:to]}
			})
		}
	}
	if ev = redact.Event(ev, l.local.Nicks); partition.Size(ev) <= partition.MaxEventBytes {
		return []push.Event{ev}
	}
	return nil
}

// withShortReceived shortens the list of received messages in ev, so that it
// takes at most half of an event. Others choose the IDs, and must not be able
// to keep the end of a connection from the log. The device is notified of the
// messages that are no longer listed.
func withShortReceived(ev push.Event) push.Event {
	switch ev := ev.(type) {
	case push.SessionClose:
		ev.Received = shortReceived(ev.Received)
		return ev
	case push.HibernationStart:
		ev.Received = shortReceived(ev.Received)
		return ev
	default:
		return ev
	}
}

// shortReceived returns the newest IDs of r that fit into half of an event.
func shortReceived(r *push.Received) *push.Received {
	if r == nil {
		return nil
	}
	var ids []string
	room := partition.MaxEventBytes / 2
	for _, id := range slices.Backward(r.IDs) {
		if size := len(id) + binary.MaxVarintLen32; size <= room {
			ids = append(ids, id)
			room -= size
		}
	}
	slices.Reverse(ids)
	return &push.Received{IDs: ids}
}

// checkServer returns an error if NATS lacks something that nodes need. Without
// a connection, it returns nil.
func (n *Node) checkServer() error {
	conn := n.cfg.Conn
	if has := conn.MaxPayload(); has > 0 && has < minPayload {
		return fmt.Errorf("%w: NATS accepts messages of up to %d bytes, and nodes need %d; change max_payload in its configuration", ErrConfig, has, minPayload)
	}
	var major, minor int
	version := conn.ConnectedServerVersion()
	if _, err := fmt.Sscanf(strings.TrimPrefix(version, "v"), "%d.%d", &major,
		&minor); err == nil && (major < 2 || major == 2 && minor < 11) {
		return fmt.Errorf("%w: the version of NATS is %s; nodes need 2.11 or later, which can return several messages at once", ErrConfig, version)
	}
	return nil
}
