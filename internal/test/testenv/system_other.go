//go:build !unix

package testenv

import (
	"testing"
	"time"
)

// ProcessorTime skips the test.
func ProcessorTime(tb testing.TB) time.Duration {
	tb.Helper()
	tb.Skip("measures with getrusage, which only Unix has")
	return 0
}

// CheckPrivate only logs that it cannot check the file, so that the rest of the
// test still runs.
func CheckPrivate(tb testing.TB, file string) {
	tb.Helper()
	tb.Logf("not checking who can read %s, because only Unix has permission bits", file)
}
