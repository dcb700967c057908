package lint

import (
	"go/ast"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestPackageComments(t *testing.T) {
	comments := map[string][]string{} // files with a package comment, by directory
	for _, f := range goFiles(t) {
		if f.generated {
			comments[f.dir()] = []string{"generated from the .proto file"}
			continue
		}
		with := comments[f.dir()]
		if f.ast.Doc != nil {
			with = append(with, f.path)
			if text := f.ast.Doc.Text(); strings.Contains(text, "Copyright") ||
				strings.Contains(text, "Licensed under") {
				t.Errorf("%s: the package comment is a licence header; the licence is in LICENSE", f.path)
			}
		}
		comments[f.dir()] = with
	}
	for dir, files := range comments {
		switch len(files) {
		case 1:
		case 0:
			t.Errorf("%s: no package comment; describe the package's responsibility in doc.go or its main file", dir)
		default:
			t.Errorf("%s: %d package comments (%s); keep one", dir, len(files), strings.Join(files, ", "))
		}
	}
}

func TestPackageNames(t *testing.T) {
	banned := []string{"util", "utils", "common", "helper", "helpers", "misc", "base", "shared", "lib"}
	for _, f := range goFiles(t) {
		name := strings.TrimSuffix(f.ast.Name.Name, "_test")
		if slices.Contains(banned, name) || slices.Contains(banned, path.Base(f.dir())) {
			t.Errorf("%s: package name %s is too generic; use a domain term", f.path, name)
		}
	}
}

const (
	maxFile     = 25 << 10 // bytes; aim for 15 KB
	maxTestFile = 40 << 10
)

// fileSizeExceptions maps the files that may exceed the size limits to the reason.
var fileSizeExceptions = map[string]string{}

func TestFileSizes(t *testing.T) {
	for _, f := range goFiles(t) {
		limit := int64(maxFile)
		if f.test {
			limit = maxTestFile
		}
		if !f.generated && f.size > limit && fileSizeExceptions[f.path] == "" {
			t.Errorf("%s has %d bytes, want at most %d: split it by responsibility", f.path, f.size, limit)
		}
	}
}

// sleepExceptions maps the test files and directories that may call time.Sleep to the reason.
var sleepExceptions = map[string]string{
	"ops/test/e2e":         "real processes on the real clock",
	"ops/test/conformance": "real processes on the real clock",
}

func TestNoSleepInTests(t *testing.T) {
	for _, f := range goFiles(t) {
		if !f.test || slices.ContainsFunc(f.ast.Imports, func(i *ast.ImportSpec) bool {
			return i.Path.Value == `"testing/synctest"`
		}) {
			continue // in a synctest bubble a sleep takes no time
		}
		if sleepExceptions[f.path] != "" || sleepExceptions[f.dir()] != "" {
			continue
		}
		f.uses(func(name string, pos token.Pos) {
			if name == "time.Sleep" {
				t.Errorf("%s: time.Sleep makes tests slow and flaky: use testing/synctest or a fake clock, or wait "+
					"for the event", position(pos))
			}
		})
	}
}

// todoMarker matches markers of unfinished work. The words are split so that this file does not match.
var todoMarker = regexp.MustCompile(`\b(` + strings.Join([]string{"TO" + "DO", "FIX" + "ME", "XX" + "X", "HA" + "CK"},
	"|") + `)\b`)

func TestNoTodoMarkers(t *testing.T) {
	err := walk(func(p string, d fs.DirEntry) error {
		switch path.Ext(p) {
		case ".go", ".proto", ".md", ".mod", ".yaml", ".yml", ".sh", "":
		default:
			return nil
		}
		if strings.HasSuffix(p, ".pb.go") || d.Type()&fs.ModeSymlink != 0 {
			return nil
		}
		b, err := os.ReadFile(filepath.Join(root, p))
		if err != nil {
			return err
		}
		n := 0
		for line := range strings.Lines(string(b)) {
			n++
			if w := todoMarker.FindString(line); w != "" {
				t.Errorf("%s:%d: %s: finish the work or document the limitation", p, n, w)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// nonstandardTerm matches wording for which docs/glossary.md or common usage has a precise term.
var nonstandardTerm = regexp.MustCompile(
	`(?i)\b(somebody|nobody|anybody|everybody|whoever|patience|handoffs?|founder|` +
		`in office|for good|on its way|called off)\b`)

func TestCommentsUseStandardTerms(t *testing.T) {
	for _, f := range goFiles(t) {
		for _, c := range f.ast.Comments {
			if term := nonstandardTerm.FindString(c.Text()); term != "" {
				t.Errorf("%s: replace %q with a noun or a term from docs/glossary.md", position(c.Pos()), term)
			}
		}
	}
}

func TestMakefileHelp(t *testing.T) {
	b, err := os.ReadFile(filepath.Join(root, "Makefile"))
	if err != nil {
		t.Fatal(err)
	}
	phony := map[string]bool{}
	target := regexp.MustCompile(`^([a-z0-9-]+):( |$)`)
	for line := range strings.Lines(string(b)) {
		line = strings.TrimRight(line, "\n")
		if names, ok := strings.CutPrefix(line, ".PHONY:"); ok {
			for _, n := range strings.Fields(names) {
				phony[n] = true
			}
		}
		if m := target.FindStringSubmatch(line); m != nil {
			if !strings.Contains(line, "## ") {
				t.Errorf("Makefile: target %s has no ## comment, so `make help` does not show it", m[1])
			}
			if !phony[m[1]] {
				t.Errorf("Makefile: target %s is not declared .PHONY before it", m[1])
			}
		}
	}
	if len(phony) == 0 {
		t.Fatal("no targets found")
	}
}
