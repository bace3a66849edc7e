package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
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
	if err != nil {
		t.Fatal(err)
	}
	defer os.Chdir(here)
	if err := changeToTop(); err != nil {
		t.Fatal(err)
	}
	env, err := cloneAsRemote(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	// Use the existing caches, to save time.
	for _, cache := range []string{"GOMODCACHE", "GOCACHE"} {
		dir, err := exec.Command("go", "env", cache).Output()
		if err != nil {
			t.Fatal(err)
		}
		env = append(env, cache+"="+strings.TrimSpace(string(dir)))
	}
	env = append(env, "HOME="+home, "GOPATH="+filepath.Join(home, "go"), "GOBIN=")
	ms, err := modules(".")
	if err != nil {
		t.Fatal(err)
	}
	do := func(dir string, args ...string) {
		t.Helper()
		cmd := exec.Command("go", args...)
		cmd.Dir, cmd.Env = dir, env
		began := time.Now()
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("go %s: %v\n%s", strings.Join(args, " "), err, out)
		}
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
		if err != nil {
			t.Fatal(err)
		}
		if len(strings.Fields(string(out))) == 0 { // there are no commands; those are built below
			do(dir, "build", m.path+"/...")
		}
		for _, c := range strings.Fields(string(out)) {
			if !strings.Contains(c, "/internal/") {
				commands = append(commands, c)
			}
		}
	}
	for _, c := range commands {
		do(home, "install", c+"@main")
		if _, err := os.Stat(filepath.Join(home, "go", "bin", filepath.Base(c))); err != nil {
			t.Error(err)
		}
	}
	if len(commands) < 5 {
		t.Errorf("found only the commands %q, want at least 5", commands)
	}
}
