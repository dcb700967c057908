//go:build unix

// Command runner runs the suites of ops/test/suites.sh for `make qualify` and `make search`.
//
// Both commands run two sequences of suites at once, called lanes. The suites of the foreground lane depend on real
// time. The suites of the background lane do not, so they get only the CPU time that the foreground lane leaves unused.
// An exclusive suite waits for the other lane's current suite to end, and then has the machine to itself.
//
// A suite passes if its script succeeds and no test is skipped, because a skipped test has verified nothing. If the
// only skipped tests are inconclusive (see package machine), the suite runs a second time, and must then pass.
//
// Each failure is saved in .cache/failures, with its commit and the commands that replay it. A failure is open until
// somebody deletes that file. A commit with an open failure does not qualify, even if the suite has since passed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

const script = "ops/test/suites.sh"

func main() {
	only := flag.String("suites", "", "run only these suites, separated by spaces")
	duration := flag.Duration("duration", 0, "stop a search after this time; 0: run until interrupted")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := run(ctx, flag.Arg(0), strings.Fields(*only), *duration)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", flag.Arg(0), err)
		os.Exit(1)
	}
}

func run(ctx context.Context, command string, only []string, duration time.Duration) error {
	if command != "qualify" && command != "search" {
		return errors.New("usage: runner [FLAG...] qualify|search")
	}
	suites, err := listSuites(command, only)
	if err != nil {
		return err
	}
	r := &runner{script: script, dir: ".cache", version: gitVersion, out: os.Stdout}
	if command == "qualify" {
		return r.qualify(ctx, suites)
	}
	if duration > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, duration)
		defer cancel()
	}
	return r.search(ctx, suites)
}

// listSuites returns the suites of a command, or those among them that only names.
func listSuites(command string, only []string) ([]suite, error) {
	out, err := exec.Command(script, "list", command).Output()
	if err != nil {
		return nil, fmt.Errorf("listing the suites: %w", err)
	}
	exclusive, err := exec.Command(script, "list", "exclusive").Output()
	if err != nil {
		return nil, fmt.Errorf("listing the exclusive suites: %w", err)
	}
	all := strings.Fields(string(out))
	for _, name := range only {
		if !slices.Contains(all, name) {
			return nil, fmt.Errorf("SUITES: unknown suite %q; the suites are: %s", name, strings.Join(all, " "))
		}
	}
	foreground, _, _ := strings.Cut(string(out), "\n")
	var suites []suite
	for _, name := range all {
		if len(only) == 0 || slices.Contains(only, name) {
			suites = append(suites, suite{
				name:       name,
				background: !slices.Contains(strings.Fields(foreground), name),
				exclusive:  slices.Contains(strings.Fields(string(exclusive)), name),
			})
		}
	}
	return suites, nil
}

// dirtySuffix marks the version of a working tree that differs from its commit.
const dirtySuffix = "-dirty"

// gitVersion returns the abbreviated commit at HEAD, followed by dirtySuffix if the working tree differs from it.
func gitVersion() (string, error) {
	commit, err := exec.Command("git", "rev-parse", "--short=12", "HEAD").Output()
	if err != nil {
		return "", fmt.Errorf("finding the commit, which needs a Git checkout: %w", err)
	}
	changes, err := exec.Command("git", "status", "--porcelain").Output()
	if err != nil {
		return "", fmt.Errorf("git status: %w", err)
	}
	version := strings.TrimSpace(string(commit))
	if len(changes) > 0 {
		version += dirtySuffix
	}
	return version, nil
}
