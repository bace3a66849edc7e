//go:build unix

package testenv

import (
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// ProcessorTime returns the processor time that the process has used. On a busy
// machine, it is more accurate than the elapsed time.
func ProcessorTime(tb testing.TB) time.Duration {
	tb.Helper()
	var usage syscall.Rusage
	require.NoError(tb, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// CheckPrivate checks that only its owner can read and write a file.
func CheckPrivate(tb testing.TB, file string) {
	tb.Helper()
	info, err := os.Stat(file)
	require.NoError(tb, err)
	if mode := info.Mode().Perm(); mode != 0o600 {
		tb.Errorf("%s has the mode %#o, want 0600", file, mode)
	}
}
