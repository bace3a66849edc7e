package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// TestAlone checks that a device is not notified again when the log receives an
// event for which a node has already sent a notification alone.
func TestAlone(t *testing.T) {
	const juliet = "juliet@example.com"
	k := push.Key{Service: "push.example.net", Node: "n1"}
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	s := New(&push.Policy{WakeForAll: true}, nil)
	var out Out
	note := Alone{
		AccountRemoved: push.AccountRemoved{Account: juliet}, Told: []Notified{{k, []string{"m1"}}},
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
