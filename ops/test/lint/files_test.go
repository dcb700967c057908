package lint

import (
	"go/ast"
	"go/token"
	"path"
	"slices"
	"testing"
)

const (
	maxFile     = 25 << 10 // bytes; aim for 15 KB
	maxTestFile = 40 << 10
)

func TestFileSizes(t *testing.T) {
	for _, f := range goFiles(t) {
		limit := int64(maxFile)
		if f.test {
			limit = maxTestFile
		}
		if !f.generated && f.size > limit {
			t.Errorf("%s has %d bytes, want at most %d: split it by responsibility", f.path, f.size, limit)
		}
	}
}

// sleepExceptions maps the test files and directories that may call time.Sleep to the reason. DIR/* stands for
// the subdirectories of DIR.
var sleepExceptions = map[string]string{
	"ops/test/e2e/*":         "real processes on the real clock",
	"ops/test/browser":       "real processes on the real clock",
	"sdk/exhaustion_test.go": "the real scheduler, whose exhaustion a bubble cannot show",
	"ops/test/conformance":   "real processes on the real clock",
}

func TestNoSleepInTests(t *testing.T) {
	for _, f := range goFiles(t) {
		if !f.test || slices.ContainsFunc(f.ast.Imports, func(i *ast.ImportSpec) bool {
			return i.Path.Value == `"testing/synctest"`
		}) {
			continue // in a synctest bubble a sleep takes no time
		}
		if sleepExceptions[f.path] != "" || sleepExceptions[f.dir()] != "" ||
			sleepExceptions[path.Dir(f.dir())+"/*"] != "" {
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

// A reader skips the header of an if or switch statement as part of its condition, so the header may only set local
// variables.
func TestNoSideEffectsInHeaders(t *testing.T) {
	for _, f := range goFiles(t) {
		if f.generated {
			continue
		}
		for n := range ast.Preorder(f.ast) {
			var header ast.Stmt
			switch n := n.(type) {
			case *ast.IfStmt:
				header = n.Init
			case *ast.SwitchStmt:
				header = n.Init
			}
			if header != nil && !setsVariables(header) {
				t.Errorf("%s: put the statement before the semicolon on a line of its own", position(header.Pos()))
			}
		}
	}
}

// setsVariables reports whether s is a declaration or a plain assignment, and has only identifiers on its left side.
func setsVariables(s ast.Stmt) bool {
	assign, ok := s.(*ast.AssignStmt)
	if !ok || assign.Tok != token.DEFINE && assign.Tok != token.ASSIGN {
		return false
	}
	for _, target := range assign.Lhs {
		if _, ok := target.(*ast.Ident); !ok {
			return false
		}
	}
	return true
}
