package main

import (
	"go/ast"
	"go/parser"
	"go/types"
	"strings"
	"testing"
)

// TestInternalNames checks that only the listed names of an internal package
// have to stay as they are.
func TestInternalNames(t *testing.T) {
	const path = internalPrefix + "p"
	const source = `package p
		type Queue[K, V any] struct{ Limit, Size int }
		func (*Queue[K, V]) Add(string) {}
		func (*Queue[K, V]) Drop() {}
		type Hook interface{ Call() }`
	promised := names{"internal p Add": true, "internal p Limit": true, "internal p Hook": true}
	load := func(source string) map[string]*types.Package {
		file, err := parser.ParseFile(files, "p.go", source, 0)
		if err != nil {
			t.Fatal(err)
		}
		p, err := new(types.Config).Check(path, files, []*ast.File{file}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return map[string]*types.Package{path: p}
	}
	for _, c := range []struct {
		old, new string
		breaks   bool
	}{
		{"Add(string)", "Add(int)", true},
		{"Limit", "Max", true},
		{"Hook", "Caller", true},
		{"Call()", "Call(); Close()", true},
		{"Drop", "Remove", false},
		{"Size", "Length", false},
	} {
		got := compare(load(source), load(strings.ReplaceAll(source, c.old, c.new)), promised)
		if (len(got) > 0) != c.breaks {
			t.Errorf("%s becomes %s: got %q, want a break: %v", c.old, c.new, got, c.breaks)
		}
	}
	if got := compare(load(source), nil, promised); len(got) == 0 {
		t.Error("the removal of the package is no break")
	}
}
