package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file tests the Decisions of a State.

// TestLogKeepsServiceThatIsNotAllowed reads a log that was written before the
// operator excluded the push service.
func TestLogKeepsServiceThatIsNotAllowed(t *testing.T) {
	const account = "juliet@example.com"
	events := []push.Event{
		push.PushEnable{Session: push.SessionID{Account: account}, Service: "a.example"},
		push.Ping{Account: account},
	}
	s := New(&push.Policy{AllowedServices: "b.example"}, nil)
	var out Out
	s.Batch(1, time.Unix(1e9, 0), &Batch{Origin: Origin{"a", 1}, Number: 1, Events: events}, &out)
	verdicts := out.Decided[1].Decision.Verdicts
	require.Len(t, verdicts, 1)
	assert.Equal(t, push.ReasonServiceNotAllowed, verdicts[0].Reason)
	assert.Empty(t, out.Ready)
}

// TestAlone checks that a device is not notified again when the log receives an
// event for which a node has already sent a notification alone.
func TestAlone(t *testing.T) {
	const juliet = "juliet@example.com"
	k := push.Key{Service: "push.example.net", Node: "n1"}
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	s := New(&push.Policy{WakeForAll: true}, nil)
	var out Out
	note := Alone{
		Account: juliet, Told: []Notified{{k, []string{"m1"}}},
	}
	m := &Batch{Origin: Origin{"a", 1}, Number: 1, Events: []push.Event{
		push.PushEnable{Session: push.SessionID{Account: juliet}, Key: k}, note,
		push.ArchiveAdded{Account: juliet, Stanza: push.Stanza{ID: "m1", To: juliet}},
		push.ArchiveAdded{Account: juliet, Stanza: push.Stanza{ID: "m2", To: juliet}},
	}}
	b, err := m.AppendBinary(nil)
	require.NoError(t, err)
	m, err = ReadBatch(b)
	require.NoError(t, err)
	require.Equal(t, note, m.Events[1])
	s.Batch(1, now, m, &out)
	require.Len(t, out.Decided, 3)
	require.Len(t, out.Decided[1].Decision.Verdicts, 1)
	assert.Equal(t, push.ReasonSeen, out.Decided[1].Decision.Verdicts[0].Reason)
	assert.True(t, out.Decided[2].Decision.Verdicts[0].Notify)
}

// TestLateSessionClose checks that stanzas are decided again if they were
// assigned to a session while the event for its end was in flight.
func TestLateSessionClose(t *testing.T) {
	id, k := push.SessionID{Account: "juliet@example.com", ID: "s1"},
		push.Key{Service: "push.example.net", Node: "n1"}
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	s := New(&push.Policy{WakeForAll: true}, nil)
	message := func(stanza string) push.Event {
		return push.ArchiveAdded{
			Account: id.Account,
			Stanza:  push.Stanza{ID: stanza, To: id.Account, Class: push.ClassImportant},
		}
	}
	var out Out
	s.Batch(1, now, &Batch{
		Origin: nodeA, Number: 1, Events: []push.Event{
			push.SessionOpen{Session: id, JID: id.Account + "/phone"},
			push.PushEnable{Session: id, Key: k}, message("m1"),
		},
	}, &out)
	end := push.SessionClose{Session: id}
	s.Batch(2, now.Add(9*time.Second),
		&Batch{Origin: nodeB, Number: 1, Events: []push.Event{message("m2")}}, &out)
	s.Batch(3, now.Add(10*time.Second),
		&Batch{Origin: nodeA, Number: 2, Events: []push.Event{end}}, &out)
	require.Nil(t, Late(end, timing.Late-1))
	out = Out{}
	s.Batch(4, now.Add(10*time.Second),
		&Batch{Origin: nodeA, Number: 3, Events: []push.Event{Late(end, 4*time.Second)}}, &out)
	require.Len(t, out.Decided, 1)
	assert.Equal(t, message("m2"), out.Decided[0].Event)
	assert.True(t, out.Decided[0].Decision.Verdicts[0].Notify)
}

// TestOverdue archives a message, and no node raises StanzaQueued for the
// sleeping phone.
func TestOverdue(t *testing.T) {
	phone := push.SessionID{Account: "juliet@example.com", ID: "phone"}
	key := push.Key{Service: "push.example.net", Node: "n1"}
	st := push.Stanza{
		ID: "m1", From: "romeo@example.net/x", To: phone.Account, Class: push.ClassImportant,
	}
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	s := New(&push.Policy{}, nil)
	var out Out
	s.Batch(1, now, &Batch{Origin: Origin{"a", 1}, Number: 1, Events: []push.Event{
		push.SessionOpen{Session: phone}, push.PushEnable{Session: phone, Key: key},
		push.HibernationStart{Session: phone},
		push.ArchiveAdded{Account: phone.Account, Stanza: st},
	}}, &out)
	archived := out.Decided[3].Number
	require.Empty(t, out.Ready)
	assert.Equal(t, now.Add(2*time.Second), s.Next().UTC())
	out = Out{}
	s.Advance(now.Add(2*time.Second), &out)
	require.Len(t, out.Decided, 1)
	st.NotQueued = true
	assert.Equal(t, push.StanzaQueued{Session: phone, Stanza: st}, out.Decided[0].Event)
	assert.Equal(t, archived, out.Decided[0].Number)
	assert.Equal(t, []Ref{{phone.Account, key}}, out.Ready)
	_, ok := s.Begin(out.Ready[0], now.Add(2*time.Second), &out)
	assert.True(t, ok)
	out = Out{}
	s.End(Ref{phone.Account, key}, push.Reply{}, now.Add(3*time.Second), &out)
	s.Advance(now.Add(time.Hour), &out)
	assert.Empty(t, out.Ready, "the phone was notified twice")
}

// TestOverdueRecordsOfOlderVersion replays records that an owner with an older
// version has written for a missing event. The State has no notification for
// them, and must ignore them.
func TestOverdueRecordsOfOlderVersion(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	ref := Ref{"juliet@example.com", push.Key{Service: "push.example.net", Node: "n1"}}
	s := New(&push.Policy{}, nil)
	var out Out
	s.Batch(1, now, &Batch{Origin: Origin{"a", 1}, Number: 1, Events: []push.Event{
		push.SessionOpen{
			Session: push.SessionID{Account: ref.Account, ID: "phone"},
		}, push.PushEnable{
			Session: push.SessionID{Account: ref.Account, ID: "phone"}, Key: ref.Key,
		},
	}}, &out)
	_, ok := s.Begin(ref, now.Add(2*time.Second), &out)
	assert.False(t, ok)
	s.End(ref, push.Reply{}, now.Add(3*time.Second), &out)
	s.Advance(now.Add(time.Hour), &out)
	assert.Empty(t, out.Ready)
}
