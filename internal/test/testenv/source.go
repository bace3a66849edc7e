package testenv

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Root returns the top folder of the repository.
func Root(tb testing.TB) string {
	tb.Helper()
	out, err := exec.Command("git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		Missing(tb, "needs git, and a clone of the repository")
	}
	return strings.TrimSpace(string(out))
}

// Promised returns the commit that the file .ci/promised names.
func Promised(tb testing.TB) string {
	tb.Helper()
	data, err := os.ReadFile(filepath.Join(Root(tb), ".ci", "promised"))
	require.NoError(tb, err)
	_, commit, found := strings.Cut(string(data), "\npromised=")
	require.True(tb, found, ".ci/promised names no commit")
	return strings.TrimSpace(commit)
}

// Source returns a folder with the files of a commit. The folder stays in the
// user's cache, because without -trimpath the go command reuses a build only
// for the same path.
func Source(tb testing.TB, commit string) string {
	tb.Helper()
	hash, err := exec.Command("git", "rev-parse", "--verify", commit+"^{commit}").Output()
	if err != nil {
		Missing(tb, "needs the commit %s; in a shallow clone, run git fetch --unshallow", commit)
	}
	cache, err := os.UserCacheDir()
	require.NoError(tb, err)
	dir := filepath.Join(cache, "push-source-"+strings.TrimSpace(string(hash)))
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	require.NoError(tb, os.MkdirAll(cache, 0o700))
	partial, err := os.MkdirTemp(cache, "push-source-")
	require.NoError(tb, err)
	defer os.RemoveAll(partial)
	const extract = `git -C "$3" archive -o "$1" "$0" && tar -x -f "$1" -C "$2"`
	archive := filepath.Join(tb.TempDir(), "source.tar")
	cmd := exec.Command("sh", "-c", extract, commit, archive, partial, Root(tb))
	out, err := cmd.CombinedOutput()
	require.NoError(tb, err, "%s", out)
	if err := os.Rename(partial, dir); !errors.Is(err, fs.ErrExist) { // another run can be quicker
		require.NoError(tb, err)
	}
	return dir
}
