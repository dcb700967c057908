package worker

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"
)

// contextOwners maps each context to the type that contains it.
var contextOwners = map[string]string{"env": "Worker", "shardEnv": "replica", "termEnv": "leader"}

// typeName returns the name of a named type or of a pointer to one, or "".
func typeName(t types.Type) string {
	if p, ok := t.(*types.Pointer); ok {
		t = p.Elem()
	}
	if n, ok := t.(*types.Named); ok {
		return n.Obj().Name()
	}
	return ""
}

// TestComponentsKeepTheirState checks the structure that the package comment describes. A component is a struct that
// embeds a pointer to a context. It has no pointer to the owner of a context, writes no field of a context, and uses no
// field of another component. Only its constructor and its methods assign to its fields.
func TestComponentsKeepTheirState(t *testing.T) {
	fset := token.NewFileSet()
	var files []*ast.File
	names, _ := filepath.Glob("*.go")
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			f, err := parser.ParseFile(fset, name, nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, f)
		}
	}
	// Imports stay unresolved, which saves loading them. The package's own types are complete nevertheless.
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}, Defs: map[*ast.Ident]types.Object{}}
	pkg, _ := (&types.Config{Error: func(error) {}}).Check("worker", fset, files, info)

	component, declaredIn := map[string]bool{}, map[types.Object]string{}
	for _, name := range pkg.Scope().Names() {
		s, ok := pkg.Scope().Lookup(name).Type().Underlying().(*types.Struct)
		if !ok || s.NumFields() == 0 {
			continue
		}
		_, pointer := s.Field(0).Type().(*types.Pointer)
		isContext := contextOwners[name] != ""
		component[name] = !isContext && pointer && s.Field(0).Embedded() && contextOwners[s.Field(0).Name()] != ""
		for f := range s.Fields() {
			if !isContext && !component[name] {
				break
			}
			declaredIn[f] = name
			for _, owner := range contextOwners {
				if typeName(f.Type()) == owner {
					t.Errorf("%s.%s points to the %s; pass the collaborators that it needs", name, f.Name(), owner)
				}
			}
		}
	}
	if !component["lessor"] {
		t.Fatal("the lessor was not recognized as a component")
	}

	for _, file := range files {
		for _, decl := range file.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			receiver := ""
			if sig := info.Defs[fn.Name].(*types.Func).Signature(); sig.Recv() != nil {
				receiver = typeName(sig.Recv().Type())
			} else if sig.Results().Len() > 0 { // a constructor
				receiver = typeName(sig.Results().At(0).Type())
			}
			var checkWrite func(ast.Expr)
			checkWrite = func(target ast.Expr) {
				switch x := target.(type) {
				case *ast.IndexExpr:
					checkWrite(x.X)
				case *ast.SelectorExpr:
					switch owner := declaredIn[info.Uses[x.Sel]]; {
					case owner == "":
						checkWrite(x.X)
					case owner == receiver, contextOwners[owner] != "" && !component[receiver]:
					default:
						t.Errorf("%s: %s writes %s.%s", fset.Position(x.Pos()), fn.Name, owner, x.Sel)
					}
				}
			}
			ast.Inspect(fn, func(n ast.Node) bool {
				switch x := n.(type) {
				case *ast.AssignStmt:
					for _, target := range x.Lhs {
						checkWrite(target)
					}
				case *ast.IncDecStmt:
					checkWrite(x.X)
				case *ast.CallExpr:
					if f, ok := x.Fun.(*ast.Ident); ok && (f.Name == "delete" || f.Name == "clear") {
						checkWrite(x.Args[0])
					}
				case *ast.SelectorExpr:
					owner := declaredIn[info.Uses[x.Sel]]
					if component[receiver] && component[owner] && owner != receiver {
						t.Errorf("%s: %s uses %s.%s; call a method", fset.Position(x.Pos()), receiver, owner, x.Sel)
					}
				}
				return true
			})
		}
	}
}
