package test

import (
	"cmp"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestDefaults compares the defaults in the comments of fields and in the help
// of flags with those in the code.
func TestDefaults(t *testing.T) {
	testenv.Slow(t)
	compared := 0
	var usages []usage
	all := make(map[string][]constant.Value) // all defaults in the code
	err := filepath.WalkDir("../..", func(dir string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		if name := d.Name(); name == "testdata" || name == "node_modules" ||
			strings.HasPrefix(name, ".") && name != ".." {
			return filepath.SkipDir
		}
		p := readPackage(t, dir)
		for field, values := range p.documented {
			for _, want := range values {
				compared++
				assert.True(t, has(p.filled[strings.ToLower(field)], want),
					"%s: the comment on %s says %v, the code has %v", dir, field, want,
					p.filled[strings.ToLower(field)])
			}
		}
		usages = append(usages, p.usages...)
		for field, values := range p.filled {
			all[field] = append(all[field], values...)
		}
		return nil
	})
	require.NoError(t, err)
	t.Log(compared, "defaults of fields,", len(usages), "of flags")
	assert.GreaterOrEqual(t, compared, 55)
	for _, u := range usages {
		assert.True(t, has(all[u.field], u.says), "the help of -%s says %v, the code has %v",
			u.flag, u.says, all[u.field])
	}
	assert.GreaterOrEqual(t, len(usages), 3)
}

func has(values []constant.Value, want constant.Value) bool {
	return slices.ContainsFunc(values, func(v constant.Value) bool {
		return v.Kind() == want.Kind() && constant.Compare(v, token.EQL, want)
	})
}

// source contains the documented and the actual defaults of a package.
type source struct {
	documented map[string][]constant.Value // defaults in comments, by field
	// Defaults in the code, by field or variable in lower case.
	filled    map[string][]constant.Value
	usages    []usage
	constants map[string]string
}

// usage is a default in the help of a flag whose own default is zero.
type usage struct {
	flag, field string
	says        constant.Value
}

func readPackage(t *testing.T, dir string) *source {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	s := &source{
		make(map[string][]constant.Value), make(map[string][]constant.Value), nil,
		constants(filepath.Join(dir, "internal", "*", "*.go"), dir+"/*.go"),
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		require.NoError(t, err)
		ast.Inspect(file, s.node)
	}
	return s
}

func (s *source) node(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.StructType:
		for _, f := range n.Fields.List {
			values := promised(f.Doc.Text())
			for i, name := range f.Names {
				if !name.IsExported() {
					continue
				}
				if len(f.Names) == 1 {
					s.documented[name.Name] = append(s.documented[name.Name], values...)
				} else if i < len(values) { // "the defaults of 5 s and 5 min"
					s.documented[name.Name] = append(s.documented[name.Name], values[i])
				}
			}
		}
	case *ast.CallExpr: // cmp.Or(c.Field, value), and functions like it
		if len(n.Args) == 2 {
			s.fill(n.Args[0], n.Args[1])
		}
		if len(n.Args) == 5 && nameOf(n.Fun) == "visitnumber" { // the table in policy.go
			s.fill(n.Args[2], n.Args[3])
		}
		if len(n.Args) == 4 { // DurationVar(&o.Field, "flag", 0, "usage")
			s.flag(n.Args)
		}
	case *ast.AssignStmt: // if c.Field == 0 { c.Field = value }
		if len(n.Lhs) == 1 {
			s.fill(n.Lhs[0], n.Rhs[0])
		}
	}
	return true
}

// nameOf returns the last name of a field or variable in lower case.
func nameOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.UnaryExpr:
		return nameOf(e.X)
	case *ast.SelectorExpr:
		return strings.ToLower(e.Sel.Name)
	case *ast.Ident:
		return strings.ToLower(e.Name)
	}
	return ""
}

