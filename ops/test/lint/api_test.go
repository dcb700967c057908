package lint

import (
	"flag"
	"fmt"
	"go/ast"
	"go/types"
	"os"
	"slices"
	"strings"
	"testing"
)

var baselines = flag.Bool("baselines", false, "rewrite the baselines of the Go API and the protocols")

// publicPackages are the Go packages whose API docs/reference/compatibility.md covers.
var publicPackages = []string{"sdk", "sdk/fence", "sdk/idem", "sdk/k8slock", "sdk/mortisetest", "sdk/redislock"}

// TestGoAPI requires every declaration of the baseline to exist with the same type. It compares syntax, so it does not
// see the members of a type that is an alias for one in another package.
func TestGoAPI(t *testing.T) {
	const file = "testdata/go-api.txt"
	var api []string
	for _, f := range goFiles(t) {
		if !f.test && slices.Contains(publicPackages, f.dir()) {
			for _, line := range exports(f.ast) {
				api = append(api, f.dir()+": "+line+"\n")
			}
		}
	}
	slices.Sort(api)
	if *baselines {
		if err := os.WriteFile(file, []byte(strings.Join(slices.Compact(api), "")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for line := range strings.Lines(read(t, "ops/test/lint/"+file)) {
		if !slices.Contains(api, line) {
			t.Errorf("removed or changed, which docs/reference/compatibility.md restricts: %s", line)
		}
	}
}

// exports returns a line for each exported declaration and field. An interface is a single line, because a new method
// breaks its implementations.
func exports(file *ast.File) (lines []string) {
	add := func(owner string, names []*ast.Ident, typ ast.Expr) {
		for _, name := range names {
			if name.IsExported() {
				lines = append(lines, strings.TrimSpace(fmt.Sprint(owner, name, " ", typeString(typ))))
			}
		}
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			if n.Recv == nil {
				add("", []*ast.Ident{n.Name}, n.Type)
			} else if receiver := typeString(n.Recv.List[0].Type); ast.IsExported(strings.TrimPrefix(receiver, "*")) {
				add("("+receiver+").", []*ast.Ident{n.Name}, n.Type)
			}
		case *ast.ValueSpec:
			add("", n.Names, n.Type)
		case *ast.TypeSpec:
			if s, ok := n.Type.(*ast.StructType); !ok {
				add("type ", []*ast.Ident{n.Name}, n.Type)
			} else if n.Name.IsExported() {
				lines = append(lines, "type "+n.Name.Name+" struct")
				for _, field := range s.Fields.List {
					add(n.Name.Name+".", field.Names, field.Type)
				}
			}
		default:
			return true
		}
		return false
	})
	return lines
}

// typeString formats a type, which may be nil, without the names of a function's parameters.
func typeString(typ ast.Expr) string {
	list := func(fields *ast.FieldList) string {
		var all []string
		if fields != nil {
			for _, f := range fields.List {
				all = append(all, slices.Repeat([]string{typeString(f.Type)}, max(1, len(f.Names)))...)
			}
		}
		return "(" + strings.Join(all, ", ") + ")"
	}
	switch typ := typ.(type) {
	case nil:
		return ""
	case *ast.FuncType:
		return "func" + list(typ.Params) + " " + list(typ.Results)
	}
	return types.ExprString(typ)
}
