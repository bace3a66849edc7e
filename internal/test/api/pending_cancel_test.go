package api

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests how acknowledgements and corrections change what is pending.

// TestAcknowledgedManyAllocs checks that a long acknowledgement allocates no
// memory if the device was not notified, even if another device was.
func TestAcknowledgedManyAllocs(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	a := inside.NewAccount(juliet, nil, registered("tablet"))
	f := Facts{Now: newYear}
	a.Handle(SessionOpen{Session: phoneSession}, f, nil)
	a.Handle(PushEnable{Session: phoneSession, Key: phone}, f, nil)
	require.True(t, a.Notified(node("tablet"), newYear, "m1"))
	var ids []string
	for i := range 100 {
		ids = append(ids, fmt.Sprint("m", i))
	}
	var ev Event = Acknowledged{Session: phoneSession, IDs: ids}
	var d Decision
	assert.Zero(t, testing.AllocsPerRun(10, func() { a.Handle(ev, f, &d) }))
}

// TestAcknowledgedEmptyID checks that an empty ID does not acknowledge a
// subscription request without an ID. It can stand for any other stanza.
func TestAcknowledgedEmptyID(t *testing.T) {
	request, err := ParseStanza("",
		[]byte(`<presence from="romeo@example.net" to="juliet@example.com" type="subscribe"/>`))
	require.NoError(t, err)
	a := inside.NewAccount(juliet, nil, nil)
	f := Facts{Now: newYear}
	a.Handle(SessionOpen{Session: phoneSession}, f, nil)
	a.Handle(PushEnable{Session: phoneSession, Key: phone}, f, nil)
	a.Handle(AckDelayed{Session: phoneSession, Stanzas: []Stanza{request}}, f, nil)
	a.Handle(Acknowledged{Session: phoneSession, IDs: []string{""}}, f, nil)
	assert.Equal(t, []Key{phone}, a.Due(newYear, nil, nil))
}

// phoneAccount returns an account whose phone has a connected session.
func phoneAccount(now time.Time) (inside.Account, SessionID) {
	a := inside.NewAccount(juliet, nil, nil)
	s := SessionID{Account: juliet, ID: "s1"}
	a.Handle(SessionOpen{Session: s}, Facts{Now: now}, nil)
	a.Handle(PushEnable{Session: s, Service: "push.example.net"}, Facts{Now: now}, nil)
	return a, s
}

func fromRomeo(i int) Stanza {
	id := fmt.Sprint("m", i)
	return Stanza{ID: id, From: "romeo@example.net/a", To: juliet, Class: ClassImportant}
}

// The account cannot wait for any number of StanzaQueued. It must not forget a
// message without a notification.
func TestBurstForHibernatedSessionIsNotForgotten(t *testing.T) {
	now := time.Unix(1e9, 0)
	a, s := phoneAccount(now)
	a.Handle(HibernationStart{Session: s}, Facts{Now: now}, nil)
	var notified []string
	handle := func(ev Event) {
		var d Decision
		a.Handle(ev, Facts{Now: now}, &d)
		notified = append(notified, d.Verdicts[0].Stanzas...)
	}
	var all []string
	for i := range 200 {
		all = append(all, fromRomeo(i).ID)
		handle(ArchiveAdded{Account: juliet, Stanza: fromRomeo(i)})
	}
	now = now.Add(time.Minute)
	for ev, _ := a.Overdue(now); ev != nil; ev, _ = a.Overdue(now) {
		handle(ev)
	}
	require.ElementsMatch(t, all, notified)
}

// Many later messages do not displace one that the server holds back.
func TestDeliveriesAreLimited(t *testing.T) {
	now := time.Unix(1e9, 0)
	a, s := phoneAccount(now)
	held := fromRomeo(0)
	a.Handle(ArchiveAdded{Account: juliet, Stanza: held}, Facts{Now: now}, nil)
	held.Held = true
	a.Handle(AckDelayed{Session: s, Stanzas: []Stanza{held}}, Facts{Now: now}, nil)
	for i := range 10_000 {
		a.Handle(ArchiveAdded{Account: juliet, Stanza: fromRomeo(1 + i)}, Facts{Now: now}, nil)
	}
	require.Less(t, bytesHeldBy(a), 80<<10)

	a.Handle(Displayed{Account: juliet, Chat: "romeo@example.net"}, Facts{Now: now}, nil)
	var d Decision
	a.Handle(HibernationStart{Session: s, Stanzas: []Stanza{fromRomeo(0)}}, Facts{Now: now}, &d)
	require.Equal(t, ReasonRead, d.Verdicts[0].Reason)
}

// An account remembers 1,536 messages that were left to a session. With one
// more, it forgets the oldest, which then notifies although the user has read
// it.
func TestOldestDeliveryIsForgottenAtLimit(t *testing.T) {
	for messages, want := range map[int]Reason{1536: ReasonRead, 1537: ReasonUnacknowledged} {
		a, s := phoneAccount(newYear)
		f := Facts{Now: newYear}
		for i := range messages {
			a.Handle(ArchiveAdded{Account: juliet, Stanza: fromRomeo(i)}, f, nil)
		}
		a.Handle(Displayed{Account: juliet, Chat: "romeo@example.net"}, f, nil)
		var d Decision
		a.Handle(AckDelayed{Session: s, Stanzas: []Stanza{fromRomeo(0)}}, f, &d)
		require.Equal(t, want, d.Verdicts[0].Reason, "%d messages", messages)
	}
}

// A host that calls Prune when NextPrune says so gets back the memory of a
// burst of messages for a connected session.
func TestDeliveriesFreeTheirMemory(t *testing.T) {
	a, _ := phoneAccount(newYear)
	empty := bytesHeldBy(a)
	for i := range 100 {
		a.Handle(ArchiveAdded{Account: juliet, Stanza: fromRomeo(i)}, Facts{Now: newYear}, nil)
	}
	burst := bytesHeldBy(a) - empty
	first := a.NextPrune(newYear)
	require.WithinDuration(t, newYear.Add(72*time.Hour+10*time.Minute), first, time.Second)

	later := newYear.Add(time.Minute)
	a.Handle(ArchiveAdded{Account: juliet, Stanza: fromRomeo(100)}, Facts{Now: later}, nil)
	a.Prune(first)
	require.Less(t, bytesHeldBy(a)-empty, burst/10, "one message keeps the memory of the burst")

	second := a.NextPrune(first)
	a.Prune(second)
	require.Equal(t, empty, bytesHeldBy(a))
	require.Zero(t, a.NextPrune(second))
}

// TestCorrectionOfCarriedXML corrects a message that waits to be sent with its
// XML. The device gets both stanzas, and each keeps the body that its XML has.
func TestCorrectionOfCarriedXML(t *testing.T) {
	a := newToldWithContent(t)
	a.message(func(st *Stanza) {
		st.MessageID = "a1"
		st.Body = "won"
		st.XML = `<message id="a1"><body>won</body></message>`
	})
	a.message(func(st *Stanza) {
		st.Content = ContentCorrection
		st.Class = ClassPlain
		st.Details = &Details{Target: "a1"}
		st.Body = "one"
		st.XML = `<message><body>one</body>` +
			`<replace xmlns="urn:xmpp:message-correct:0" id="a1"/></message>`
	})
	carried := a.begin().Carried
	require.Len(t, carried, 2)
	assert.Equal(t, "won", carried[0].Stanza.Body)
	assert.Equal(t, "one", carried[1].Stanza.Body)
}
