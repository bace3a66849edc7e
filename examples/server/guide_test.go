package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestGuide runs the program of docs/hosts.md. It then adds the Store, and
// checks that the phone rings after a restart without enabling push again.
func TestGuide(t *testing.T) {
	if testing.Short() {
		t.Skip("builds three programs")
	}
	t.Parallel()
	page, err := os.ReadFile("../../docs/hosts.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(blocks) != 2 {
		t.Fatalf("the page has %d blocks of Go, want 2", len(blocks))
	}
	dir, program := t.TempDir(), blocks[0][1]
	change := func(old, new string) {
		if !strings.Contains(program, old) {
			t.Fatalf("the program lacks %q", old)
		}
		program = strings.Replace(program, old, new, 1)
	}
	rings := func() {
		t.Helper()
		source, binary := filepath.Join(dir, "main.go"), filepath.Join(dir, "guide")
		if err := os.WriteFile(source, []byte(program), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command("go", "build", "-o", binary,
			source).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s\n%s", err, out, program)
		}
		cmd := exec.Command(binary)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil ||
			strings.Count(string(out), "ring: <iq") != 1 {
			t.Fatalf("the phone did not ring once: %v\n%s", err, out)
		}
	}
	rings()

	change("import (\n", `import (
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/sqlite"
`)
	change("\thost, _, err := pushhost.New(", blocks[1][1]+"\thost, _, err := pushhost.New(")
	rings()

	change("<enable ", "<other ")
	program = strings.ReplaceAll(program, "archive-1", "archive-2")
	rings()
}
