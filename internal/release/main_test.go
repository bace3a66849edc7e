package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const version = "v0.99.0"

// long skips a test if -short is set, and removes the test's files from the
// module cache.
func long(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes half a minute")
	}
	t.Cleanup(func() {
		assert.NoError(t, removeCached(version))
	})
}

// TestUseReleasedModules builds programs outside of the repository with the
// modules as they would be released, without a workspace and replace lines.
func TestUseReleasedModules(t *testing.T) {
	long(t)
	proxy := t.TempDir()
	here, err := os.Getwd()
	require.NoError(t, err)
	require.NoError(t, run(proxy, false, version))
	require.NoError(t, os.Chdir(here)) // run changes to the root folder
	dir := t.TempDir()
	do := func(args ...string) string {
		t.Helper()
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Dir = dir
		cmd.Env = append(Env(proxy), "GOBIN="+filepath.Join(dir, "bin"))
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s:\n%s", strings.Join(args, " "), out)
		return string(out)
	}
	program, err := os.ReadFile("testdata/outsider.go.txt")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), program, 0o644))
	do("go", "mod", "init", "example.com/outsider")
	do("go", "get", "github.com/xmpp-push/push@"+version, "github.com/xmpp-push/push/store/sql@"+
		version, "github.com/xmpp-push/push/metrics/prometheus@"+version)
	do("go", "mod", "tidy")
	if out := do("go", "run", "."); !strings.Contains(out, "notified: true") {
		t.Errorf("the program printed %s, want \"notified: true\"", out)
	}
	gomod, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	require.NoError(t, err)
	if bytes.Contains(gomod, []byte("replace")) || strings.Count(string(gomod), version) != 3 {
		t.Errorf("go.mod must require three modules at the new version, without a replace line:\n%s", gomod)
	}
	// Install a command by its version, which is impossible if its module has a
	// replace line.
	do("go", "install", "github.com/xmpp-push/push/store/sql/cmd/pushstore@"+version)
}

// TestTag creates the commit and the tags of a release in a copy of the
// repository.
func TestTag(t *testing.T) {
	long(t)
	top, err := git("rev-parse", "--show-toplevel")
	require.NoError(t, err)
	copied := t.TempDir()
	for _, args := range [][]string{
		{"clone", "-q", "--shared", top, copied},
		{"-C", copied, "config", "user.name", "release test"},
		{"-C", copied, "config", "user.email", "release@test.invalid"},
	} {
		_, err := git(args...)
		require.NoError(t, err)
	}
	t.Chdir(copied)
	require.ErrorContains(t, run("", true, version), "CHANGELOG.md has no section")
	changes, err := os.ReadFile("docs/CHANGELOG.md")
	require.NoError(t, err)
	err = os.WriteFile("docs/CHANGELOG.md", append(changes, "\n## "+version+"\n"...),
		0o644)
	require.NoError(t, err)
	_, err = git("commit", "-qam", "changelog")
	require.NoError(t, err)
	require.NoError(t, run("", true, version))
	for _, tag := range []string{version, "store/sql/" + version, "metrics/otel/" + version} {
		gomod, err := git("show", tag+":store/sql/go.mod")
		require.NoError(t, err)
		if strings.Contains(gomod, "replace") ||
			!strings.Contains(gomod, "github.com/xmpp-push/push "+version) {
			t.Errorf("store/sql/go.mod at tag %s must require the new version, without a replace line:\n%s",
				tag, gomod)
		}
	}
	branch, err := git("show", "HEAD:store/sql/go.mod")
	assert.NoError(t, err)
	assert.NotContains(t, branch, version, "run changed store/sql/go.mod on the branch")
	assert.ErrorContains(t, run("", true, version), "is not newer")
}
