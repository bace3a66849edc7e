package docs

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file checks what CONTRIBUTING.md says about the layout of the code, and
// the links in the reference.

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

// shell matches the files of package push that are not part of the core.
var shell = regexp.MustCompile(`^(engine.*|dispatcher|hooks|push|request|router|store.*)\.go$`)

// impure matches the names of other packages that the core must not use.
var impure = regexp.MustCompile(
	`^(context|log|log/slog|os|net|runtime|sync|sync/atomic|.*/internal/hostcall)\.|` +
		`^time\.(Now|Since|Until|Sleep|After|AfterFunc|NewTimer|NewTicker|Tick)$`)

// allowedInCore contains the exceptions, with their reasons.
var allowedInCore = map[string]string{
	"extensions.go uses time.Now": "a token of Push 2.0 expires some time after a Publisher has written it",
	"account.go uses sync.Pool":   "it saves an allocation for each message, and changes no result",
}

// TestCoreIsPure checks that the core has no clock, lock, goroutine or I/O, and
// uses nothing but constants from the other files of its package.
func TestCoreIsPure(t *testing.T) {
	out, err := exec.Command("go", "list", "-export", "-deps", "-f", "{{.ImportPath}}={{.Export}}",
		"..").Output()
	require.NoError(t, err)
	exports := map[string]string{}
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), "=")
		exports[path] = file
	}
	set := token.NewFileSet()
	files := parseFiles(t, set, "..")
	require.NotEmpty(t, files)
	config := types.Config{Importer: importer.ForCompiler(set, "gc",
		func(path string) (io.ReadCloser, error) {
			return os.Open(exports[path])
		})}
	info := types.Info{Uses: map[*ast.Ident]types.Object{}}
	pkg, err := config.Check("push", set, slices.Collect(maps.Values(files)), &info)
	require.NoError(t, err)

	found := map[string]bool{}
	for name, file := range files {
		if shell.MatchString(name) {
			continue
		}
		for n := range ast.Preorder(file) {
			what := ""
			switch n := n.(type) {
			case *ast.GoStmt:
				what = "a goroutine"
			case *ast.ChanType:
				what = "a channel"
			case *ast.Ident:
				o := info.Uses[n]
				if _, constant := o.(*types.Const); o == nil || o.Pkg() == nil || constant {
					continue
				}
				from, full := filepath.Base(set.Position(o.Pos()).Filename),
					o.Pkg().Path()+"."+o.Name()
				if o.Pkg() == pkg && shell.MatchString(from) {
					what = o.Name() + " of " + from
				} else if o.Parent() == o.Pkg().Scope() && impure.MatchString(full) {
					what = full
				}
			}
			if what != "" {
				use := name + " uses " + what
				found[use] = true
				if allowedInCore[use] == "" {
					t.Errorf("%v: the core uses %s", set.Position(n.Pos()), what)
				}
			}
		}
	}
	for use := range allowedInCore {
		assert.True(t, found[use], "remove the exception: %s", use)
	}
}

// codePath matches a name in backquotes that can be a file or a folder.
var codePath = regexp.MustCompile("`([\\w.][\\w./]*)`")

// TestNamedFilesExist checks the files and folders that CONTRIBUTING.md names.
func TestNamedFilesExist(t *testing.T) {
	page, err := os.ReadFile("CONTRIBUTING.md")
	require.NoError(t, err)
	for _, m := range codePath.FindAllStringSubmatch(string(page), -1) {
		name := m[1]
		if name == "testing/synctest" {
			continue
		}
		if strings.HasSuffix(name, ".go") || strings.Contains(name, "/") {
			_, err := os.Stat(filepath.Join("..", name))
			assert.NoError(t, err)
		}
	}
}

// pageInComment matches the name of a page, with its URL and anchor if any.
var pageInComment = regexp.MustCompile(
	`(https://github\.com/xmpp-push/push/blob/main/)?([\w/]+\.md)(?:#([\w-]+))?`)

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
