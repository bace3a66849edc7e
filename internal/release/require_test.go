package main

import (
	"os"
	"path"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestWorkspaceSums checks that go.work.sum gets the checksum of a module that
// no build needs.
func TestWorkspaceSums(t *testing.T) {
	const unused = "example.com/unused"
	files := make(fstest.MapFS)
	for name, text := range map[string]string{
		"go.work": "go 1.26.0\nuse .\nreplace example.com/m v0.1.0 => ./\n",
		"go.mod":  "module example.com/m\ngo 1.26.0\nrequire " + unused + " v1.0.0\n",

		"proxy/" + unused + "/@v/v1.0.0.mod":  "module " + unused + "\n",
		"proxy/" + unused + "/@v/v1.0.0.info": `{"Version": "v1.0.0"}`,
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, files))
	t.Chdir(dir)
	t.Setenv("GOWORK", filepath.Join(dir, "go.work"))
	t.Setenv("GOPROXY", "file://"+path.Join("/", filepath.ToSlash(dir), "proxy"))
	t.Setenv("GOSUMDB", "off")
	t.Setenv("GOMODCACHE", t.TempDir())

	require.NoError(t, updateWorkspace(nil))
	sums, err := os.ReadFile("go.work.sum")
	assert.NoError(t, err)
	assert.Contains(t, string(sums), unused, "go.work.sum")
}
