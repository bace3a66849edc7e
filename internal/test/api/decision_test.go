package api

import (
	"encoding"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/detail"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/wishes"
)

// This file tests Decisions and their reasons.

// TestTokens checks that UnmarshalText accepts every token, and that all tokens
// are different.
func TestTokens(t *testing.T) {
	readBack[Rule](t, "rule")
	readBack[Reason](t, "reason")
	readBack[Class](t, "class")
	readBack[Kind](t, "kind")
	readBack[Outcome](t, "outcome")
	readBack[Content](t, "content")
	readBack[MessageType](t, "type")
	readBack[CallAction](t, "action")
	readBack[Carbon](t, "carbon")
	readBack[Fact](t, "fact")
	readBack[KeepMode](t, "keep-mode")
	readBack[ChangeKind](t, "change")
	readBack[wishes.NotifyWhen](t, "notify")
	readBack[wishes.RoomAllow](t, "room-allow")
	readBack[wishes.MatchProfile](t, "match")
	sentences := make(map[string]Reason)
	for r := Reason(0); !strings.HasPrefix(r.String(), "reason("); r++ {
		assert.NotEmpty(t, r.Sentence(), "%v has no sentence", r)
		other, twice := sentences[r.Sentence()]
		assert.False(t, twice, "%v and %v have the same sentence", r, other)
		sentences[r.Sentence()] = r
	}
}

func readBack[T interface {
	~uint8
	fmt.Stringer
	encoding.TextMarshaler
}, P interface {
	*T
	encoding.TextUnmarshaler
}](t *testing.T, what string) {
	seen := make(map[string]bool)
	v := T(0)
	for ; !strings.HasPrefix(v.String(), what+"("); v++ {
		text, err := v.MarshalText()
		require.NoError(t, err)
		assert.Regexp(t, regexp.MustCompile(`^[a-z]+(-[a-z]+)*$`), string(text))
		assert.False(t, seen[string(text)], "two values have the token %s", text)
		seen[string(text)] = true
		back := T(255)
		require.NoError(t, P(&back).UnmarshalText(text))
		assert.Equal(t, v, back)
	}
	require.Greater(t, int(v), 2, what)
	back := T(7)
	require.Error(t, P(&back).UnmarshalText([]byte("no such token")))
	require.Error(t, P(&back).UnmarshalText([]byte(v.String())))
	assert.Equal(t, T(7), back, "UnmarshalText returned an error, but changed the value")
}

// TestVetoIsNoDelay checks that the text of a veto means nothing to the rules
// or to Verdict.Waits, even if the library has the same words for a cause.
func TestVetoIsNoDelay(t *testing.T) {
	for c := detail.None + 1; c < detail.NumCauses; c++ {
		var d Decision
		inside.NewAccount(juliet, nil, registered("n1")).Handle(offline("m1"), Facts{
			Now: newYear, Veto: func(*Registration, Stanza) string { return c.String() },
		}, &d)
		require.Equal(t, ReasonVeto, d.Verdicts[0].Reason, c)
		assert.False(t, d.Verdicts[0].Waits(), c)
	}
}

// TestBuiltVerdicts checks that a Verdict needs only its exported fields. A
// program can copy them, or compare the Verdict with a literal.
func TestBuiltVerdicts(t *testing.T) {
	for f := range reflect.TypeFor[Verdict]().Fields() {
		assert.True(t, f.IsExported(), f.Name)
	}
	d := Decision{Verdicts: []Verdict{
		{Notify: true, Detail: detail.Grace.String()},
		{Notify: true, Detail: detail.Repair.String()},
	}}
	assert.True(t, d.Verdicts[0].Waits())
	assert.Equal(t, 1, d.Reached())
}

// TestVerdictWaits checks that only a delayed notification waits.
func TestVerdictWaits(t *testing.T) {
	for _, dnd := range []bool{false, true} {
		a := newTold(t, &Policy{DoNotDisturbAllDevices: true}, registered("n1")...)
		a.Handle(SessionOpen{Session: phoneSession}, Facts{Now: a.now}, nil)
		a.Handle(SessionPresence{Session: phoneSession, DoNotDisturb: dnd}, Facts{Now: a.now}, nil)
		a.message()
		require.True(t, a.d.Notifies())
		assert.Equal(t, dnd, a.d.Verdicts[0].Waits())
	}
}

