package main

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const source = `package a
	func TestMain(*testing.M) {}
	func TestFirst(*testing.T) {}
	func TestSecond(*testing.T) {}
	func TestSkips(*testing.T) {}
	func Testimony() {}
	func (x) TestMethod() {}
	func FuzzRead(*testing.F) {}
	func BenchmarkRead(*testing.B) {}
	func Example_compiled() {}
	func Example() {
		// Output: 1
	}`

func event(action, test string) string {
	return fmt.Sprintf(`{"Action":%q,"Package":%q,"Test":%q}`, action, rootModule, test)
}

func TestRun(t *testing.T) {
	files := make(fstest.MapFS)
	for name, text := range map[string]string{
		"a_test.go":          source,
		"testdata/a_test.go": source,
		"b/b_test.go":        "//go:build never\n\npackage b; func TestFirst(*testing.T) {}",

		"first":  event("pass", "TestFirst") + event("skip", "TestSecond") + event("skip", ""),
		"second": event("skip", "TestFirst") + event("pass", "TestSecond"),
		"third":  event("skip", "TestFirst/part") + event("skip", "TestSkips"),
		"cut":    `{"Action":`,
		"list":   "# A reason.\n. TestSkips\n",
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	t.Chdir(t.TempDir())
	require.NoError(t, os.CopyFS(".", files))
	results := []string{"first", "second", "third"}

	var out strings.Builder
	err := run(&out, "list", results)
	assert.Equal(t, `never started: . Example
never started: . FuzzRead
skipped: . TestFirst/part
skipped: . TestSkips
never started: ./b TestFirst
`, out.String())
	require.ErrorContains(t, err, "add these lines to list")
	_, lines, _ := strings.Cut(err.Error(), "\n")
	assert.Equal(t, ". Example\n. FuzzRead\n. TestFirst/part\n./b TestFirst", lines)

	require.NoError(t, os.WriteFile("list", []byte(". TestSkips\n"+lines), 0o644))
	assert.NoError(t, run(&out, "list", results))
	assert.ErrorContains(t, run(&out, "list", []string{"cut"}), "cut: unexpected EOF")
}
