//go:build unix

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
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

func TestGood(t *testing.T)   {}
func TestPartly(t *testing.T) { t.Run("part", func(t *testing.T) { t.Skip() }) }
func TestBroken(t *testing.T) { t.Fail() }

func TestListed(t *testing.T) {
	if first(t) {
		t.Fail()
	}
}

func TestUnlisted(t *testing.T) { TestListed(t) }

func TestRace(t *testing.T) {
	if first(t) {
		fmt.Println("WARNING: DATA RACE")
		t.Fail()
	}
}

func TestPanic(t *testing.T) {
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
	script, err := filepath.Abs("../../.ci/tests")
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	t.Setenv("GOWORK", "off")
	t.Setenv("PUSH_SECOND_TRY", "list")
	for name, text := range map[string]string{
		"go.mod":        "module flaky\n",
		"flaky_test.go": flakyTests,
		"list":          "flaky TestListed\nflaky TestBroken\nflaky TestRace\nflaky TestPanic\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		test, result string
		green        bool
	}{
		{"TestGood", "pass", true},
		{"TestPartly", "skip", true},
		{"TestListed", "again", true},
		{"TestUnlisted", "fail", false},
		{"TestBroken", "fail", false},
		{"TestRace", "fail", false},
		{"TestPanic", "fail", false},
	} {
		out, err := exec.Command(script, "results", "-count=1", "-run="+c.test,
			".").CombinedOutput()
		if green := err == nil; green != c.green {
			t.Errorf("%s: the gate is green: %v, want %v\n%s", c.test, green, c.green, out)
		}
		results, err := os.ReadFile("results")
		if want := fmt.Sprintln(c.result, "flaky",
			c.test); !strings.HasSuffix(string(results), want) &&
			!strings.HasSuffix(string(results), want+"fail flaky -\n") {
			t.Errorf("%s: the results do not end with %q: %v\n%s", c.test, want, err, results)
		}
	}
}
