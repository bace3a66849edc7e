package partition

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/core/pace"
	"github.com/xmpp-push/push/internal/core/seen"
	"github.com/xmpp-push/push/internal/shell/relay"
	"github.com/xmpp-push/push/wishes"
)

// TestNumbersOnlyGrow compares the constants that nodes exchange as numbers with
// testdata/numbers.txt. In a rolling upgrade, a node would misread a number that
// has changed. So a line of that file may get another name, but must keep its
// number, and must not be deleted.
func TestNumbersOnlyGrow(t *testing.T) {
	var today []string
	for i, name := range names {
		today = append(today, fmt.Sprintf("partition.names %q %d", name, i+firstTag))
	}
	lists := exchangedLists()
	for _, path := range slices.Sorted(maps.Keys(lists)) {
		today = append(today, constantsOf(t, path, lists[path])...)
	}

	data, err := os.ReadFile("testdata/numbers.txt")
	require.NoError(t, err)
	pinned := strings.FieldsFunc(string(data), func(r rune) bool { return r == '\r' || r == '\n' })
	assert.Empty(t, linesWithout(pinned, today), "these numbers have changed")
	if added := linesWithout(today, pinned); added != nil {
		t.Errorf("if no number has changed, add these lines to testdata/numbers.txt:\n%s",
			strings.Join(added, "\n"))
	}
}

// linesWithout returns those lines that are not among the others.
func linesWithout(lines, others []string) (rest []string) {
	for _, line := range lines {
		if !slices.Contains(others, line) {
			rest = append(rest, line)
		}
	}
	return rest
}

// exchangedLists returns the lists of constants that nodes exchange, by the path
// of their package. A list has the name of its type, or of one of its constants.
func exchangedLists() map[string][]string {
	// Snapshots and wishes have encodings of their own, with these lists.
	lists := map[string][]string{
		reflect.TypeFor[push.Key]().PkgPath():      {"claimsNothing"},
		reflect.TypeFor[pace.Class]().PkgPath():    {"Audience", "Class", "classBits", "ringEvidence"},
		reflect.TypeFor[seen.Flags]().PkgPath():    {"Flags"},
		reflect.TypeFor[wishes.Wishes]().PkgPath(): {"tagFlags", "flagAway", "flagMention"},
	}

	isVisited := make(map[reflect.Type]bool)
	var visit func(reflect.Type)
	visit = func(t reflect.Type) {
		if isVisited[t] {
			return
		}
		isVisited[t] = true
		switch t.Kind() {
		case reflect.Struct:
			for f := range t.Fields() {
				if f.IsExported() {
					visit(f.Type)
				}
			}
		case reflect.Pointer, reflect.Slice, reflect.Array:
			visit(t.Elem())
		default:
			zero := reflect.Zero(t)
			if (zero.CanInt() || zero.CanUint()) && strings.HasPrefix(t.PkgPath(), rootModule) {
				lists[t.PkgPath()] = append(lists[t.PkgPath()], t.Name())
			}
		}
	}
	for _, t := range events {
		visit(t)
	}
	for _, t := range records {
		visit(t)
	}
	for _, v := range []any{
		storedAccount{}, snapshotHeader{}, archived{}, Vetoes{}, Heartbeat{}, Moved{},
		push.Decision{}, push.Advice{}, push.AccountStatus{}, push.Policy{}, relay.Reply{},
	} {
		visit(reflect.TypeOf(v))
	}
	return lists
}

const rootModule = "github.com/xmpp-push/push"

// limits contains the constants that end a list, and so grow with it.
var limits = []string{"numReasons", "ringAllSigns"}

// constantsOf returns a line for each constant in the given lists of a package.
func constantsOf(t *testing.T, path string, lists []string) (lines []string) {
	dir := filepath.Join("../../../..", strings.TrimPrefix(path, rootModule))
	source, err := build.ImportDir(dir, 0)
	require.NoError(t, err)
	positions := token.NewFileSet()
	var files []*ast.File
	for _, name := range source.GoFiles {
		file, err := parser.ParseFile(positions, filepath.Join(dir, name), nil, 0)
		require.NoError(t, err)
		files = append(files, file)
	}
	// The imports fail, but the lists do not need them.
	config := types.Config{IgnoreFuncBodies: true, Error: func(error) {}}
	pkg, _ := config.Check(path, positions, files, nil)

	isListed := func(c *types.Const) bool {
		named, ok := c.Type().(*types.Named)
		return slices.Contains(lists, c.Name()) || ok && slices.Contains(lists, named.Obj().Name())
	}
	for _, file := range files {
		for _, decl := range file.Decls {
			block := constantsIn(pkg, decl)
			if !slices.ContainsFunc(block, isListed) {
				continue
			}
			for _, c := range block {
				if !slices.Contains(limits, c.Name()) {
					lines = append(lines, fmt.Sprintf("%s.%s %s", pkg.Name(), c.Name(), c.Val()))
				}
			}
		}
	}
	return lines
}

// constantsIn returns the constants of a declaration in parentheses. A single
// constant is only another name for a number.
func constantsIn(pkg *types.Package, decl ast.Decl) (block []*types.Const) {
	d, ok := decl.(*ast.GenDecl)
	if !ok || d.Tok != token.CONST || !d.Lparen.IsValid() {
		return nil
	}
	for _, spec := range d.Specs {
		for _, name := range spec.(*ast.ValueSpec).Names {
			if c, ok := pkg.Scope().Lookup(name.Name).(*types.Const); ok {
				block = append(block, c)
			}
		}
	}
	return block
}
