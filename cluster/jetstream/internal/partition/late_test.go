package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests events that reach the log late.

// TestLateRemoval lets the phone enable push again before a removal arrives.
func TestLateRemoval(t *testing.T) {
	id := push.SessionID{Account: "juliet@example.com"}
	phone := push.Key{Service: "push.example.net", Node: "n1"}
	began := time.Unix(1e9, 0)
	for removal, left := range map[push.Event]int{
		push.AccountRemoved{Account: id.Account}:              1,
		push.PushDisable{Session: id, Service: phone.Service}: 1,
		push.AffiliationNone{Account: id.Account, Key: phone}: 2,
	} {
		s := New(nil, nil)
		for i, ev := range []push.Event{
			push.PushEnable{Session: id, Service: phone.Service, Node: "n2"},
			push.PushEnable{Session: id, Key: phone},
			push.PushEnable{Session: id, Key: phone},
			Vetted{removal, &Vetoes{Requested: began.Add(time.Minute)}},
		} {
			batch := &Batch{Origin: Origin{"a", 1}, Number: uint64(i + 1), Events: []push.Event{ev}}
			s.Batch(batch.Number, began.Add(time.Duration(i)*time.Minute), batch, new(Out))
		}
		assert.Len(t, s.Registrations(id.Account), left, removal.Name())
	}
}

// logAt passes an event to s. The event was raised and stored at the given
// times.
func logAt(s *State, ev push.Event, raised, stored time.Duration) {
	ev = Vetted{ev, &Vetoes{Requested: at(raised)}}
	batch := &Batch{Origin: nodeB, Number: s.Seq + 1, Events: []push.Event{ev}}
	s.Batch(batch.Number, at(stored), batch, new(Out))
}

// After a stall of the owner, the State is ahead of the log. Only the time at
// which the log has stored a removal says whether it is late.
func TestRemovalAfterStall(t *testing.T) {
	id := push.SessionID{Account: "juliet@example.com"}
	for waited, left := range map[time.Duration]int{0: 0, lateAfter - 1: 0, lateAfter: 1} {
		s := New(nil, nil)
		s.Advance(at(time.Minute), new(Out))
		logAt(s, push.PushEnable{Session: id, Service: "example.org"}, 0, 0)
		logAt(s, push.AccountRemoved{Account: id.Account}, 0, waited)
		assert.Len(t, s.Registrations(id.Account), left, waited)
	}
}

// Juliet's prompt message reads the chat after a stall too. A late one does
// not, because Romeo's message may be the answer to it.
func TestOwnMessageAfterStall(t *testing.T) {
	id := push.SessionID{Account: "juliet@example.com"}
	own, err := push.ParseStanza("q", []byte(`<message type="chat" from="juliet@example.com/desk"
		to="romeo@example.net"><body>Where?</body></message>`))
	require.NoError(t, err)
	for waited, unread := range map[time.Duration]int{0: 0, lateAfter: 1} {
		s := New(nil, nil)
		s.Advance(at(time.Minute), new(Out))
		logAt(s, push.PushEnable{Session: id, Service: "example.org"}, 0, 0)
		logAt(s, fromRomeo("m1"), 0, 0)
		logAt(s, push.ArchiveAdded{Account: id.Account, Stanza: own}, 0, waited)
		assert.Equal(t, unread, s.Inspect(id.Account).Registrations[0].Unread, waited)
	}
}
