package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestGet gets every module and installs every command at HEAD, as if HEAD were
// the main branch of the public repository. It uses an empty home folder, and
// no tag, checkout or replace line. If it fails because a module needs newer
// code than the version that it requires, run .ci/versions.
func TestGet(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a minute")
	}
	here, err := os.Getwd()
	require.NoError(t, err)
	defer os.Chdir(here)
	require.NoError(t, changeToTop())
	env, err := cloneAsRemote(t.TempDir())
	require.NoError(t, err)
	home := t.TempDir()
	// Use the existing caches, to save time.
	for _, cache := range []string{"GOMODCACHE", "GOCACHE"} {
		dir, err := exec.Command("go", "env", cache).Output()
		require.NoError(t, err)
		env = append(env, cache+"="+strings.TrimSpace(string(dir)))
	}
	env = append(env, "HOME="+home, "GOPATH="+filepath.Join(home, "go"), "GOBIN=")
	ms, err := modules(".")
	require.NoError(t, err)
	do := func(dir string, args ...string) {
		t.Helper()
		cmd := exec.Command("go", args...)
		cmd.Dir, cmd.Env = dir, env
		began := time.Now()
		out, err := cmd.CombinedOutput()
		assert.NoError(t, err, "go %s:\n%s", strings.Join(args, " "), out)
		t.Logf("%6.1f s  go %s", time.Since(began).Seconds(), strings.Join(args, " "))
	}
	var commands []string
	for _, m := range ms {
		if strings.Contains(m.path, "/internal/") || strings.HasSuffix(m.path, "/browsertest") {
			continue
		}
		dir := t.TempDir()
		do(dir, "mod", "init", "example.com/outsider")
		do(dir, "get", m.path+"@main")
		list := exec.Command("go", "list", "-f",
			`{{if eq .Name "main"}}{{.ImportPath}}{{end}}`, "./...")
		list.Dir = m.dir
		out, err := list.Output()
		require.NoError(t, err)
		if len(strings.Fields(string(out))) == 0 { // there are no commands; those are built below
			do(dir, "build", m.path+"/...")
		}
		for c := range strings.FieldsSeq(string(out)) {
			if !strings.Contains(c, "/internal/") {
				commands = append(commands, c)
			}
		}
	}
	for _, c := range commands {
		do(home, "install", c+"@main")
		_, err := os.Stat(filepath.Join(home, "go", "bin", filepath.Base(c)))
		assert.NoError(t, err)
	}
	if len(commands) < 5 {
		t.Errorf("found only the commands %q, want at least 5", commands)
	}
}
