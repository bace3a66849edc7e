package test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestVerdictsAfterTruncation reuses a Decision whose Verdicts the host has
// shortened. Nothing of the earlier event may show in the new Verdicts.
func TestVerdictsAfterTruncation(t *testing.T) {
	a := NewAccount(juliet, nil, registered("n1"))
	ev := Offline{Account: juliet, Stanza: message("m1")}
	var d Decision
	a.Handle(ev, Facts{Now: newYear}, &d)
	require.True(t, d.Notifies())
	d.Verdicts = d.Verdicts[:0]
	a.Handle(ev, Facts{Now: newYear}, &d)
	assert.False(t, d.Notifies())
	assert.Equal(t, ReasonSeen, d.Verdicts[0].Reason)
}

// TestMentionedOnlyIfNeeded checks that Answers says whether a message mentions
// the user only if the decision depended on it. In a room that notifies of all
// messages, only Policy.ChatInterval does.
func TestMentionedOnlyIfNeeded(t *testing.T) {
	mentioned := func(p *Policy) Fact {
		st := saidInVerona("hello juliet")
		st.Info = &ChatInfo{Nick: "juliet"}
		var d Decision
		a := NewAccount(juliet, p, registered("n1"))
		a.Handle(Groupchat{Account: juliet, Stanza: st}, Facts{Now: newYear}, &d)
		require.Len(t, d.Answers.Chats, 1)
		return d.Answers.Chats[0].Mentioned
	}
	assert.Equal(t, FactUnknown, mentioned(nil))
	assert.Equal(t, FactYes, mentioned(&Policy{ChatInterval: time.Minute}))
}

// TestQueueAllocs checks that a queue of several stanzas allocates no memory if
// it notifies nobody.
func TestQueueAllocs(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	receipt := Stanza{
		ID: "r1", From: juliet + "/laptop", To: "romeo@example.net", Kind: KindMessage,
		Content: ContentReceipt,
	}
	for name, queue := range map[string][]Stanza{
		"messages that have notified before": {message("m1"), message("m2")},
		"receipts of another device":         {receipt, receipt},
	} {
		a := NewAccount(juliet, nil, nil)
		f := Facts{Now: newYear}
		var d Decision
		a.Handle(SessionOpen{Session: phoneSession}, f, &d)
		a.Handle(PushEnable{Session: phoneSession, Key: phone}, f, &d)
		var ev Event = AckDelayed{Session: phoneSession, Stanzas: queue}
		a.Handle(ev, f, &d)
		assert.Zero(t, testing.AllocsPerRun(100, func() { a.Handle(ev, f, &d) }), name)
		assert.False(t, d.Notifies(), name)
	}
}
