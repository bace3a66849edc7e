// Command unrun lists the tests that never ran: those that have skipped
// themselves in every run, and those that no run has started. It fails if the
// file EXPECTED lacks one of them.
//
//	unrun EXPECTED RESULTS...
//
// Each file of results is the output of "go test -json". .ci/run calls this
// command in the root folder of the repository.
package main

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"log"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

const rootModule = "github.com/xmpp-push/push"

func main() {
	log.SetFlags(0)
	if len(os.Args) < 3 {
		log.Fatal("usage: unrun EXPECTED RESULTS...")
	}
	if err := run(os.Stdout, os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func run(out io.Writer, expectedFile string, resultFiles []string) error {
	text, err := os.ReadFile(expectedFile)
	if err != nil {
		return err
	}
	expected := strings.Split(string(text), "\n")
	tests := make(states)
	if err := fs.WalkDir(os.DirFS("."), ".", tests.addDeclared); err != nil {
		return err
	}
	for _, file := range resultFiles {
		if err := tests.addResults(file); err != nil {
			return err
		}
	}
	var unexpected []string
	for _, test := range slices.Sorted(maps.Keys(tests)) {
		if tests[test] == ran {
			continue
		}
		fmt.Fprintf(out, "%s: %s\n", tests[test], test)
		if !slices.Contains(expected, test) {
			unexpected = append(unexpected, test)
		}
	}
	if len(unexpected) > 0 {
		return fmt.Errorf("let these tests run, or add these lines to %s, with a reason:\n%s",
			expectedFile, strings.Join(unexpected, "\n"))
	}
	return nil
}

// A state says how far a test has come in all runs together.
type state string

const (
	notStarted state = "never started"
	skipped    state = "skipped"
	ran        state = "ran"
)

// states contains tests and subtests, by names such as "./trace TestRead".
type states map[string]state

func nameOf(importPath, test string) string {
	return "." + strings.TrimPrefix(importPath, rootModule) + " " + test
}

// testFunction matches the names of tests (go help testfunc), and TestMain.
var testFunction = regexp.MustCompile(`^(Test|Fuzz)($|\P{Ll})`)

// addDeclared is an [fs.WalkDirFunc] that adds the tests of a source file. It
// ignores build constraints and go.work, because both can hide a test.
func (s states) addDeclared(name string, entry fs.DirEntry, err error) error {
	if err != nil {
		return err
	}
	if entry.IsDir() && isForeign(entry.Name()) {
		return fs.SkipDir
	}
	if !strings.HasSuffix(name, "_test.go") {
		return nil
	}
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
	if err != nil {
		return err
	}
	importPath := path.Join(rootModule, path.Dir(name))
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Recv != nil {
			continue
		}
		if testFunction.MatchString(f.Name.Name) && f.Name.Name != "TestMain" {
			s[nameOf(importPath, f.Name.Name)] = notStarted
		}
	}
	for _, example := range doc.Examples(file) {
		if example.Output != "" || example.EmptyOutput { // others are only compiled
			s[nameOf(importPath, "Example"+example.Name)] = notStarted
		}
	}
	return nil
}

// isForeign reports whether a folder cannot contain packages of the project.
func isForeign(folder string) bool {
	isHidden := folder != "." && strings.HasPrefix(folder, ".")
	return isHidden || folder == "testdata" || folder == "node_modules"
}

// addResults records the tests that have ended in a run.
func (s states) addResults(name string) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	decoder := json.NewDecoder(file)
	for {
		var event struct{ Action, Package, Test string }
		err := decoder.Decode(&event)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		test := nameOf(event.Package, event.Test)
		if event.Test == "" || s[test] == ran {
			continue
		}
		switch event.Action {
		case "skip":
			s[test] = skipped
		case "pass", "fail":
			s[test] = ran
		}
	}
}
