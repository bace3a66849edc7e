package api

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests that each part of an account's state is changed in one place.

// ownedField matches the fields that only the methods of their type may change.
// A star stands for an assignment to the whole struct. The compiler guards the
// fields of other packages' types, but allows such an assignment.
var ownedField = regexp.MustCompile(
	`^session\.(\*|state|wakeAt|resumableUntil|normalTimeout|bound|claim)$|` +
		`^(pace\.Pacer|chats\.Memory)\.\*$`)

// TestStateHasOneOwner checks that only their own methods and the snapshot's
// codec change the owned fields, and that the shell changes no field of an
// account. It does not see changes through calls such as clear and copy.
func TestStateHasOneOwner(t *testing.T) {
	testenv.Slow(t)
	// Each exception excuses a single assignment, for which a method would only
	// be a setter.
	exceptions := []string{
		// The wake-up has been handed to the Pacer.
		"accountState.wakeBeforeExpiry changes session.wakeAt",
	}
	var found []string
	for name, f := range checkRoot(t).functions() {
		if strings.HasPrefix(f.file, "account_snapshot") {
			continue
		}
		for _, field := range f.changes {
			isStray := ownedField.MatchString(field) && typeOf(field) != typeOf(name)
			if isStray || shellFile.MatchString(f.file) {
				found = append(found, name+" changes "+field)
			}
		}
	}
	assert.ElementsMatch(t, exceptions, found)
}

// TestMethodsStayWithTheirType checks that a type and its methods are in files
// with one first word.
func TestMethodsStayWithTheirType(t *testing.T) {
	testenv.Slow(t)
	firstWord := regexp.MustCompile(`^[a-z0-9]+`).FindString
	root := checkRoot(t)
	for name, f := range root.functions() {
		switch typ := typeOf(name); {
		case typ == "":
		case typ == "accountState", typ == "registration": // each family has a part of them
		case name == "Engine.Handle": // a reader begins with it in push.go
		default:
			home := root.fileOf(root.pkg.Scope().Lookup(typ).Pos())
			assert.Equal(t, firstWord(home), firstWord(f.file), "%s is in %s", name, f.file)
		}
	}
}

// A function describes a function of package push. Methods and fields have
// names of the form "type.name".
type function struct {
	file    string
	changes []string // a field of an account for each assignment
}

// typeOf returns the type of a method or field, or "" for a plain function.
func typeOf(name string) string {
	if typ, _, ok := strings.Cut(name, "."); ok {
		return typ
	}
	return ""
}

// functions returns the functions of p by name.
func (p *checkedPackage) functions() map[string]function {
	fields := make(map[types.Object]string)
	p.addFields(fields, p.pkg.Scope().Lookup("accountState").Type())
	all := make(map[string]function)
	for _, file := range p.files {
		for _, d := range file.Decls {
			decl, ok := d.(*ast.FuncDecl)
			if !ok {
				continue
			}
			name := decl.Name.Name
			if decl.Recv != nil {
				name = p.nameOf(p.info.TypeOf(decl.Recv.List[0].Type)) + "." + name
			}
			f := all[name] // there are several functions init
			f.file = p.fileOf(decl.Pos())
			for n := range ast.Preorder(decl) {
				for _, target := range p.targets(n) {
					f.changes = append(f.changes, p.changedFields(fields, target)...)
				}
			}
			all[name] = f
		}
	}
	return all
}

// addFields adds the names of the fields of t, and of the unexported types that
// t contains.
func (p *checkedPackage) addFields(fields map[types.Object]string, t types.Type) {
	if list, ok := t.Underlying().(*types.Slice); ok {
		t = list.Elem()
	}
	s, ok := t.Underlying().(*types.Struct)
	if !ok {
		return
	}
	for f := range s.Fields() {
		if fields[f] != "" {
			return
		}
		fields[f] = p.nameOf(t) + "." + f.Name()
		if name := p.nameOf(f.Type()); name != "" && !token.IsExported(name) {
			p.addFields(fields, p.pkg.Scope().Lookup(name).Type())
		}
	}
}

// nameOf returns the name of the type of p that t is, points to or lists.
func (p *checkedPackage) nameOf(t types.Type) string {
	if container, ok := t.(interface{ Elem() types.Type }); ok {
		return p.nameOf(container.Elem())
	}
	if named, ok := t.(*types.Named); ok && named.Obj().Pkg() == p.pkg {
		return named.Obj().Name()
	}
	return ""
}

// qualifiedName returns the name of t as the source of p writes it, without
// type arguments. It returns "" if t has no name.
func (p *checkedPackage) qualifiedName(t types.Type) string {
	named, ok := types.Unalias(t).(*types.Named)
	if !ok {
		return ""
	}
	if pkg := named.Obj().Pkg(); pkg != nil && pkg != p.pkg {
		return pkg.Name() + "." + named.Obj().Name()
	}
	return named.Obj().Name()
}

// targets returns the expressions that n assigns to. Taking an address counts
// too, unless it is that of a struct, whose fields are checked by themselves.
func (p *checkedPackage) targets(n ast.Node) []ast.Expr {
	switch n := n.(type) {
	case *ast.AssignStmt:
		return n.Lhs
	case *ast.IncDecStmt:
		return []ast.Expr{n.X}
	case *ast.KeyValueExpr:
		return []ast.Expr{n.Key}
	case *ast.UnaryExpr:
		if n.Op == token.AND && !p.isStruct(n.X) {
			return []ast.Expr{n.X}
		}
	}
	return nil
}

func (p *checkedPackage) isStruct(e ast.Expr) bool {
	_, ok := p.info.TypeOf(e).Underlying().(*types.Struct)
	return ok
}

// changedFields returns the fields that an assignment to e changes.
func (p *checkedPackage) changedFields(fields map[types.Object]string, e ast.Expr) (all []string) {
	if id, ok := e.(*ast.Ident); ok { // a variable, or a field in a literal
		if name := fields[p.info.Uses[id]]; ownedField.MatchString(name) {
			return []string{typeOf(name) + ".*"}
		}
		return nil
	}
	whole := p.qualifiedName(p.info.TypeOf(e)) + ".*"
	if ownedField.MatchString(whole) || whole == "accountState.*" || whole == "registration.*" {
		return []string{whole}
	}
	for {
		switch x := ast.Unparen(e).(type) {
		case *ast.IndexExpr:
			e = x.X
		case *ast.StarExpr:
			e = x.X
		case *ast.SelectorExpr:
			name := fields[p.info.Uses[x.Sel]]
			if name != "" {
				all = append(all, name)
			}
			// A registration is no part of the session that points to it.
			if ownedField.MatchString(name) || typeOf(name) == "registration" {
				return all
			}
			e = x.X
		default:
			return all
		}
	}
}
