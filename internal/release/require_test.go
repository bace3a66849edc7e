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
		"go.work": "go 1.27.0\nuse .\nreplace example.com/m v0.1.0 => ./\n",
		"go.mod":  "module example.com/m\ngo 1.27.0\nrequire " + unused + " v1.0.0\n",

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

// TestUnchanged checks which new lines in a module make the modules that
// require it out of date.
func TestUnchanged(t *testing.T) {
	if testing.Short() {
		t.Skip("starts git many times")
	}
	t.Chdir(t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	do := func(args ...string) {
		_, err := git(args...)
		require.NoError(t, err)
	}
	files := map[string]string{"go.mod": "\n", "go.sum": "\n", "a.go": "\n", "a_test.go": "\n"}
	commit := func() {
		for name, text := range files {
			require.NoError(t, os.WriteFile(name, []byte(text), 0o644))
		}
		do("add", ".")
		do("-c", "user.name=A", "-c", "user.email=a@example.com", "commit", "-m", "change")
	}
	do("init")
	commit()
	m := &mod{folder: "."}
	for _, c := range []struct {
		file, line string
		want       bool
	}{
		{"go.mod", "require " + address + " v0.1.0", true},
		{"go.mod", "\t" + address + "/store/sql v0.1.0", true},
		{"go.sum", address + " v0.1.0/go.mod h1:x", true},
		{"a_test.go", "package a", true},
		{"go.mod", "require example.com/other v0.1.0", false},
		{"a.go", "package a", false},
	} {
		files[c.file] += c.line + "\n"
		commit()
		assert.Equal(t, c.want, m.unchanged("HEAD~", nil), "%s: %s", c.file, c.line)
	}
}
