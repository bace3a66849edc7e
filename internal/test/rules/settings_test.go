package rules

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// settingsOfEngine contains the settings that no scenario can show, because an
// Account does not act on them, and the tests that do.
var settingsOfEngine = map[string]string{
	"ReplyTimeout": "TestSetReplyTimeout",
	"Contact":      "TestSetContact, and TestPolicyContact of package webpush",
}

// TestEachSettingActs checks that each setting, set by its name, has a scenario
// that shows what it does: without the setting, the scenario has other results.
func TestEachSettingActs(t *testing.T) {
	testenv.Slow(t)
	texts := scenarios(t)
	names := slices.Sorted(maps.Keys(texts))
	for setting := range (Policy{}).Settings() {
		if settingsOfEngine[setting] != "" {
			continue
		}
		found := slices.IndexFunc(names, func(name string) bool {
			return dependsOn(t, texts[name], setting)
		})
		if found < 0 {
			t.Errorf("no scenario depends on %[1]s; add one with a line \"policy %[1]s=…\" that "+
				"changes its results to internal/test/rules/testdata/rules", setting)
			continue
		}
		t.Logf("%s: %s.txt", setting, names[found])
	}
}

// dependsOn reports whether a scenario has other results if a setting has its
// default.
func dependsOn(t *testing.T, text, setting string) bool {
	word := regexp.MustCompile(`(?m)^(policy.*) ` + setting + `=\S*`)
	if !word.MatchString(text) || answersByHand.MatchString(text) {
		return false
	}
	changed := word.ReplaceAllString(text, "$1")
	var p Policy
	for _, line := range policyLine.FindAllString(changed, -1) {
		for _, other := range strings.Fields(line)[1:] {
			require.NoError(t, p.Set(other))
		}
	}
	if p.Validate() != nil { // another setting needs this one
		return false
	}
	want := word.ReplaceAllString(play(t, text, nil), "$1")
	return play(t, changed, nil) != want
}

var (
	policyLine = regexp.MustCompile(`(?m)^policy.*`)
	// answersByHand matches an action that fails if no publish is in flight.
	answersByHand = regexp.MustCompile(`(?m)^\d\S* +answer `)
)
