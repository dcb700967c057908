package lint

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// trapRow matches a row of the table in docs/traps.md:
//
//	| T1 | failure class | levels | state | tests | gaps |
var trapRow = regexp.MustCompile(`(?m)^\| (T\d+) \|(.+)\|$`)

var (
	// trapTests matches a package directory followed by one or more test names.
	trapTests  = regexp.MustCompile("`([a-z0-9/]+)`( `(?:Test|Fuzz)[A-Za-z0-9_]+`(?:, `(?:Test|Fuzz)[A-Za-z0-9_]+`)*)")
	trapLevels = []string{"model", "simulator", "crash layer", "process", "chaos"}
	// levelOf maps a package to the level of its tests. The default is "model".
	levelOf = map[string]string{
		"ops/test/sim": "simulator", "ops/test/crash": "crash layer", "ops/test/e2e": "process",
		"ops/test/chaos": "chaos",
	}
	trapStates = []string{"covered", "partly", "open", "not built yet"}
)

// TestTrapTable validates docs/traps.md. A row that is at least partly covered must name existing tests and
// their levels, and a row that is not fully covered must describe the gap.
func TestTrapTable(t *testing.T) {
	in := map[string]bool{} // keyed by "dir TestName"
	for _, f := range goFiles(t) {
		if f.test {
			for name := range f.ast.Scope.Objects {
				in[f.dir()+" "+name] = true
			}
		}
	}
	rows := trapRow.FindAllStringSubmatch(read(t, "docs/traps.md"), -1)
	if len(rows) == 0 {
		t.Fatal("docs/traps.md has no rows")
	}
	for i, m := range rows {
		for _, problem := range trapProblems(i, m[1], strings.Split(m[2], "|"), in) {
			t.Errorf("docs/traps.md, %s: %s", m[1], problem)
		}
	}
}

// trapProblems returns the errors in row i, counted from 0.
func trapProblems(i int, id string, cells []string, in map[string]bool) (problems []string) {
	bad := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	if want := fmt.Sprint("T", i+1); id != want {
		bad("out of sequence, want %s", want)
	}
	if len(cells) != 5 {
		bad("has %d columns besides the id, want 5", len(cells))
		return problems
	}
	for k := range cells {
		cells[k] = strings.TrimSpace(cells[k])
	}
	kind, levels, state, tests, gaps := cells[0], cells[1], cells[2], cells[3], cells[4]
	if kind == "" {
		bad("has no failure class")
	}
	if !slices.Contains(trapStates, state) {
		bad("its state is %q, want one of %q", state, trapStates)
	}
	if state != "covered" && gaps == "" {
		bad("is %q but describes no gap", state)
	}
	if state == "open" || state == "not built yet" {
		if levels != "" || tests != "" {
			bad("is %q and names a level or a test", state)
		}
		return problems
	}
	named, reached := 0, map[string]bool{}
	for _, m := range trapTests.FindAllStringSubmatch(tests, -1) {
		reached[cmp.Or(levelOf[m[1]], "model")] = true
		for _, name := range codeSpan.FindAllStringSubmatch(m[2], -1) {
			named++
			if !in[m[1]+" "+name[1]] {
				bad("there is no %s in %s", name[1], m[1])
			}
		}
	}
	spans := 0
	for _, m := range codeSpan.FindAllStringSubmatch(tests, -1) {
		switch {
		case testName.MatchString(m[1]):
			spans++
		case strings.HasSuffix(m[1], ".txt"):
			named, spans = named+1, spans+1
			reached["model"] = true
			if _, err := os.Stat(filepath.Join(root, m[1])); err != nil {
				bad("there is no %s", m[1])
			}
		}
	}
	if named == 0 || named != spans {
		bad("%d of the %d tests follow a package directory, want all and at least one", named, spans)
	}
	want := slices.DeleteFunc(slices.Clone(trapLevels), func(l string) bool { return !reached[l] })
	if levels != strings.Join(want, ", ") {
		bad("its levels are %q, want %q", levels, want)
	}
	return problems
}

func TestTrapProblems(t *testing.T) {
	in := map[string]bool{"ops/test/sim TestX": true}
	for row, want := range map[string]string{
		"k|simulator|covered|`ops/test/sim` `TestX`|":           "",
		"k|simulator|partly|`ops/test/sim` `TestX`|this":        "",
		"k|simulator, model|partly|`ops/test/sim` `TestX`|this": "its levels",
		"k||open|||":                                       "6 columns",
		"k||open||":                                        "describes no gap",
		"k|simulator|open||this":                           "names a level",
		"k||covered|`ops/test/sim` `TestX`|":               "its levels",
		"k|simulator|covered||":                            "0 of the 0 tests",
		"k|simulator|covered|`ops/test/sim` `TestY`|":      "no TestY in ops/test/sim",
		"k|simulator|covered|`ops/test/e2e` `TestX`|":      "no TestX in ops/test/e2e",
		"k|simulator|covered|`TestX`|":                     "0 of the 1 tests",
		"k|model|covered|`shard/testdata/stories/no.txt`|": "no shard/testdata/stories/no.txt",
		"k|simulator|partly|`ops/test/sim` `TestX`|":       "describes no gap",
		"|simulator|covered|`ops/test/sim` `TestX`|":       "no failure class",
		"k|simulator|covered|`ops/test/sim` `TestX`":       "4 columns",
		"k|simulator|done|`ops/test/sim` `TestX`|":         "its state",
		"k|simulator|covered|`ops/test/sim`, `TestX`|":     "0 of the 1 tests",
	} {
		got := strings.Join(trapProblems(0, "T1", strings.Split(row, "|"), in), "; ")
		if want == "" && got != "" || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", row, got, want)
		}
	}
	if got := trapProblems(1, "T1", strings.Split("k|||open|x", "|"), in); len(got) == 0 ||
		!strings.Contains(got[0], "want T2") {
		t.Errorf("misnumbered row: got %q, want a sequence error", got)
	}
}
