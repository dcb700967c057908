package console

import (
	"cmp"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"unicode"

	"github.com/mortise-lock/mortise/docs"
	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"
)

// documents has a page for each Markdown file. Each is rendered once, because its route needs no credential.
var documents = sync.OnceValue(func() map[string]func() page {
	byName := map[string]func() page{}
	_ = fs.WalkDir(docs.Files, ".", func(name string, _ fs.DirEntry, _ error) error {
		if path.Ext(name) == ".md" {
			byName[name] = sync.OnceValue(func() page { return renderDocument(name) })
		}
		return nil
	})
	return byName
})

// document serves the documents and their figures. It works without a quorum.
func (v *visit) document() {
	name := strings.TrimPrefix(v.r.URL.Path, Prefix+"docs/")
	switch render, ok := documents()[cmp.Or(name, "README.md")]; {
	case ok:
		v.render(render())
	case path.Ext(name) != "":
		http.ServeFileFS(v.w, v.r, docs.Files, name)
	default:
		http.NotFound(v.w, v.r)
	}
}

// headingIDs implements parser.IDs with the anchors that GitHub gives the same headings. It counts each anchor's uses.
type headingIDs map[string]int

func (ids headingIDs) Generate(heading []byte, _ ast.NodeKind) []byte {
	id := strings.Map(func(r rune) rune {
		switch {
		case r == ' ':
			return '-'
		case r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r):
			return unicode.ToLower(r)
		}
		return -1
	}, string(heading))
	ids[id]++
	if ids[id] > 1 {
		return fmt.Appendf(nil, "%s-%d", id, ids[id]-1)
	}
	return []byte(id)
}

func (ids headingIDs) Put(id []byte) { ids[string(id)]++ }

// renderDocument keeps only the text of links whose files are not embedded.
func renderDocument(name string) page {
	source, _ := docs.Files.ReadFile(name) // the name comes from the same file system
	markdown := goldmark.New(goldmark.WithExtensions(extension.Table),
		goldmark.WithParserOptions(parser.WithAutoHeadingID()))
	root := markdown.Parser().Parse(text.NewReader(source),
		parser.WithContext(parser.NewContext(parser.WithIDs(headingIDs{}))))
	var broken []ast.Node
	_ = ast.Walk(root, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		if l, isLink := n.(*ast.Link); entering && isLink && !resolves(name, string(l.Destination)) {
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
