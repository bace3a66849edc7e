package api

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file tests the border between the core and the shell of package push.

// shellFile matches the files of package push that are not part of the core.
var shellFile = regexp.MustCompile(`^(engine.*|push.*|request|router.*|store.*)\.go$`)

// impureName matches the names of other packages that the core must not use.
var impureName = regexp.MustCompile(
	`^(context|log|log/slog|os|net|runtime|sync|sync/atomic|.*/internal/hostcall)\.|` +
		`/deadline\.(Set|Stop)Timer$|` +
		`^time\.(Now|Since|Until|Sleep|After|AfterFunc|NewTimer|NewTicker|Tick)$`)

// TestCoreIsPure checks that the core has no clock, lock, goroutine or I/O, and
// uses nothing but constants from the other files of its package. The core may
// use random numbers, for hashes and for encryption. The packages that hold an
// account's state belong to the core.
func TestCoreIsPure(t *testing.T) {
	// Each exception excuses a single use.
	exceptions := []string{
		// A token of Push 2.0 expires some time after a Publisher has written
		// it.
		"notification_push2.go uses time.Now",
		// The pool saves an allocation for each message, and changes no result.
		"account_overdue.go uses sync.Pool",
	}
	found := checkRoot(t).impurities()
	for _, name := range []string{
		"chats", "dispatch/sendqueue", "pace", "recent", "seen", "snapshot", "unixtime",
	} {
		found = append(found, checkPackage(t, "../../"+name).impurities()...)
	}
	assert.ElementsMatch(t, exceptions, found)
}

// checkedPackage is the source of a package, with its types.
type checkedPackage struct {
	dir   string
	set   *token.FileSet
	files []*ast.File
	pkg   *types.Package
	info  types.Info
}

// checkRoot returns package push without its tests.
func checkRoot(t *testing.T) *checkedPackage { return checkPackage(t, rootDir) }

const rootDir = "../../.."

// checkPackage returns the package in dir without its tests.
func checkPackage(t *testing.T, dir string) *checkedPackage {
	p := &checkedPackage{dir: dir, set: token.NewFileSet()}
	names, err := filepath.Glob(dir + "/*.go")
	require.NoError(t, err)
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			file, err := parser.ParseFile(p.set, name, nil, parser.ParseComments)
			require.NoError(t, err)
			p.files = append(p.files, file)
		}
	}

	const format = "{{.ImportPath}}={{.Export}}"
	out, err := exec.Command("go", "list", "-export", "-deps", "-f", format, dir).Output()
	require.NoError(t, err)
	exports := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), "=")
		exports[path] = file
	}
	openExport := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	config := types.Config{Importer: importer.ForCompiler(p.set, "gc", openExport)}
	p.info.Uses = make(map[*ast.Ident]types.Object)
	p.info.Types = make(map[ast.Expr]types.TypeAndValue)
	p.pkg, err = config.Check(p.files[0].Name.Name, p.set, p.files, &p.info)
	require.NoError(t, err)
	return p
}

func (p *checkedPackage) fileOf(pos token.Pos) string {
	return filepath.Base(p.set.Position(pos).Filename)
}

// isShell reports whether a file of p is not part of the core.
func (p *checkedPackage) isShell(file string) bool {
	return p.dir == rootDir && shellFile.MatchString(file)
}

// impurities describes everything in p that the core must not contain.
func (p *checkedPackage) impurities() (found []string) {
	for _, file := range p.files {
		name := p.fileOf(file.Pos())
		if p.isShell(name) {
			continue
		}
		for n := range ast.Preorder(file) {
			if what := p.impurity(n); what != "" {
				found = append(found, name+" uses "+what)
			}
		}
	}
	return found
}

// impurity describes n if the core must not contain it, and otherwise returns
// "".
func (p *checkedPackage) impurity(n ast.Node) string {
	switch n := n.(type) {
	case *ast.GoStmt:
		return "a goroutine"
	case *ast.ChanType:
		return "a channel"
	case *ast.Ident:
		o := p.info.Uses[n]
		if _, isConstant := o.(*types.Const); o == nil || o.Pkg() == nil || isConstant {
			return ""
		}
		if from := p.fileOf(o.Pos()); o.Pkg() == p.pkg && p.isShell(from) {
			return o.Name() + " of " + from
		}
		name := o.Pkg().Path() + "." + o.Name()
		if o.Parent() == o.Pkg().Scope() && impureName.MatchString(name) {
			return name
		}
	}
	return ""
}
