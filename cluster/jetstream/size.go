package jetstream

import (
	"encoding/binary"
	"fmt"
	"slices"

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
		first := l.split(half(0, n/2))
		second := l.split(half(n/2, n))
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
	ev = redact.Event(ev, l.local.Nicks)
	if partition.Size(ev) <= partition.MaxEventBytes {
		return []push.Event{ev}
	}
	return nil
}

// withShortReceived shortens the list of received messages in ev, so that it
// takes at most half of an event. Senders choose the IDs, and long IDs must not
// make the event too large for the log. The device is notified of the messages
// that are no longer listed.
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
