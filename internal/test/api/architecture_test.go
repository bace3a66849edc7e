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
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestArchitecture checks the borders that internal/README.md describes.
func TestArchitecture(t *testing.T) {
	t.Run("imports have one direction", testLayers)
	t.Run("packages with a private state stay apart", testApart)
	t.Run("the core is pure", testCore)
}

// shellFile matches the files of package push that are not part of the core.
var shellFile = regexp.MustCompile(`^(engine.*|push.*|request|router.*|store.*)\.go$`)

// impureName matches the names of other packages that the core must not use.
var impureName = regexp.MustCompile(
	`^(context|log|log/slog|os|net|runtime|sync|sync/atomic)\.|` +
		`/deadline\.(Set|Stop)Timer$|` +
		`^time\.(Now|Since|Until|Sleep|After|AfterFunc|NewTimer|NewTicker|Tick)$`)

// testCore checks that the core has no clock, lock, goroutine or I/O, and uses
// nothing but constants from the other files of its package. The core may use
// random numbers, for hashes and for encryption. It consists of files of
// package push, the layer core, and each package of this module that they
// import, directly or not.
func testCore(t *testing.T) {
	testenv.Slow(t)
	// Each exception excuses a single use.
	exceptions := []string{
		// A token of Push 2.0 expires some time after a Publisher has written
		// it.
		"notification_push2.go uses time.Now",
		// The pool saves an allocation for each message, and changes no result.
		"account_overdue.go uses sync.Pool",
		// This is SetTimer, which impureName forbids to the core.
		"internal/base/deadline/deadline.go uses time.AfterFunc",
		// The method LogValue hides a secret from the shell's log.
		"wishes/secret.go uses log/slog.Value",
		"wishes/secret.go uses log/slog.StringValue",
	}
	root := checkRoot(t)
	found := root.impurities()
	for _, importPath := range root.corePackages(t) {
		p := checkPackage(t, importPath, root.set, root.imports)
		found = append(found, p.impurities()...)
	}
	assert.ElementsMatch(t, exceptions, found)
}

// testLayers checks that each package of internal has a known place, and that
// a layer imports no later one.
func testLayers(t *testing.T) {
	// The public packages have the place "", and count as one more layer.
	layers := []string{"base", "wire", "core", "shell", "system", "", "operator"}
	places := append([]string{"inside", "test"}, layers...)
	placeOf := func(importPath string) string {
		if importPath == rootPath+"/wishes" { // public, but wire and core need its types
			return "wire"
		}
		rest, isInternal := strings.CutPrefix(importPath, internalPath)
		if !isInternal {
			return ""
		}
		place, _, _ := strings.Cut(rest, "/")
		return place
	}
	const format = `-f={{.ImportPath}} {{join .Imports " "}}`
	for _, line := range goList(t, format, rootPath, internalPath+"...") {
		names := strings.Fields(line)
		name, imports := names[0], names[1:]
		if placeOf(name) == "release" { // a module of its own
			continue
		}
		assert.Contains(t, places, placeOf(name), "%s is in no layer", name)
		own := slices.Index(layers, placeOf(name))
		if own < 0 {
			continue
		}
		for _, other := range imports {
			if name == rootPath && other == internalPath+"inside/door" {
				continue
			}
			if name == rootPath {
				assert.NotEqual(t, "system", placeOf(other), "%s imports %s", name, other)
			}
			isOurs := strings.HasPrefix(other+"/", rootPath+"/")
			if isOurs && !slices.Contains(layers[:own+1], placeOf(other)) {
				t.Errorf("%s imports %s", name, other)
			}
		}
	}
}

// testApart checks which packages with a private state import each other, also
// through other packages.
func testApart(t *testing.T) {
	mayImport := map[string][]string{
		"core/pace":      {"core/sendqueue"},
		"core/chats":     nil,
		"core/sendqueue": nil,
		"shell/dispatch": {"core/sendqueue"},
		"shell/handover": nil,
	}
	for own, allowed := range mayImport {
		for _, name := range goList(t, "-deps", internalPath+own+"/...") {
			other := strings.TrimPrefix(name, internalPath)
			_, isListed := mayImport[other]
			if isListed && other != own && !slices.Contains(allowed, other) {
				t.Errorf("%s imports %s", own, other)
			}
		}
	}
}

// goList returns the lines that the command go list prints.
func goList(t *testing.T, args ...string) []string {
	out, err := exec.Command("go", append([]string{"list"}, args...)...).Output()
	require.NoError(t, err)
	require.NotEmpty(t, out, "go list %s", args)
	return strings.Split(strings.TrimSpace(string(out)), "\n")
}

const (
	rootPath     = "github.com/xmpp-push/push"
	internalPath = rootPath + "/internal/"
	rootDir      = "../../.."
)

// checkedPackage is the source of a package, with its types.
type checkedPackage struct {
	dir     string // relative to the root
	set     *token.FileSet
	imports types.Importer
	files   []*ast.File
	pkg     *types.Package
	info    types.Info
}

// checkRoot returns package push without its tests.
func checkRoot(t *testing.T) *checkedPackage {
	exports := make(map[string]string)
	for _, line := range goList(t, "-export", "-deps", "-f={{.ImportPath}}={{.Export}}", rootPath) {
		importPath, file, _ := strings.Cut(line, "=")
		exports[importPath] = file
	}
	open := func(importPath string) (io.ReadCloser, error) { return os.Open(exports[importPath]) }
	set := token.NewFileSet()
	return checkPackage(t, rootPath, set, importer.ForCompiler(set, "gc", open))
}

// checkPackage returns a package of this module without its tests.
func checkPackage(
	t *testing.T, importPath string, set *token.FileSet, imports types.Importer,
) *checkedPackage {
	dir := "." + strings.TrimPrefix(importPath, rootPath)
	p := &checkedPackage{dir: dir, set: set, imports: imports}
	names, err := filepath.Glob(filepath.Join(rootDir, dir, "*.go"))
	require.NoError(t, err)
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			file, err := parser.ParseFile(p.set, name, nil, parser.ParseComments)
			require.NoError(t, err)
			p.files = append(p.files, file)
		}
	}
	config := types.Config{Importer: imports}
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
	return p.dir == "." && shellFile.MatchString(file)
}

// corePackages returns the layer core, and the packages of this module that it
// or the core's files in p import, directly or not.
func (p *checkedPackage) corePackages(t *testing.T) []string {
	args := []string{"-deps", internalPath + "core/..."}
	for _, file := range p.files {
		if p.isShell(p.fileOf(file.Pos())) {
			continue
		}
		for _, spec := range file.Imports {
			args = append(args, strings.Trim(spec.Path.Value, `"`))
		}
	}
	isForeign := func(name string) bool { return !strings.HasPrefix(name, rootPath+"/") }
	return slices.DeleteFunc(goList(t, args...), isForeign)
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
				found = append(found, path.Join(p.dir, name)+" uses "+what)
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
