package main

import (
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestKeep runs the function keep of .ci/stored in a repository with one
// sample, after various changes.
func TestKeep(t *testing.T) {
	if testing.Short() {
		t.Skip("starts git many times")
	}
	script, err := os.ReadFile("../../.ci/stored")
	require.NoError(t, err)
	keep := regexp.MustCompile(`(?ms)^keep\(\) \{$.*?^\}\n`).Find(script)
	const setUp = `
		commit() { git add -A; git -c user.name=A -c user.email=a@example.com commit -qm m; }
		git init -q; mkdir sample; echo old >sample/a; commit
		`
	for _, c := range []struct {
		changes string
		isKept  bool
	}{
		{"echo more >sample/b; commit", true},
		{"echo new >sample/a; commit; echo old >sample/a; commit", true},
		{"echo new >sample/a", false},
		{"echo new >sample/a; commit; echo more >sample/b; commit", false},
		{"rm sample/a; commit; echo new >sample/a; commit", false},
		{"mv sample/a sample/b; commit", false},
		{"echo more >sample/b; commit; echo new >sample/b; commit", false},
	} {
		dir := t.TempDir()
		bash := func(script string) ([]byte, error) {
			cmd := exec.Command("bash", "-euo", "pipefail", "-c", script)
			cmd.Dir = dir
			cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // without the user's settings of git
			return cmd.CombinedOutput()
		}
		out, err := bash(setUp + c.changes)
		require.NoError(t, err, "%s:\n%s", c.changes, out)
		out, err = bash(string(keep) + "keep sample")
		if c.isKept {
			assert.NoError(t, err, "%s:\n%s", c.changes, out)
		} else {
			assert.Error(t, err, "%s:\n%s", c.changes, out)
		}
	}
}
