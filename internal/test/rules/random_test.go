package rules

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// callActions are the actions of TestRandomCalls. The phone has the session s1,
// and the laptop s2. Each N stands for the number of a call or message.
var callActions = []string{
	"delayed s1 callN", "delayed s1 endN", "delayed s1 msgN", "delayed s1 msgN endN",
	"delayed s1 callN endN", "archived callN", "archived endN", "archived msgN",
	"acknowledged s1 callN", "acknowledged s1 endN", "acknowledged s1 msgN",
	"hibernate s1", "resume s1", "queued s1 callN", "queued s1 endN", "queued s1 msgN",
	"presence s2 dnd", "presence s2 here", "active s2", "displayed romeo@example.net session=s2",
	"answers ok", "answers lost", "answers none", "answers auth/forbidden",
	"answers wait/resource-constraint", "answers quiet-until:5m", "answers all-quiet-until:5m",
	"restart",
}

// randomCalls returns a scenario in which calls and messages meet quiet times
// and a push service that fails.
func randomCalls(r *rand.Rand) string {
	var b strings.Builder
	b.WriteString("policy Grace=30s DoNotDisturbAllDevices=yes\n")
	for n := range 2 {
		fmt.Fprintf(&b, `stanza end%d <message from="romeo@example.net/orchard" to="USER">`+
			`<retract xmlns="urn:xmpp:jingle-message:0" id="call%[1]d"/></message>`+"\n", n)
	}
	b.WriteString("0s open s1\n0s enable s1 n1\n0s open s2\n")
	waits := []time.Duration{0, 0, time.Second, 5 * time.Second, 40 * time.Second}
	var at time.Duration
	for range 25 {
		at += waits[r.IntN(len(waits))]
		action := callActions[r.IntN(len(callActions))]
		fmt.Fprintln(&b, at, strings.ReplaceAll(action, "N", fmt.Sprint(r.IntN(2))))
	}
	fmt.Fprintln(&b, at+2*time.Minute, "later")
	return b.String()
}

// TestRandomCalls checks that each publish is for a stanza, that a publish for
// a single message or call does not end a call, and that a publish that fails
// is not repeated without a pause.
func TestRandomCalls(t *testing.T) {
	testenv.Slow(t)
	seeds := uint64(2000)
	switch {
	case testing.Short():
		seeds = 100
	case testenv.Full:
		seeds = 20_000
	}
	for seed := range seeds {
		text := randomCalls(rand.New(rand.NewPCG(seed, 0)))
		play(t, text, nil, func(s *story) {
			publishes := map[time.Time]int{}
			s.sim.sent = func(f *flight) {
				require.NotZero(t, f.n.Count, "a publish is empty in\n%s", text)
				require.False(t, f.n.CallEnd && f.n.Count == 1 && f.n.Class != ClassPlain,
					"a publish ends a call without a stanza for that in\n%s", text)
				publishes[s.sim.now]++
				require.Less(t, publishes[s.sim.now], 30, "publishes do not pause in\n%s", text)
			}
		})
	}
}
