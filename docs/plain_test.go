package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestStatementsDoOneThing finds two ways of packing several steps into one
// statement. The linters of the gate have no check for them.
func TestStatementsDoOneThing(t *testing.T) {
	for _, name := range goFiles(t) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		set := token.NewFileSet()
		file, err := parser.ParseFile(set, name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.AssignStmt:
				if len(n.Rhs) > 2 {
					t.Errorf("%v: write a statement for each value, or give the values a type",
						set.Position(n.Pos()))
				}
			case *ast.IfStmt:
				if n.Init != nil && !testsResult(n) {
					t.Errorf("%v: the condition does not test the statement before it; "+
						"move that statement above the if", set.Position(n.Pos()))
				}
			}
		}
	}
}

// testsResult reports whether the condition of s mentions a name that its
// initial statement assigns.
func testsResult(s *ast.IfStmt) bool {
	assignment, ok := s.Init.(*ast.AssignStmt)
	if !ok {
		return false
	}
	mentioned := identifiers(s.Cond)
	return slices.ContainsFunc(assignment.Lhs, func(target ast.Expr) bool {
		names := identifiers(target)
		return slices.Contains(mentioned, names[len(names)-1])
	})
}

func identifiers(e ast.Expr) []string {
	var names []string
	for n := range ast.Preorder(e) {
		if id, ok := n.(*ast.Ident); ok {
			names = append(names, id.Name)
		}
	}
	return names
}

// goFiles returns the Go files of the repository, without test data.
func goFiles(t *testing.T) []string {
	var names []string
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && slices.Contains([]string{".git", "node_modules", "testdata"}, d.Name()) {
			return fs.SkipDir
		}
		if strings.HasSuffix(path, ".go") {
			names = append(names, path)
		}
		return nil
	})
	require.NoError(t, err)
	return names
}
