// Package rules tests the business rules with scenarios and random stories. It
// is a small package of its own, so that it builds quickly after a rule has
// changed. The comment of TestRules describes the syntax of a scenario.
//
// Each scenario is played twice: on an Engine, as a single server runs the
// rules, and on Accounts, as a cluster does.
package rules

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Check plays each scenario of the folder dir as a subtest.
func Check(t *testing.T, dir string) {
	texts := scenariosIn(t, dir)
	for _, name := range slices.Sorted(maps.Keys(texts)) {
		t.Run(name, func(t *testing.T) { check(t, texts[name]) })
	}
}

// scenariosIn returns the text of each scenario by its name.
func scenariosIn(t *testing.T, dir string) map[string]string {
	files, err := filepath.Glob(dir + "/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	all := map[string]string{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		all[strings.TrimSuffix(filepath.Base(file), ".txt")] = string(text)
	}
	return all
}

var (
	// alone matches the line of a scenario that no Engine can play.
	alone = regexp.MustCompile(`(?m)^alone `)
	// restarts matches a restart with a Keeper.
	restarts = regexp.MustCompile(`(?m)^\d\S* +restart$`)
)

// check fails unless a scenario has the results that its text contains. The
// hooks are for play.
func check(t *testing.T, text string, hooks ...func(*story)) {
	got := play(t, text, nil, hooks...)
	if !alone.MatchString(text) {
		if diff := playOnEngine(t, text).difference(text); diff != "" {
			t.Fatal("on an Engine, " + diff)
		}
		// Only an Engine sends what is pending before a restart.
		text = restarts.Split(text, 2)[0]
		got = restarts.Split(got, 2)[0]
	}
	if diff := firstDifference(strings.Split(text, "\n"), strings.Split(got, "\n")); diff != "" {
		t.Fatal("on Accounts without an Engine, " + diff)
	}
}

// firstDifference describes the first different line, or returns "".
func firstDifference(want, got []string) string {
	for i := range max(len(want), len(got)) {
		line := func(lines []string) string {
			if i < len(lines) {
				return lines[i]
			}
			return "(the end)"
		}
		if line(want) != line(got) {
			before := strings.Join(want[max(i-4, 0):min(i, len(want))], "\n")
			return fmt.Sprintf("near line %d, after\n%s\nwant\n%s\ngot\n%s",
				i+1, before, line(want), line(got))
		}
	}
	return ""
}
