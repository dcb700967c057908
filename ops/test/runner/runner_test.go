//go:build unix

package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// prelude defines the functions with which the scripts of these tests print the events of `go test -json`. The variable
// run counts the runs of the current suite.
const prelude = `#!/bin/sh
cd "$(dirname "$0")"
echo "$1" >>"runs-$1"
run=$(wc -l <"runs-$1" | tr -d ' ')
event() { printf '{"Action":"%s","Package":"p","Test":"%s","Output":"%s"}\n' "$@"; }
end() { event output "$2" "    x_test.go:1: $3\\n"; event "$1" "$2" ""; }
`

type fixture struct {
	*runner
	t      *testing.T
	output strings.Builder
	commit string
}

func newFixture(t *testing.T, body string) *fixture {
	f := &fixture{t: t, commit: "abc"}
	dir := t.TempDir()
	version := func() (string, error) { return f.commit, nil }
	f.runner = &runner{script: filepath.Join(dir, "suites.sh"), dir: dir, version: version, out: &f.output}
	if err := os.WriteFile(f.script, []byte(prelude+body), 0o755); err != nil {
		t.Fatal(err)
	}
	return f
}

func (f *fixture) wantRuns(name string, want int) {
	f.t.Helper()
	text, _ := os.ReadFile(filepath.Join(f.dir, "runs-"+name))
	if got := strings.Count(string(text), "\n"); got != want {
		f.t.Errorf("%s ran %d times, want %d:\n%s", name, got, want, &f.output)
	}
}

// failures returns the concatenation of the saved failures.
func (f *fixture) failures() (all string) {
	files, _ := filepath.Glob(filepath.Join(f.dir, "failures", "*"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		all += string(text)
	}
	return all
}

// interruption returns a context that ends when the script writes to the pipe "interrupt".
func (f *fixture) interruption() context.Context {
	pipe := filepath.Join(f.dir, "interrupt")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		f.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(f.t.Context())
	go func() {
		os.ReadFile(pipe)
		cancel()
	}()
	return ctx
}

func TestOutcomes(t *testing.T) {
	const starved = `end skip TestA "inconclusive: lost a lease"`
	for _, c := range []struct {
		name, script string
		runs         int
		replay       string // of the failure; empty if the suite passes
	}{
		{"pass", `end pass TestA "replay: make other"`, 1, ""},
		{"package without tests", `event skip "" ""`, 1, ""},
		{"exit status", `exit 1`, 1, "make test-suite SUITE=s"},
		{"skip", `end skip TestA "needs root"`, 1, "make test-suite SUITE=s"},
		{"seed", `end pass TestA "replay: make other"; end fail TestB "replay: make seed"; exit 1`, 1, "make seed"},
		{"plain seed", `echo "replay: go test -replay 7"; exit 1`, 1, "go test -replay 7"},
		{"starved once", `if [ $run = 1 ]; then ` + starved + `; fi`, 2, ""},
		{"starved twice", starved, 2, "make test-suite SUITE=s"},
		{"starved beside a violation", starved + `; end fail TestB P1; exit 1`, 1, "make test-suite SUITE=s"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, c.script)
			err := f.qualify(t.Context(), []suite{{name: "s"}})
			f.wantRuns("s", c.runs)
			if (err != nil) != (c.replay != "") {
				t.Fatalf("got the error %v:\n%s", err, &f.output)
			}
			want := "s failed on abc\nreplay: " + c.replay + "\n\n"
			if err != nil && !strings.HasPrefix(f.failures(), want) {
				t.Errorf("got the failure %q, want the prefix %q", f.failures(), want)
			}
		})
	}
}

func TestQualifyContinuesAfterInterruption(t *testing.T) {
	f := newFixture(t, `if [ $1$run = b1 ]; then echo >interrupt; exec sleep 600; fi`)
	suites := []suite{{name: "a"}, {name: "b"}, {name: "c"}}
	if err := f.qualify(f.interruption(), suites); err == nil || f.failures() != "" {
		t.Fatalf("got the error %v and the failures %q, want only an error", err, f.failures())
	}
	if err := f.qualify(t.Context(), suites); err != nil {
		t.Fatal(err)
	}
	f.wantRuns("a", 1)
	f.wantRuns("b", 2)
	f.wantRuns("c", 1)

	f.commit = "def"
	if err := f.qualify(t.Context(), suites); err != nil {
		t.Fatal(err)
	}
	f.wantRuns("a", 2)
}

func TestRetryDoesNotCloseFailure(t *testing.T) {
	f := newFixture(t, `[ $1$run != a1 ]`)
	suites := []suite{{name: "a"}, {name: "b"}, {name: "c", background: true}}
	for range 2 {
		if f.qualify(t.Context(), suites) == nil {
			t.Fatal("a commit with an open failure has qualified")
		}
	}
	os.RemoveAll(filepath.Join(f.dir, "failures"))
	if err := f.qualify(t.Context(), suites); err != nil {
		t.Fatal(err)
	}
	f.wantRuns("a", 2)
	f.wantRuns("b", 1)
	f.wantRuns("c", 1)
}

func TestExclusiveSuiteRunsAlone(t *testing.T) {
	// The directory cannot be created while the other suite is running.
	f := newFixture(t, `mkdir running && sleep 0.3 && rmdir running`)
	suites := []suite{{name: "a", exclusive: true}, {name: "b", background: true}}
	if err := f.qualify(t.Context(), suites); err != nil {
		t.Fatalf("%v:\n%s", err, &f.output)
	}
}

func TestQualifyNeedsOneCommit(t *testing.T) {
	f := newFixture(t, "")
	f.commit += dirtySuffix
	if f.qualify(t.Context(), []suite{{name: "a"}}) == nil {
		t.Error("a modified tree has qualified")
	}
	f.version = func() (string, error) {
		f.commit += "x"
		return f.commit, nil
	}
	if f.qualify(t.Context(), []suite{{name: "a"}}) == nil {
		t.Error("a tree that changed during the run has qualified")
	}
}

func TestSearchContinuesAfterFailures(t *testing.T) {
	f := newFixture(t, `case $1$run in
		broken*) exit 1 ;;
		seeds1 | seeds3) echo "replay: go test -replay $run"; exit 1 ;;
		seeds5) echo >interrupt; exec sleep 600 ;;
	esac`)
	if f.search(f.interruption(), []suite{{name: "broken"}, {name: "seeds"}}) == nil {
		t.Error("a search with open failures has succeeded")
	}
	f.wantRuns("broken", 2)
	f.wantRuns("seeds", 5)
	got := f.failures()
	if strings.Count(got, "seeds failed") != 2 ||
		!strings.Contains(got, "-replay 1") || !strings.Contains(got, "-replay 3") {
		t.Errorf("want the failures of the first and third run of seeds, got:\n%s", got)
	}
}
