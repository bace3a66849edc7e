package testenv

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Samples runs check in a subtest for each folder testdata/KIND-*. These
// folders contain data that earlier commits have stored.
//
// To make such a folder, .ci/stored copies the test into an earlier commit, and
// sets PUSH_WRITE_STORED. Samples then only calls write. So the file of the
// test must also compile in the commit of .ci/promised.
func Samples(t *testing.T, kind string, write, check func(t *testing.T, dir string)) {
	t.Helper()
	if dir := os.Getenv("PUSH_WRITE_STORED"); dir != "" {
		write(t, dir)
		return
	}
	dirs, err := filepath.Glob(filepath.Join("testdata", kind+"-*"))
	require.NoError(t, err)
	if len(dirs) == 0 {
		t.Fatalf("there is no folder testdata/%s-*", kind)
	}
	for _, dir := range dirs {
		t.Run(filepath.Base(dir), func(t *testing.T) { check(t, dir) })
	}
}