// TestVerdictWaitsDespiteRemark checks that a rule's remark, here about a
// missed call, does not hide a delay.
func TestVerdictWaitsDespiteRemark(t *testing.T) {
	a := newTold(t, &Policy{DoNotDisturbAllDevices: true}, registered("n1")...)
	missed := func(id string) *Verdict {
		ev := offline(id)
		ev.Stanza.Class = ClassUrgent
		ev.Stanza.Content = ContentCall
		call := &Call{ID: id, Action: CallPropose, Sent: a.now.Add(-time.Hour)}
		ev.Stanza.Details = &Details{Call: call}
		a.Handle(ev, Facts{Now: a.now}, &a.d)
		return &a.d.Verdicts[0]
	}
	require.Contains(t, missed("c1").Detail, "missed call")
	a.Handle(SessionOpen{Session: phoneSession}, Facts{Now: a.now}, nil)
	a.Handle(SessionPresence{Session: phoneSession, DoNotDisturb: true}, Facts{Now: a.now}, nil)
	assert.True(t, missed("c2").Waits())
}

// TestReusedDecisionDoesNotGrow checks that the next event overwrites the IDs
// of stanzas in a Decision.
func TestReusedDecisionDoesNotGrow(t *testing.T) {
	a := newTold(t, nil, registered("n1")...)
	a.message()
	first := a.d.Verdicts[0].Stanzas
	a.message()
	assert.Equal(t, []string{"m2"}, first)
}

// TestReusedDecisionHasNoOldAnswers reuses a Decision for an account without
// registrations, about which the host is not asked.
func TestReusedDecisionHasNoOldAnswers(t *testing.T) {
	e := newEngine(t, Config{Publisher: accept})
	d := Decision{Answers: Answers{
		Elsewhere: []Key{phone},
		Vetoes:    []VetoAnswer{{Key: phone, Text: "spam"}},
		Chats:     []ChatAnswer{{Chat: "romeo@example.net"}},
	}}
	require.NoError(t, e.HandleTo(t.Context(), SessionClose{Session: phoneSession}, &d))
	assert.True(t, d.Answers.None(), "%+v", d.Answers)
	require.NoError(t, e.Close(t.Context()))
}

// TestObserverGetsAdviceAndAnswers checks that the Decision of an Observer has
// the same advice and the same answers of the host as that of the caller.
func TestObserverGetsAdviceAndAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var advice []Advice
		var vetoes []VetoAnswer
		decided := func(_ uint64, _ time.Time, _ Event, d *Decision, _ time.Duration) {
			advice = append(advice, d.Advice...)
			vetoes = append(vetoes, d.Answers.Vetoes...)
		}
		e := newEngine(t, Config{
			Publisher: accept,
			Veto:      veto{stanza: func(*Registration, Stanza) string { return "spam" }},
			Observer:  &Observer{Decided: decided},
		})
		d := handle(t, e,
			SessionOpen{Session: phoneSession},
			PushEnable{Session: phoneSession, Key: phone},
			HibernationStart{Session: phoneSession, Stanzas: []Stanza{message("m1")}})
		require.NoError(t, e.Close(t.Context()))
		require.Len(t, d.Advice, 1)
		assert.Equal(t, d.Advice, advice)
		assert.Equal(t, []VetoAnswer{{Key: phone, Text: "spam"}}, vetoes)
	})
}

// TestSentenceOfUnknownReason checks that each Reason without a name shows its
// number.
func TestSentenceOfUnknownReason(t *testing.T) {
	assert.Equal(t, "reason(255)", Reason(255).Sentence())
	for i := range 256 {
		if r := Reason(i); strings.HasPrefix(r.String(), "reason(") {
			assert.Equal(t, r.String(), r.Sentence())
		}
	}
}
