package push_test

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestScenarios plays the scenario files, so that a wrong rule fails in this
// package too. They cover far more cases than TestBusinessRules. Their runner
// is a test of another package and cannot be imported, so go test starts it.
func TestScenarios(t *testing.T) {
	const dir = "./internal/test/rules"
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("go test -short " + dir + " plays the scenarios")
	}
	// go test reuses a result until something changes that the test has read.
	for _, name := range []string{dir, dir + "/testdata/rules"} {
		_, err := os.ReadDir(name)
		require.NoError(t, err)
	}
	args := []string{"test", "-vet=off", "-run=^TestRules$", dir}
	if mode := testing.CoverMode(); mode != "" {
		// Counters in this folder are added to the coverage of this run.
		counters := flag.Lookup("test.gocoverdir").Value.String()
		args = append(args, "-covermode="+mode, "-coverpkg=.", "-test.gocoverdir="+counters)
	}
	out, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()
	if err != nil {
		t.Errorf("go test %s: %v\n%s", dir, err, out)
	}
}
