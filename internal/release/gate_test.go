//go:build unix

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// flakyTests has tests that fail only the first time they run.
const flakyTests = `package flaky

import (
	"fmt"
	"os"
	"testing"
)

func first(t *testing.T) bool { return os.Mkdir(t.Name(), 0o700) == nil }

func TestGood(t *testing.T) {}

func TestByChance(t *testing.T) {
	if first(t) {
		t.Run("part", func(t *testing.T) { t.Fail() })
	}
}

func TestExcused(t *testing.T) {
	t.Attr("second-try", "a reason")
	TestByChance(t)
}

func TestBroken(t *testing.T) {
	t.Attr("second-try", "a reason")
	t.Fail()
}

func TestRace(t *testing.T) {
	t.Attr("second-try", "a reason")
	if first(t) {
		fmt.Println("WARNING: DATA RACE")
		t.Fail()
	}
}

func TestPanic(t *testing.T) {
	t.Attr("second-try", "a reason")
	if first(t) {
		panic("once")
	}
}
`

// TestSecondTry checks which failures the gate forgives.
func TestSecondTry(t *testing.T) {
	if testing.Short() {
		t.Skip("runs the go command many times")
	}
	if _, err := exec.LookPath("jq"); err != nil {
		t.Skip("needs jq, which the gate installs")
	}
	script, err := filepath.Abs("../../.ci/tests")
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	t.Setenv("GOWORK", "off")
	files := map[string]string{"go.mod": "module flaky\n", "flaky_test.go": flakyTests}
	for name, text := range files {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for test, want := range map[string]bool{
		"TestGood":     true,
		"TestExcused":  true,
		"TestByChance": false,
		"TestBroken":   false,
		"TestRace":     false,
		"TestPanic":    false,
	} {
		out, err := exec.Command(script, "results.json", ".", "-run="+test).CombinedOutput()
		if green := err == nil; green != want {
			t.Errorf("%s: the gate is green: %v, want %v\n%s", test, green, want, out)
		}
	}
}
