package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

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
