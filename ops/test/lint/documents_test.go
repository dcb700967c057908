package lint

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func read(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

var (
	codeSpan = regexp.MustCompile("`([^`\n]+)`")
	testName = regexp.MustCompile(`^(Test|Fuzz|Benchmark|Example)[A-Z_][A-Za-z0-9_]*$`)
	repoPath = regexp.MustCompile(`^(proto|internal|shard|placement|node|gateway|sdk|ops|\.ci)(/[A-Za-z0-9_.*-]+)*/?$`)
)

// documents returns the Markdown files of every directory, relative to the root.
func documents(t *testing.T) []string {
	t.Helper()
	return slices.DeleteFunc(listFiles(t, root), func(file string) bool { return filepath.Ext(file) != ".md" })
}

// TestDocumentReferences checks that the paths, tests and make targets in the documents exist.
func TestDocumentReferences(t *testing.T) {
	tests := testNames(t)
	makefile := read(t, "Makefile")
	for _, doc := range documents(t) {
		for _, m := range codeSpan.FindAllStringSubmatch(read(t, doc), -1) {
			span := m[1]
			switch {
			case testName.MatchString(span):
				if !tests[span] {
					t.Errorf("%s names the test %s, which does not exist", doc, span)
				}
			case repoPath.MatchString(span):
				found, err := filepath.Glob(filepath.Join(root, span))
				if err != nil || len(found) == 0 {
					t.Errorf("%s names %s, which does not exist", doc, span)
				}
			case strings.HasPrefix(span, "make "):
				target := strings.Fields(span)[1]
				if !strings.Contains(makefile, "\n"+target+":") {
					t.Errorf("%s names `%s`, but the Makefile has no such target", doc, span)
				}
			}
		}
	}
}

// TestGuidesShowReleaseTests checks that each guide's example of a test is the one that `make release-test` runs.
func TestGuidesShowReleaseTests(t *testing.T) {
	for guide, example := range map[string]string{
		"docs/use/java.md":       "ops/test/release/testdata/maven/src/test/java/LostLockTest.java",
		"docs/use/python.md":     "ops/test/release/testdata/python/test_lost_lock.py",
		"docs/use/typescript.md": "ops/test/release/testdata/node/lost-lock.test.mjs",
	} {
		if !strings.Contains(read(t, guide), read(t, example)) {
			t.Errorf("%s does not show the text of %s", guide, example)
		}
	}
}

// TestReadmeShowsTestedProgram checks that the README's program is in the Python guide, whose programs other tests run.
func TestReadmeShowsTestedProgram(t *testing.T) {
	program := regexp.MustCompile("(?s)```python\n.*?```").FindString(read(t, "README.md"))
	if program == "" || !strings.Contains(read(t, "docs/use/python.md"), program) {
		t.Error("README.md must show a program of docs/use/python.md")
	}
}

// TestReadmeIsShort keeps the README at a length that a stranger finishes.
func TestReadmeIsShort(t *testing.T) {
	const limit = 900
	prose := regexp.MustCompile("(?s)```.*?```").ReplaceAllString(read(t, "README.md"), "")
	if words := len(strings.Fields(prose)); words > limit {
		t.Errorf("README.md has %d words outside its code, want at most %d; move details into docs", words, limit)
	}
}

// promiseRow matches a row of the tables of guarantees and tolerances in ARCHITECTURE.md.
var promiseRow = regexp.MustCompile(`(?m)^\| (P\d+) \| .+ \| ([^|]+) \|$`)

// TestPromisesHaveTests checks that P1 to P12 are stated in order, and that each statement names an existing test.
func TestPromisesHaveTests(t *testing.T) {
	tests := testNames(t)
	var got, want []string
	for _, row := range promiseRow.FindAllStringSubmatch(read(t, "ARCHITECTURE.md"), -1) {
		got = append(got, row[1])
		spans := codeSpan.FindAllStringSubmatch(row[2], -1)
		if !slices.ContainsFunc(spans, func(span []string) bool { return tests[span[1]] }) {
			t.Errorf("ARCHITECTURE.md: promise %s must name an existing test", row[1])
		}
	}
	for i := range 12 {
		want = append(want, fmt.Sprint("P", i+1))
	}
	if got = slices.Compact(got); !slices.Equal(got, want) { // a tolerance can have several rows
		t.Errorf("ARCHITECTURE.md has the promises %v, want %v", got, want)
	}
}

// testNames returns the top-level identifiers of all test files.
func testNames(t *testing.T) map[string]bool {
	tests := map[string]bool{}
	for _, f := range goFiles(t) {
		if f.test {
			for name := range f.ast.Scope.Objects {
				tests[name] = true
			}
		}
	}
	return tests
}
