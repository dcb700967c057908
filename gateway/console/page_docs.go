package console

import (
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"

	"github.com/mortise-lock/mortise/docs"
	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"
)

// documents has a page for each file of docs.Files. Each is rendered once, because its route needs no credential.
var documents = sync.OnceValue(func() map[string]func() page {
	byName := map[string]func() page{}
	_ = fs.WalkDir(docs.Files, ".", func(name string, entry fs.DirEntry, _ error) error {
		if !entry.IsDir() {
			byName[name] = sync.OnceValue(func() page { return renderDocument(name) })
		}
		return nil
	})
	return byName
})

// document serves the runbook and the documents that it links to. It works without a quorum.
func (v *visit) document() {
	if render, ok := documents()[strings.TrimPrefix(v.r.URL.Path, Prefix+"docs/")]; ok {
		v.render(render())
	} else {
		http.NotFound(v.w, v.r)
	}
}

// renderDocument keeps only the text of links and images whose files are not embedded.
func renderDocument(name string) page {
	source, _ := docs.Files.ReadFile(name) // the name comes from the same file system
	markdown := goldmark.New(goldmark.WithExtensions(extension.Table),
		goldmark.WithParserOptions(parser.WithAutoHeadingID()))
	root := markdown.Parser().Parse(text.NewReader(source))
	var broken []ast.Node
	_ = ast.Walk(root, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		l, isLink := n.(*ast.Link)
		if entering && (n.Kind() == ast.KindImage || isLink && !resolves(name, string(l.Destination))) {
			broken = append(broken, n)
		}
		return ast.WalkContinue, nil
	})
	for _, n := range broken {
		for n.HasChildren() {
			n.Parent().InsertBefore(n.Parent(), n, n.FirstChild())
		}
		n.Parent().RemoveChild(n.Parent(), n)
	}
	var html strings.Builder
	_ = markdown.Renderer().Render(&html, source, root) // a Builder does not fail
	title, _, _ := strings.Cut(strings.TrimPrefix(string(source), "# "), "\n")
	// The renderer escapes text and omits raw HTML.
	return page{Template: "document", Title: title, Static: true, Data: template.HTML(html.String())}
}

// resolves reports whether a link in the named document is external, or leads to an embedded document.
func resolves(name, target string) bool {
	u, err := url.Parse(target)
	if err == nil && !u.IsAbs() && u.Path != "" {
		_, err = docs.Files.ReadFile(path.Join(path.Dir(name), u.Path))
	}
	return err == nil
}
