package vectors

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestPython runs the vectors as described in README.md, with the basic
// rules in Python.
func TestPython(t *testing.T) {
	if testing.Short() {
		t.Skip("starts Python")
	}
	if _, err := exec.LookPath("python3"); err != nil {
		testenv.Missing(t, "%v", err)
	}
	out, err := exec.Command("python3", "run.py", "vectors.jsonl").CombinedOutput()
	var failed *exec.ExitError // the program does not implement all rules
	if err != nil {
		require.ErrorAs(t, err, &failed, "%s", out)
		require.Equal(t, 1, failed.ExitCode(), "%s", out)
	}
	require.Regexp(t, `\n\d+ of \d+ scenarios pass\n$`, string(out))
	for basic := range strings.FieldsSeq("r01-bind r02-ack-delayed r03-hibernation r04-queued r06-archived r07-offline r08-groupchat r09-call r10-ping r12-unbinds") {
		if !strings.Contains(string(out), "ok   "+basic+"\n") {
			t.Errorf("%s: %s", basic, regexp.MustCompile("FAIL "+basic+".*").Find(out))
		}
	}
	if !strings.Contains(string(out), "FAIL mention: event 1, room-message: too much {('push.example.net', 'n1', 'none1')}, too little {}\n") {
		t.Error("the program does not report the difference")
	}
	for args, want := range map[string]string{
		"run.py":                             "usage",
		"run.py -v vectors.jsonl":            "usage",
		"run.py vectors.jsonl r01-bind typo": "no such scenario: typo",
	} {
		out, err := exec.Command("python3", strings.Fields(args)...).CombinedOutput()
		assert.Error(t, err, args)
		assert.Contains(t, string(out), want, args)
	}
}
