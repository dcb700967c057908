//go:build unix

package main

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// An outcome is the result of one run of a suite.
type outcome string

const (
	passed       outcome = "passed"
	failed       outcome = "FAILED"
	inconclusive outcome = "inconclusive"
	interrupted  outcome = "interrupted"
)

var (
	replayLine       = regexp.MustCompile(`\breplay(?: \(.*\))?: ((?:\w+=\S+ )*(?:go test|make) .*)`)
	inconclusiveLine = regexp.MustCompile(`(?m)^\s*\S+\.go:\d+: inconclusive: `)
)

// A report summarizes the output of a suite, which consists of the events of `go test -json` and of plain lines.
type report struct {
	// running has the output of the tests and packages that have not ended. The key of plain lines is empty.
	running map[string]string
	// problems has the output of the tests that failed or were skipped, and of the packages that failed.
	problems []string

	failed, skipped, inconclusive int // numbers of tests
}

// add takes a line of the suite's output, and returns the text for its log.
func (r *report) add(line string) string {
	var event struct{ Action, Package, Test, Output string }
	if json.Unmarshal([]byte(line), &event) != nil || event.Action == "" {
		event.Output = line
		if replayLine.MatchString(line) { // the scripts of seeds and fuzzers print such a line only for a failure
			r.failed++
		}
	}
	if r.running == nil {
		r.running = map[string]string{}
	}
	key := event.Package + event.Test
	output := tail(r.running[key]+event.Output, maxOutput)
	delete(r.running, key)
	switch {
	case event.Action == "fail":
		r.problems = append(r.problems, output)
		if event.Test != "" {
			r.failed++
		}
	case event.Action == "skip" && event.Test != "":
		r.problems = append(r.problems, output)
		if inconclusiveLine.MatchString(output) {
			r.inconclusive++
		} else {
			r.skipped++
		}
	case event.Action != "pass" && event.Action != "skip":
		r.running[key] = output
	}
	return event.Output
}

// maxOutput bounds the bytes that a report keeps of each test. The log has the whole output.
const maxOutput = 256 << 10

func tail(s string, n int) string { return s[max(0, len(s)-n):] }

// outcome judges a suite that has ended, given whether its script succeeded.
func (r *report) outcome(succeeded bool) outcome {
	switch {
	case !succeeded || r.failed > 0 || r.skipped > 0:
		return failed
	case r.inconclusive > 0:
		return inconclusive
	default:
		return passed
	}
}

// details returns the output that explains a failure, with at most limit bytes from each source.
func (r *report) details(limit int) string {
	var b strings.Builder
	for _, output := range r.problems {
		b.WriteString(tail(output, limit))
	}
	for _, output := range r.running { // plain lines, and the tests that a panic or a timeout has ended
		b.WriteString(tail(output, limit))
	}
	return b.String()
}

// replays returns the commands that the failed tests have logged as "replay: COMMAND".
func (r *report) replays() (commands []string) {
	for _, match := range replayLine.FindAllStringSubmatch(r.details(maxOutput), -1) {
		if !slices.Contains(commands, match[1]) {
			commands = append(commands, match[1])
		}
	}
	return commands
}
