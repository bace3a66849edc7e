package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file checks the reference, and its links.

// parseFiles parses the Go files in dir except tests, and returns them by name.
func parseFiles(t *testing.T, set *token.FileSet, dir string) map[string]*ast.File {
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	files := map[string]*ast.File{}
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			files[filepath.Base(name)], err = parser.ParseFile(set, name, nil, parser.ParseComments)
			require.NoError(t, err)
		}
	}
	return files
}

// pageInComment matches the name of a page, with its URL and anchor if any.
var pageInComment = regexp.MustCompile(
	`(https://github\.com/xmpp-push/push/blob/main/)?([\w/-]+\.md)(?:#([\w-]+))?`)

// TestPagesInReference checks that the reference of each public package names
// pages by their URLs, which pkg.go.dev shows as links, and that they exist.
func TestPagesInReference(t *testing.T) {
	out, err := exec.Command("go", "list", "-f", "{{.Dir}}", "work").Output()
	require.NoError(t, err)
	root, err := filepath.Abs("..")
	require.NoError(t, err)
	links := 0
	for line := range strings.Lines(string(out)) {
		dir := strings.TrimSpace(line)
		if strings.Contains(strings.TrimPrefix(dir, root), "internal") {
			continue
		}
		for _, m := range pageInComment.FindAllStringSubmatch(reference(t, dir), -1) {
			links++
			page := filepath.Join(root, m[2])
			assert.NotEmpty(t, m[1], "%s: write %s as a URL", dir, m[0])
			if m[1] != "" && assert.FileExists(t, page, dir) && m[3] != "" {
				assert.True(t, anchors(page)[m[3]], "%s: %s has no section %s", dir, m[2], m[3])
			}
		}
	}
	assert.NotZero(t, links)
}

// reference returns the comments of the package in dir and of its exported
// names.
func reference(t *testing.T, dir string) string {
	var text strings.Builder
	for _, file := range parseFiles(t, token.NewFileSet(), dir) {
		ast.FileExports(file)
		for n := range ast.Preorder(file) {
			if comment, ok := n.(*ast.CommentGroup); ok {
				text.WriteString(comment.Text())
			}
		}
	}
	return text.String()
}

// TestNoFunctionVariables checks that no package offers a function that another
// package must set. The typed methods in engine_door.go serve that purpose.
func TestNoFunctionVariables(t *testing.T) {
	out, err := exec.Command("go", "list", "-f", "{{.Dir}}", "work").Output()
	require.NoError(t, err)
	for dir := range strings.Lines(string(out)) {
		for name, file := range parseFiles(t, token.NewFileSet(), strings.TrimSpace(dir)) {
			ast.FileExports(file)
			for n := range ast.Preorder(file) {
				if spec, ok := n.(*ast.ValueSpec); ok && spec.Names[0].IsExported() {
					_, isFunc := spec.Type.(*ast.FuncType)
					assert.False(t, isFunc, "%s declares %s", name, spec.Names[0])
				}
			}
		}
	}
}
