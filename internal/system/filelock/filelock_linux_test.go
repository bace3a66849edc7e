package filelock

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// A second descriptor stands for that of a child process before its exec.
func TestCloseEndsASharedLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	for range 2 {
		f, err := os.Create(path)
		require.NoError(t, err)
		ok, err := Try(f)
		require.NoError(t, err)
		require.True(t, ok)
		shared, err := syscall.Dup(int(f.Fd()))
		require.NoError(t, err)
		t.Cleanup(func() { syscall.Close(shared) })
		require.NoError(t, Close(f))
	}
}
