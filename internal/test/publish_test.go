package test

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// toldAccount is an account that gets messages, and records the results.
type toldAccount struct {
	*Account
	t      *testing.T
	now    time.Time
	number uint64
	d      Decision
	e      Effects
}

func newTold(t *testing.T, p *Policy, rs ...Registration) *toldAccount {
	return &toldAccount{Account: NewAccount(juliet, p, rs), t: t, now: newYear}
}

// message raises Offline for a new message.
func (a *toldAccount) message(change ...func(*Stanza)) {
	a.number++
	st := Stanza{
		ID: fmt.Sprint("m", a.number), From: "romeo@example.net/orchard", To: juliet,
		Kind: KindMessage, Type: MessageChat, Class: ClassImportant, Content: ContentText,
		Body: "hi",
	}
	for _, f := range change {
		f(&st)
	}
	a.Handle(Offline{Account: juliet, Stanza: st}, Facts{Now: a.now, Number: a.number}, &a.d)
}

// begin begins the publishes that are due.
func (a *toldAccount) begin() Notification {
	a.t.Helper()
	a.e.Reset()
	keys := a.Due(a.now, nil, &a.e)
	require.Len(a.t, keys, 1)
	n, ok := a.Begin(keys[0], a.now, &a.e)
	require.True(a.t, ok)
	return n
}

func (a *toldAccount) end(reply Reply) Result {
	a.e.Reset()
	return a.End(a.Registrations()[0].Key, reply, a.now, &a.e)
}

// TestRetryDisabledAfterDrop checks that the retry of a disabled registration
// remains available if its notification was dropped before it was sent.
func TestRetryDisabledAfterDrop(t *testing.T) {
	rs := registered("n1")
	rs[0].Health.Disabled = newYear.Add(-48 * time.Hour)
	a := newTold(t, &Policy{RetryDisabled: 24 * time.Hour}, rs...)
	_, ok := a.Begin(rs[0].Key, a.now, &a.e)
	require.False(t, ok)
	a.message()
	assert.True(t, a.d.Notifies())
	// Another node has just tried it.
	rs[0].Health.Disabled = a.now
	a.Load(rs, a.now, &a.e)
	_, ok = a.Begin(rs[0].Key, a.now, &a.e)
	assert.False(t, ok)
	assert.Equal(t, []Drop{
		{Key: rs[0].Key, Class: ClassImportant, Count: 1, Events: []uint64{1},
			Reason: ReasonDisabled},
	}, a.e.Drops)
}

// TestNilEffects checks that callers who do not need the Effects can pass nil.
func TestNilEffects(t *testing.T) {
	a := newTold(t, nil, registered("n1")...)
	k := a.Registrations()[0].Key
	for _, end := range []func(){func() { a.End(k, Reply{Vetoed: "quiet"}, a.now, nil) }, func() {
		a.Interrupted(a.now, nil)
	}} {
		a.message()
		a.begin()
		require.True(t, a.Remove(k, ReasonRemoved, nil))
		assert.NotPanics(t, end)
		a.Load(registered("n1"), a.now, nil)
	}
}

// TestInterruptedAfterRemove sets the clock back before it calls Interrupted.
// The account must not wait for the later time. If a publish was in flight for
// a removed registration, the account must report that there will be no reply.
func TestInterruptedAfterRemove(t *testing.T) {
	a := newTold(t, nil, registered("n1", "n2")...)
	n1 := a.Registrations()[0].Key
	ahead := a.now.Add(1000 * time.Hour)
	a.now, ahead = ahead, a.now
	s := SessionID{Account: juliet, ID: "s1"}
	a.Handle(SessionOpen{Session: s, JID: juliet + "/a"}, Facts{Now: a.now}, &a.d)
	a.message()
	a.Due(a.now, nil, &a.e)
	for _, r := range a.Registrations() {
		_, ok := a.Begin(r.Key, a.now, &a.e)
		require.True(t, ok)
	}
	a.Handle(SessionClose{Session: s}, Facts{Now: a.now}, &a.d)
	require.True(t, a.Remove(n1, ReasonRemoved, &a.e))
	a.now = ahead
	a.e.Reset()
	a.Interrupted(a.now, &a.e)
	require.Len(t, a.e.Drops, 1)
	assert.Equal(t, Drop{
		Key: n1, Class: ClassImportant, Count: 1, Events: []uint64{1}, Reason: ReasonRemoved,
	}, a.e.Drops[0])
	a.now = a.now.Add(time.Second)
	assert.Equal(t, 2, a.begin().Try)
	a.end(Reply{})
	a.message()
	a.now = a.now.Add(time.Second)
	a.begin()
	a.end(Reply{})
	assert.False(t, a.Prune(a.now.Add(9*time.Minute)))
	assert.True(t, a.Prune(a.now.Add(11*time.Minute)),
		"Prune() = false long after the session has ended")
}

