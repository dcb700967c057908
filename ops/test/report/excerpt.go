package main

import (
	"regexp"
	"slices"
	"strings"
)

const (
	// summaryLines is the number of lines that all failures share. CI shows only the end of a long output.
	summaryLines = 50
	// An excerpt has at most maxExcerptLines lines of about maxExcerptWidth bytes.
	maxExcerptLines, maxExcerptWidth = 12, 300
)

// failure is a failed test or package, with the lines of its output that give the cause.
type failure struct {
	name    string
	excerpt []string
}

var (
	// logEntry matches a message logged through testing.T: its first line, and then up to two more.
	logEntry = regexp.MustCompile(`(?m)^    (\S+\.go:\d+: .*)(?:\n {8}.*){0,2}`)
	// incidental matches the messages that state no failure: measurements, and the logs of child processes.
	incidental = regexp.MustCompile(`^\S+ (figure: |(log )?tail of )`)
	// crash matches the start of a report of the Go runtime. One in a child's log is indented.
	crash = regexp.MustCompile(
		`(?m)^(panic: |fatal error: |SIG[A-Z]+: |signal: |WARNING: DATA RACE|\S*\s?ThreadSanitizer)`)
)

// excerpt returns the crash report in a test's log, or else the test's own messages.
func excerpt(log string) (lines []string) {
	if at := crash.FindStringIndex(log); at != nil {
		return firstLines(log[at[0]:])
	}
	for _, entry := range logEntry.FindAllStringSubmatch(log, -1) {
		if !incidental.MatchString(entry[1]) {
			lines = append(lines, firstLines(entry[0])...)
		}
	}
	return lines
}

// firstLines returns the first lines of text that are not blank.
func firstLines(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); len(line) > maxExcerptWidth {
			line = strings.ToValidUTF8(line[:maxExcerptWidth], "") + "…"
		}
		if line != "" && len(lines) < maxExcerptLines {
			lines = append(lines, line)
		}
	}
	return lines
}

// summarize lists the failures with their excerpts. A long excerpt loses its middle: the output of go test does not
// distinguish errors from other messages, but the first error tends to be early, and a fatal one is last.
func summarize(failures []failure) (lines []string) {
	explained := len(slices.DeleteFunc(slices.Clone(failures), func(f failure) bool { return len(f.excerpt) == 0 }))
	each := min(maxExcerptLines, max(2, (summaryLines-len(failures))/max(1, explained)))
	for _, f := range failures {
		lines = append(lines, f.name)
		if n := len(f.excerpt); n > each {
			f.excerpt = slices.Concat(f.excerpt[:each-each/2], f.excerpt[n-each/2:])
		}
		for _, line := range f.excerpt {
			lines = append(lines, "    "+line)
		}
	}
	return lines
}
