// Report summarizes the output of one or more `go test -json` runs: the logs of failures, measurements, the slowest
// packages and tests, skipped tests with their reasons, an excerpt of each failure, and finally "N passed, N failed".
// It exits with status 1 if anything failed or no package ran. With CI=true, skipped tests count as failures.
//
// A measurement is a line of a test's log that begins with "figure: ".
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
)

// event is one line of go test -json (see go doc test2json).
type event struct {
	Action      string
	Package     string
	ImportPath  string
	Test        string
	Elapsed     float64
	Output      string
	FailedBuild string
}

// timed is a package or test with the seconds it took.
type timed struct {
	name    string
	seconds float64
}

// maxLogBytes limits the output retained per test. The middle is dropped.
const maxLogBytes = 256 << 10

type report struct {
	out            io.Writer
	forbidSkips    bool
	logs           map[string]string // per package and test, until it ends
	passed, failed int
	skipped        []string
	failures       []failure
	packages       []timed
	tests          []timed
	figures        []string
}

func main() {
	r := &report{out: os.Stdout, forbidSkips: os.Getenv("CI") == "true", logs: map[string]string{}}
	if err := r.read(os.Stdin); err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
	if !r.finish() {
		os.Exit(1)
	}
}

func (r *report) read(in io.Reader) error {
	lines := bufio.NewReaderSize(in, 1<<20)
	for {
		line, err := lines.ReadString('\n')
		if line != "" {
			var e event
			if json.Unmarshal([]byte(line), &e) != nil {
				// Pass through plain output of the go command.
				fmt.Fprint(r.out, line)
			} else {
				r.handle(e)
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (r *report) handle(e event) {
	key := e.Package + " " + e.Test
	switch e.Action {
	case "build-output":
		r.logs["build "+e.ImportPath] += e.Output
	case "output":
		if i := strings.Index(e.Output, "figure: "); i >= 0 {
			r.figures = append(r.figures, strings.TrimSpace(e.Output[i+len("figure: "):]))
		}
		log := r.logs[key] + e.Output
		if len(log) > maxLogBytes {
			log = log[:maxLogBytes/4] + "\n[…]\n" + log[len(log)-maxLogBytes/2:]
		}
		r.logs[key] = log
	case "pass", "fail", "skip":
		if e.Test == "" {
			r.endPackage(e)
			break
		}
		switch e.Action {
		case "pass":
			r.passed++
		case "fail":
			r.fail(key, r.logs[key], excerpt(r.logs[key]))
		case "skip":
			r.skipped = append(r.skipped, key+": "+reason(r.logs[key]))
		}
		r.tests = append(r.tests, timed{key, e.Elapsed})
		delete(r.logs, key)
	}
}

func (r *report) fail(name, log string, cause []string) {
	r.failed++
	r.failures = append(r.failures, failure{name, cause})
	fmt.Fprintf(r.out, "--- FAIL: %s\n%s", name, log)
}

// endPackage counts a package that crashed, timed out, or failed without a failed test as one failure.
func (r *report) endPackage(e event) {
	if e.Action == "skip" {
		return // no test files
	}
	inPackage := func(key string) bool { return strings.HasPrefix(key, e.Package+" ") }
	name, log := e.Package, r.logs["build "+e.FailedBuild]
	for _, key := range slices.Sorted(maps.Keys(r.logs)) {
		if inPackage(key) { // the package's own output, or that of a test that has not ended
			if crash.MatchString(r.logs[key]) {
				name = strings.TrimSpace(key)
			}
			log += r.logs[key]
			delete(r.logs, key)
		}
	}
	word := "ok  "
	if e.Action == "fail" {
		word = "FAIL"
		if crash.MatchString(log) {
			r.fail(name, log, excerpt(log))
		} else if !slices.ContainsFunc(r.failures, func(f failure) bool { return inPackage(f.name) }) {
			r.fail(name, log, firstLines(log))
		}
	}
	fmt.Fprintf(r.out, "%s\t%s\t%.1fs\n", word, e.Package, e.Elapsed)
	r.packages = append(r.packages, timed{e.Package, e.Elapsed})
}

// reason returns the message of t.Skip, which is the last entry in the log of a skipped test.
func reason(log string) string {
	entries := logEntry.FindAllStringSubmatch(log, -1)
	if len(entries) == 0 {
		return "no reason given"
	}
	return entries[len(entries)-1][1]
}

// finish prints the summary and reports whether the run passed.
func (r *report) finish() bool {
	if r.forbidSkips && len(r.skipped) > 0 {
		r.failed += len(r.skipped)
		r.failures = append(r.failures, failure{name: "every skipped test, because CI=true forbids skips"})
	}
	section(r.out, "figures", r.figures)
	section(r.out, "slowest packages", slowest(r.packages, 8))
	section(r.out, "slowest tests", slowest(r.tests, 8))
	section(r.out, "skipped", r.skipped)
	section(r.out, "failed", summarize(r.failures))
	fmt.Fprintf(r.out, "%d passed, %d failed\n", r.passed, r.failed)
	if len(r.packages) == 0 {
		fmt.Fprintln(os.Stderr, "report: no package was tested")
		return false
	}
	return r.failed == 0
}

func section(w io.Writer, title string, lines []string) {
	if len(lines) == 0 {
		return
	}
	fmt.Fprintf(w, "\n%s:\n", title)
	for _, l := range lines {
		fmt.Fprintf(w, "  %s\n", l)
	}
	fmt.Fprintln(w)
}

func slowest(all []timed, n int) []string {
	slices.SortStableFunc(all, func(a, b timed) int { return cmp.Compare(b.seconds, a.seconds) })
	var out []string
	for _, t := range all[:min(n, len(all))] {
		out = append(out, fmt.Sprintf("%6.1fs  %s", t.seconds, t.name))
	}
	return out
}
