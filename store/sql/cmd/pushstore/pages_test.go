package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push"
)

// TestPages runs the pushstore commands of each page in order, without changes,
// with a database like that in the pages.
func TestPages(t *testing.T) {
	for page, least := range map[string]int{
		"../../README.md": 4, "../../../../docs/operators.md": 5, "../../../../docs/runbook.md": 1,
	} {
		t.Run(filepath.Base(page), func(t *testing.T) {
			text, err := os.ReadFile(page)
			if err != nil {
				t.Fatal(err)
			}
			t.Chdir(t.TempDir())
			s := store(t, "push.db")
			for account, r := range map[string]push.Registration{
				"juliet@example.com": {Key: push.Key{Service: "push.example.net", Node: "token"}},
				"romeo@example.com":  {Key: push.Key{Service: "push.example.net", Node: "other"}, Health: push.Health{Disabled: time.Now(), Cause: "forbidden"}},
			} {
				r.Account, r.Enabled = account, time.Now()
				if _, err := s.Enable(t.Context(), r, 0); err != nil {
					t.Fatal(err)
				}
			}
			must(t, "-database", "push.db", "backup", "saved.db") // the backup of the operator
			write(t, "push.csv", sample)
			n := 0
			for _, m := range regexp.MustCompile(
				"(?m)^ *(?:export (PUSH_DATABASE)=(\\S+)|(pushstore [^#>\n]*))").FindAllStringSubmatch(
				string(text), -1) {
				if m[1] != "" {
					t.Setenv(m[1], m[2])
					continue
				}
				n++
				out := must(t, strings.Fields(m[3])[1:]...)
				t.Logf("%s\n%.500s", m[3], out)
			}
			if n < least {
				t.Errorf("the page has %d commands, want at least %d", n, least)
			}
		})
	}
}
