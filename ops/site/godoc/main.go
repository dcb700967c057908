// Command godoc prints the API reference of the Go package in a directory, as a Markdown page of the documentation
// site. It uses go/doc, as `go doc` and pkgsite do, neither of which can write a static page.
//
// Usage: godoc DIRECTORY IMPORT-PATH
package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/doc"
	"go/doc/comment"
	"go/format"
	"go/parser"
	"go/printer"
	"go/token"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: godoc DIRECTORY IMPORT-PATH")
	}
	p, err := load(os.Args[1], os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("# Package %s\n\n```go\nimport %q\n```\n\n", p.pkg.Name, p.pkg.ImportPath)
	p.comment(p.pkg.Doc)
	p.examples(p.pkg.Examples)
	if values := slices.Concat(p.pkg.Consts, p.pkg.Vars); len(values) > 0 {
		fmt.Print("## Constants and variables\n\n")
		p.values(values)
	}
	p.funcs("##", p.pkg.Funcs)
	for _, t := range p.pkg.Types {
		fmt.Printf("## type %s {#%[1]s}\n\n", t.Name)
		fieldAnchors(t)
		p.code(t.Decl)
		p.comment(t.Doc)
		p.examples(t.Examples)
		p.values(slices.Concat(t.Consts, t.Vars))
		p.funcs("###", slices.Concat(t.Funcs, t.Methods))
	}
}

// A page prints the parts of a package's reference. Their anchors are those that doc links such as [Type.Method] use.
type page struct {
	fset *token.FileSet
	pkg  *doc.Package
}

func load(dir, importPath string) (page, error) {
	source, err := build.ImportDir(dir, 0)
	if err != nil {
		return page{}, err
	}
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range slices.Concat(source.GoFiles, source.TestGoFiles, source.XTestGoFiles) {
		file, err := parser.ParseFile(fset, filepath.Join(dir, name), nil, parser.ParseComments)
		if err != nil {
			return page{}, err
		}
		files = append(files, file)
	}
	pkg, err := doc.NewFromFiles(fset, files, importPath)
	return page{fset, pkg}, err
}

func anchor(id string) {
	fmt.Printf("<div id=%q></div>\n\n", id)
}

// fieldAnchors prints an anchor for each field of a struct, or each method of an interface.
func fieldAnchors(t *doc.Type) {
	ast.Inspect(t.Decl, func(node ast.Node) bool {
		field, ok := node.(*ast.Field)
		if !ok {
			return true
		}
		for _, name := range field.Names {
			anchor(t.Name + "." + name.Name)
		}
		return false
	})
}

func (p page) values(values []*doc.Value) {
	for _, v := range values {
		for _, name := range v.Names {
			anchor(name)
		}
		p.code(v.Decl)
		p.comment(v.Doc)
	}
}

func (p page) funcs(heading string, funcs []*doc.Func) {
	for _, f := range funcs {
		name := f.Name
		if f.Recv != "" {
			name = strings.TrimPrefix(f.Recv, "*") + "." + name
		}
		fmt.Printf("%s func %s {#%[2]s}\n\n", heading, name)
		p.code(f.Decl)
		p.comment(f.Doc)
		p.examples(f.Examples)
	}
}

func (p page) examples(examples []*doc.Example) {
	for _, e := range examples {
		fmt.Printf("::: details Example %s\n\n", e.Suffix)
		p.comment(e.Doc)
		p.code(&printer.CommentedNode{Node: e.Code, Comments: e.Comments})
		fmt.Print(":::\n\n")
	}
}

func (p page) code(node any) {
	fmt.Println("```go")
	if err := format.Node(os.Stdout, p.fset, node); err != nil {
		log.Fatal(err)
	}
	fmt.Print("\n```\n\n")
}

func (p page) comment(text string) {
	out := comment.Printer{HeadingLevel: 2, DocLinkBaseURL: "https://pkg.go.dev"}
	fmt.Printf("%s\n", out.Markdown(p.pkg.Parser().Parse(text)))
}
