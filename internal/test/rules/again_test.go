package rules

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// decideAgain is a hook for play that adds the checks of story.again.
func decideAgain(s *story) { s.sim.before = s.again }

// again decides each event of a scenario two more times, with accounts that are
// restored from a snapshot. The first one gets the host's answers that the
// Decision contains, as in a replay. The second one gets all information of the
// host in advance. Both must give the same result.
func (s *story) again(a *simAccount, ev Event, f Facts) func(*Decision) {
	if !a.Loaded() {
		return func(*Decision) {}
	}
	data, err := a.MarshalBinary()
	require.NoError(s.t, err)
	rs := a.Registrations()
	decide := func(f Facts, what string, want *Decision) {
		b, err := inside.RestoreAccount(a.name, &s.policy, data)
		require.NoError(s.t, err)
		var e Effects
		b.Load(rs, s.sim.now, &e)
		require.Empty(s.t, e)
		var got Decision
		b.Handle(ev, f, &got)
		require.Equal(s.t, want.Reason, got.Reason, what)
		require.Equal(s.t, fmt.Sprintf("%+v", want.Verdicts),
			fmt.Sprintf("%+v", got.Verdicts), what)
		require.Equal(s.t, fmt.Sprintf("%+v", want.Drops), fmt.Sprintf("%+v", got.Drops), what)
	}
	return func(d *Decision) {
		stanzas := trace.Stanzas(ev)
		places := map[int]bool{}
		for _, c := range d.Answers.Chats {
			require.NotEmpty(s.t, c.Chat)
			require.False(s.t, places[c.Stanza], "two ChatAnswers for one stanza")
			places[c.Stanza] = true
		}
		decide(Facts{
			Now: f.Now, Number: f.Number, Elsewhere: d.Answers.Elsewhere, Chats: d.Answers.Chats,
			Veto: func(r *Registration, st Stanza) string {
				for _, v := range d.Answers.Vetoes {
					if v.Key == r.Key && (len(stanzas) == 0 || stanzas[v.Stanza].ID == st.ID) {
						return v.Text
					}
				}
				return ""
			},
		}, "replay with Decision.Answers", d)
		f.Chats = nil
		for _, chat := range slices.Sorted(maps.Keys(s.chats)) {
			c, ok := s.told[chat]
			if !ok {
				c = s.chats[chat]
			}
			f.Chats = append(f.Chats, c)
		}
		decide(f, "a rule needs an answer for which the host was not asked; "+
			"if the rule is about contacts, add its condition to needsContact in "+
			"account_events.go and to the comment of Contacts, otherwise see Account.Asks", d)
	}
}

// notInSnapshots contains the scenarios that depend on state which a snapshot
// omits on purpose. They are restored only at their own restarts.
var notInSnapshots = map[string]string{
	"filter-unknown":     "a cached answer of the host",
	"read-own-nick":      "a cached answer of the host",
	"settings":           "a cached answer of the host",
	"pace-service-limit": "the time of a finished publish",
}

// TestSnapshotsAreWhole plays the scenarios on Accounts that are restored from
// a snapshot before each event. They keep their sessions, as in a cluster. That
// must change nothing, except that a snapshot has neither the host's answers
// nor the texts of messages.
func TestSnapshotsAreWhole(t *testing.T) {
	testenv.Slow(t)
	differs := regexp.MustCompile(`(?m)^ .*asked about .*|"message":"[^"]*"`)
	results := func(t *testing.T, text string, hooks ...func(*story)) []action {
		return actionsOf(differs.ReplaceAllString(play(t, text, nil, hooks...), ""))
	}
	for name, text := range scenarios(t) {
		t.Run(name, func(t *testing.T) {
			want := results(t, strings.ReplaceAll(text, " restart\n", " later\n"))
			got := results(t, text, func(s *story) {
				if notInSnapshots[name] == "" {
					s.server = restoringServer{accountServer: s.server.(accountServer)}
				}
			})
			if diff := differentAction(want, got); diff != "" {
				t.Fatal("a snapshot loses state. Add a section for the new field to " +
					"account_snapshot.go, or the scenario to notInSnapshots; " + diff)
			}
		})
	}
}

// restoringServer restores an account from a snapshot before each event.
type restoringServer struct{ accountServer }

func (s restoringServer) event(ev Event) {
	if a := s.sim.account(ev.Subject().Account); a.Loaded() {
		s.sim.restart(s.t, a)
	}
	s.sim.event(ev)
}
