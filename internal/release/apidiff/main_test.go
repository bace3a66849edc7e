package main

import (
	"go/ast"
	"go/parser"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// loadSource returns the internal package p with the given source.
func loadSource(t *testing.T, source string) map[string]*types.Package {
	const path = internalPrefix + "p"
	file, err := parser.ParseFile(files, "p.go", source, 0)
	require.NoError(t, err)
	p, err := new(types.Config).Check(path, files, []*ast.File{file}, nil)
	require.NoError(t, err)
	return map[string]*types.Package{path: p}
}

// TestInternalNames checks that only the listed names of an internal package
// have to stay as they are.
func TestInternalNames(t *testing.T) {
	const source = `package p
		type Queue[K, V any] struct{ Limit, Size int }
		func (*Queue[K, V]) Add(string) {}
		func (*Queue[K, V]) Drop() {}
		type Hook interface{ Call() }`
	promised := names{"internal p Add": true, "internal p Limit": true, "internal p Hook": true}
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
		changed := strings.ReplaceAll(source, c.old, c.new)
		got := compare(loadSource(t, source), loadSource(t, changed), promised)
		if (len(got) > 0) != c.breaks {
			t.Errorf("%s becomes %s: got %q, want a break: %v", c.old, c.new, got, c.breaks)
		}
	}
	if got := compare(loadSource(t, source), nil, promised); len(got) == 0 {
		t.Error("the removal of the package is no break")
	}
}

func TestMissingNames(t *testing.T) {
	now := loadSource(t, `package p
		func New() {}
		type Queue[K any] struct{ Limit int }
		func (*Queue[K]) Add() {}
		type Hook interface{ Call() }`)
	promised := names{"route / 200": true, "internal q New": true}
	for _, name := range []string{"New", "Queue", "Limit", "Add", "Call", "Gone"} {
		promised["internal p "+name] = true
	}
	want := []string{"internal p Gone", "internal q New"}
	if got := promised.missingFrom(now); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
