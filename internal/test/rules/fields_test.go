package rules

import (
	"fmt"
	"go/ast"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	. "github.com/xmpp-push/push"
)

// TestHealthFields names each function that copies a Health field by field, and
// does not mention one of the fields. The tests of these packages check what
// the functions do with it.
func TestHealthFields(t *testing.T) {
	for _, place := range []struct{ dir, function, except string }{
		{".", "Update.Apply", ""},
		{".", "healthUpdate.add", ""},
		{"store/sql", "record.columns", ""},
		{"store/sql", "Store.Update", ""},
		{"store/sql", "Store.Revive", "Succeeded"},
		{"cluster/jetstream", "storeWithHealth", ""},
		{"trace", "Writer.Account", ""},
		{"trace", "Reader.account", ""},
		{"trace", "sameState", ""},
	} {
		words := wordsOf(t, "../../../"+place.dir, place.function)
		if words == nil {
			t.Errorf("%s has no function %s", place.dir, place.function)
			continue
		}
		for f := range reflect.TypeFor[Health]().Fields() {
			if f.Name != place.except && !slices.Contains(words, strings.ToLower(f.Name)) {
				t.Errorf("%s in %s lacks Health.%s", place.function, place.dir, f.Name)
			}
		}
	}
}

var sqlWord = regexp.MustCompile(`\w+`)

// wordsOf returns the names and the words of SQL in a function or method, in
// lower case and without underscores.
func wordsOf(t *testing.T, dir, function string) (words []string) {
	for _, file := range parseDir(t, dir) {
		for _, d := range file.Decls {
			if d, ok := d.(*ast.FuncDecl); ok && declaredName(d) == function {
				for n := range ast.Preorder(d.Body) {
					text := ""
					switch n := n.(type) {
					case *ast.Ident:
						text = n.Name
					case *ast.BasicLit:
						text = n.Value
					}
					words = append(words, sqlWord.FindAllString(strings.ToLower(strings.ReplaceAll(text, "_", "")), -1)...)
				}
			}
		}
	}
	return words
}

// declaredName returns "Function" or "Type.Method".
func declaredName(d *ast.FuncDecl) string {
	if d.Recv == nil {
		return d.Name.Name
	}
	typ := d.Recv.List[0].Type
	if p, ok := typ.(*ast.StarExpr); ok {
		typ = p.X
	}
	return fmt.Sprint(typ, ".", d.Name)
}