// TestCarriedInOrder checks the stanzas that a notification of Push 2.0
// contains. They must be in order, even if they come from different sessions,
// and there may be at most eight.
func TestCarriedInOrder(t *testing.T) {
	key := Key{Service: "push.example.net", Node: Push2Node + "phone"}
	a := newTold(t, &Policy{DelayImportant: true, Delay: time.Hour}, Registration{
		Account: juliet, Key: key,
		Wishes: &wishes.Wishes{Push2: &wishes.Push2{Client: wishes.NewSecret("c"), Matches: []wishes.Match{{Profile: wishes.MatchAll, Send: &wishes.WebPush{}}}}},
	})
	s := SessionID{Account: juliet, ID: "s1"}
	f := Facts{Now: a.now}
	a.Handle(SessionRestored{
		Session: s, JID: juliet + "/a", IsBound: true, Bound: key, Hibernated: true,
	}, f, &a.d)
	for i := range 10 {
		a.now = a.now.Add(time.Second)
		st := Stanza{
			ID: fmt.Sprint("x", i), From: "romeo@example.net/orchard", To: juliet,
			Kind: KindMessage, Class: ClassImportant, Content: ContentText, Body: fmt.Sprint(i),
		}
		// One more byte would be too large.
		st.XML = fmt.Sprintf("<message>%016384d</message>", i)[:16<<10+i%2]
		f = Facts{Now: a.now, Number: uint64(i + 1)}
		if i%3 == 0 {
			a.Handle(Offline{Account: juliet, Stanza: st}, f, &a.d)
		} else {
			a.Handle(StanzaQueued{Session: s, Stanza: st}, f, &a.d)
		}
		require.True(t, a.d.Notifies(), i)
		if i == 0 {
			a.begin() // its reply arrives after the other messages
		}
	}
	a.end(Reply{Missing: true})
	a.now = a.now.Add(2 * time.Hour)
	n := a.begin()
	require.Len(t, n.Carried, 8)
	for i, c := range n.Carried {
		assert.Equal(t, fmt.Sprint(i+2), c.Stanza.Body)
		assert.Equal(t, i%2 == 1, c.Stanza.XML == "", i)
	}
}

// TestPush2WithoutMatches uses settings without any match, which only a Store
// can return. The end of a call must still be sent to the device, without
// content.
func TestPush2WithoutMatches(t *testing.T) {
	key := Key{Service: "push.example.net", Node: Push2Node + "phone"}
	r := Registration{
		Account: juliet, Key: key, Wishes: &wishes.Wishes{
			Push2: &wishes.Push2{Client: wishes.NewSecret("c"), Matches: []wishes.Match{{}}},
		},
	}
	a := newTold(t, nil, r)
	call := func(of Content, class Class) func(*Stanza) {
		return func(st *Stanza) {
			st.Content, st.Class = of, class
			st.Details = &Details{Call: &Call{ID: "c1"}}
			if of == ContentCallEnd {
				st.Details.Call.Action = CallRetract
			}
		}
	}
	a.message(call(ContentCall, ClassUrgent))
	a.begin()
	a.end(Reply{})
	r.Wishes = &wishes.Wishes{Push2: &wishes.Push2{Client: wishes.NewSecret("c")}}
	a.Load([]Registration{r}, a.now, &a.e)
	a.message(call(ContentCallEnd, ClassPlain))
	assert.True(t, a.d.Notifies())
	assert.Empty(t, a.begin().Carried)
}

// TestReplyAnswered checks Reply.Answered. An error that reports that the
// service cannot be reached must not count as an answer of the service.
func TestReplyAnswered(t *testing.T) {
	for reply, want := range map[Reply]bool{
		{}:              true,
		{Missing: true}: false,
		{Type: "wait", Condition: "resource-constraint"}:       true,
		{Type: "cancel", Condition: "gone"}:                    true,
		{Type: "wait", Condition: "recipient-unavailable"}:     true,
		{Type: "wait", Condition: "remote-server-timeout"}:     false,
		{Type: "cancel", Condition: "remote-server-not-found"}: false,
	} {
		assert.Equal(t, want, reply.Answered(), "%+v", reply)
	}
}

