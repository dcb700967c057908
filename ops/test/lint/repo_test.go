package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/mortise-lock/mortise"

// root is the repository root, relative to this package.
const root = "../../.."

// topDir returns the top-level directory of an import path, or "" if the path is outside this module.
func topDir(importPath string) string {
	rest, ours := strings.CutPrefix(importPath, module+"/")
	if !ours {
		return ""
	}
	first, _, _ := strings.Cut(rest, "/")
	return first
}

// goFile is one parsed Go file of the repository.
type goFile struct {
	path      string // slash-separated, relative to the root
	size      int64
	test      bool
	generated bool
	ast       *ast.File
}

// dir returns the file's directory, relative to the root.
func (f goFile) dir() string { return filepath.ToSlash(filepath.Dir(f.path)) }

var fset = token.NewFileSet()

var parseAll = sync.OnceValues(func() ([]goFile, error) {
	var files []goFile
	err := walk(func(path string, d fs.DirEntry) error {
		if !strings.HasSuffix(path, ".go") {
			return nil
		}
		full := filepath.Join(root, path)
		parsed, err := parser.ParseFile(fset, full, nil, parser.ParseComments)
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		files = append(files, goFile{
			path, info.Size(), strings.HasSuffix(path, "_test.go"), ast.IsGenerated(parsed), parsed,
		})
		return nil
	})
	return files, err
})

func goFiles(t *testing.T) []goFile {
	t.Helper()
	files, err := parseAll()
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// walk calls f for every file of the repository outside bin, dist, testdata, node_modules and hidden directories other
// than .ci.
func walk(f func(path string, d fs.DirEntry) error) error {
	return filepath.WalkDir(root, func(full string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		path, err := filepath.Rel(root, full)
		if err != nil {
			return err
		}
		path = filepath.ToSlash(path)
		if d.IsDir() {
			if path != "." && (strings.HasPrefix(d.Name(), ".") && d.Name() != ".ci" || path == "bin" ||
				path == "dist" || d.Name() == "testdata" || d.Name() == "node_modules") {
				return filepath.SkipDir
			}
			return nil
		}
		return f(path, d)
	})
}

// uses invokes the callback for every qualified identifier in the file, formatted as "import/path.Name".
func (f goFile) uses(each func(name string, pos token.Pos)) {
	imports := map[string]string{}
	for _, im := range f.ast.Imports {
		path := strings.Trim(im.Path.Value, `"`)
		name := path[strings.LastIndex(path, "/")+1:]
		if name == "v2" || name == "v3" {
			name = filepath.Base(filepath.Dir(path))
		}
		if im.Name != nil {
			name = im.Name.Name
		}
		imports[name] = path
	}
	ast.Inspect(f.ast, func(n ast.Node) bool {
		sel, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		id, ok := sel.X.(*ast.Ident)
		if !ok || id.Obj != nil { // a local variable shadows the import
			return true
		}
		if path, ok := imports[id.Name]; ok {
			each(path+"."+sel.Sel.Name, sel.Pos())
		}
		return true
	})
}

func position(pos token.Pos) string {
	p := fset.Position(pos)
	rel, err := filepath.Rel(root, p.Filename)
	if err != nil {
		return p.String()
	}
	p.Filename = filepath.ToSlash(rel)
	return p.String()
}