func (s *source) fill(field, value ast.Expr) {
	values := []ast.Expr{value}
	switch v := value.(type) {
	case *ast.CallExpr:
		values = v.Args // arguments of min
	case *ast.BinaryExpr:
		values = append(values, v.X) // "xmpp:" + host
	}
	for _, v := range values {
		text := types.ExprString(v)
		if c := s.constants[text]; c != "" {
			text = c
		}
		if v := constantOf(text); v != nil {
			s.filled[nameOf(field)] = append(s.filled[nameOf(field)], v)
		}
	}
}

func (s *source) flag(args []ast.Expr) {
	name, ok := args[1].(*ast.BasicLit)
	if !ok {
		return
	}
	text := "" // a long help consists of several literals
	for n := range ast.Preorder(args[3]) {
		if part, ok := n.(*ast.BasicLit); ok {
			text += strings.Trim(part.Value, `"`)
		}
	}
	m := regexp.MustCompile(`(?:of -(\w+) )?\(default (\d[\w.:]*)`).FindStringSubmatch(text)
	if m == nil {
		return
	}
	u := usage{strings.Trim(name.Value, `"`), cmp.Or(m[1], nameOf(args[0])), constantOf(m[2])}
	if d, err := time.ParseDuration(m[2]); err == nil {
		u.says = constant.MakeInt64(int64(d))
	} else if u.says == nil {
		u.says = constant.MakeString(m[2])
	}
	s.usages = append(s.usages, u)
}

// constants returns the values of constants that are declared in one line. The
// keys include names with the package, such as timing.Lease.
func constants(patterns ...string) map[string]string {
	all := make(map[string]string)
	for _, pattern := range patterns {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			text, _ := os.ReadFile(file)
			for _, m := range regexp.MustCompile(
				`(?m)^(?:const|\t) ?(\w+) += (.*)$`).FindAllStringSubmatch(string(text), -1) {
				all[m[1]] = m[2]
				all[filepath.Base(filepath.Dir(file))+"."+m[1]] = m[2]
			}
		}
	}
	return all
}

const valueText = `("[^"]*"|(?:[0-9][0-9,]*|one)(?: [a-zA-Z]+)?)`

var (
	defaultText = regexp.MustCompile(`[Dd]efaults?:? (?:of |is )?` + valueText + `(?: and ` +
		valueText + `)?|(?:zero|empty), ` + valueText + ` is used\.|otherwise ` + valueText)
	units = strings.NewReplacer("time.Nanosecond", "1", "time.Microsecond", "1000",
		"time.Millisecond", "1000000", "time.Second", "1000000000",
		"time.Minute", "60000000000", "time.Hour", "3600000000000")
	unitNames = map[string]string{
		"s": "time.Second", "second": "time.Second", "seconds": "time.Second", "min": "time.Minute",
		"minute": "time.Minute", "minutes": "time.Minute",
		"h": "time.Hour", "hours": "time.Hour", "days": "24*time.Hour", "KiB": "1<<10",
		"MiB": "1<<20", "GiB": "1<<30",
	}
)

// promised returns the defaults in a comment.
func promised(doc string) (values []constant.Value) {
	for _, m := range defaultText.FindAllStringSubmatch(strings.Join(strings.Fields(doc), " "),
		-1) {
		for _, text := range m[1:] {
			switch {
			case text == "":
				continue
			case text[0] == '"':
				values = append(values, constantOf(text))
				continue
			}
			number, unit, _ := strings.Cut(strings.ReplaceAll(strings.Replace(text, "one", "1", 1),
				",", ""), " ")
			if factor := unitNames[unit]; factor != "" {
				number += " * (" + factor + ")"
			}
			values = append(values, constantOf(number))
		}
	}
	return values
}

// constantOf returns the value of a constant expression with numbers, durations
// and strings, or nil.
func constantOf(expr string) constant.Value {
	v, err := types.Eval(token.NewFileSet(), nil, token.NoPos, units.Replace(expr))
	if err != nil || v.Value == nil {
		return nil
	}
	if v.Value.Kind() == constant.String {
		return v.Value
	}
	return constant.ToInt(v.Value)
}