// TestLoadChangesOfOtherNode checks that an account accepts registrations that
// another node has changed, and ignores those of other accounts.
func TestLoadChangesOfOtherNode(t *testing.T) {
	dead := registered("n1", "n2")
	dead[0].Health.Disabled = newYear
	a := NewAccount(juliet, nil, dead)
	var e Effects
	foreign := registered("n1", "n2")
	foreign[1].Account = "romeo@example.com"
	a.Load(foreign, newYear, &e)
	assert.Equal(t, []Change{
		{Key: foreign[1].Key, Kind: ChangeRemoved, Reason: ReasonRemoved},
		{Key: foreign[0].Key, Kind: ChangeEnabled, Reason: ReasonElsewhere},
	}, e.Changes)
	assert.Len(t, a.Registrations(), 1)
}

func TestReadReply(t *testing.T) {
	const e = `<error type="wait"><resource-constraint xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>`
	for _, c := range []struct {
		text string
		want *ReplyError
		err  error
	}{
		{`<iq from="a.example" type="result"/>`, nil, nil},
		{`<iq from="a.example" type="error">` + e + `</iq>`, &ReplyError{Type: "wait", Condition: "resource-constraint"}, nil},
		{`<message from="a.example" type="error">` + e + `</message>`, &ReplyError{Type: "wait", Condition: "resource-constraint"}, nil},
		{`<iq from="a.example" type="get"/>`, nil, ErrNotPush},
		{`<iq from="a.example"/>`, nil, ErrNotPush},
		{`<message from="a.example" type="result"/>`, nil, ErrNotPush},
		{`<message from="a.example"/>`, nil, ErrNotPush},
		{`<presence from="a.example" type="error">` + e + `</presence>`, nil, ErrNotPush},
		{`<iq from="a.example" type="error"/>`, &ReplyError{Type: "cancel", Condition: "undefined-condition"}, nil},
		{`<iq from="a.example" type="error"><error xmlns="urn:x" type="auth"/>` + e + `</iq>`, &ReplyError{Type: "wait", Condition: "resource-constraint"}, nil},
		{`<iq from="a.example" type="error"><publish type="auth"/>` + e + `</iq>`, &ReplyError{Type: "wait", Condition: "resource-constraint"}, nil},
		{`<iq from="a.example" type="error">` + e + strings.Replace(e, "wait", "auth", 1) + `</iq>`, &ReplyError{Type: "wait", Condition: "resource-constraint"}, nil},
		{`<iq from="a.example" type="error"><error type="modify"><text xmlns="urn:ietf:params:xml:ns:xmpp-stanzas">no</text><bad-request xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/><gone xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`, &ReplyError{Type: "modify", Condition: "bad-request", Text: "no"}, nil},
		{`<iq from="a.example" type="error"><error type="modify"><not-acceptable xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/><payload-too-big xmlns="http://jabber.org/protocol/pubsub#errors"/></error></iq>`, &ReplyError{Type: "modify", Condition: "payload-too-big"}, nil},
		{`<iq from="a.example" type="error"><error type="no"><` + strings.Repeat("x", 64) + ` xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`, &ReplyError{Type: "cancel", Condition: strings.Repeat("x", 64)}, nil},
		{`<iq from="a.example" type="error"><error type="no"><` + strings.Repeat("x", 65) + ` xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`, &ReplyError{Type: "cancel", Condition: "undefined-condition"}, nil},
		{`<iq from="a.example" type="error"><error type="auth"><aZ xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`, &ReplyError{Type: "auth", Condition: "undefined-condition"}, nil},
		{`<iq from="a.example" type="error"><error type="auth"><gön xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`, &ReplyError{Type: "auth", Condition: "undefined-condition"}, nil},
		{`<iq from="a.example" type="error"><error type="auth"><az-za xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error></iq>`, &ReplyError{Type: "auth", Condition: "az-za"}, nil},
	} {
		from, got, err := ReadReply(xml.NewDecoder(strings.NewReader(c.text)))
		assert.Equal(t, c.want, got, c.text)
		require.ErrorIs(t, err, c.err, c.text)
		if c.err == nil {
			assert.Equal(t, "a.example", from)
		}
	}
	for _, broken := range []string{
		``, `x`, `<iq from="a.example" type="error"><error>`,
		`<iq from="a.example" type="error"><error type="wait"></iq>`,
	} {
		_, _, err := ReadReply(xml.NewDecoder(strings.NewReader(broken)))
		require.Error(t, err, broken)
		require.False(t, errors.Is(err, io.EOF) && !errors.Is(err, ErrStanza), broken)
	}
}
