package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// number formats a non-negative value with thousands separators, and with decimals only if it is small.
func number(v float64) string {
	switch {
	case v == 0:
		return "0"
	case v < 0.995:
		return fmt.Sprintf("%.2f", v)
	case v < 99.95:
		return fmt.Sprintf("%.1f", v)
	}
	return integer(int(v + 0.5))
}

func integer(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", integer(n/1000), n%1000)
}

// String formats the median, and the range if there are several rounds.
func (s series) String() string {
	switch len(s) {
	case 0:
		return ""
	case 1:
		return number(s[0])
	}
	return fmt.Sprintf("%s (%s to %s)", number(s.median()), number(slices.Min(s)), number(slices.Max(s)))
}

// ratio formats the ratio of each round as a mean with its confidence interval.
func (s series) ratio() string { return s.ratioWith(2) }

// ratioWith is like ratio, with the given number of decimals.
func (s series) ratioWith(decimals int) string {
	switch len(s) {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("%.*f", decimals, s[0])
	}
	mean, low, high := s.interval()
	return fmt.Sprintf("%.*f (%.*f to %.*f)", decimals, mean, decimals, low, decimals, high)
}

// markdown formats a table whose first line is the header. Columns are padded, so that it is legible in a terminal.
func markdown(lines [][]string) string {
	widths := make([]int, len(lines[0]))
	for _, line := range lines {
		for i, cell := range line {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	var rule []string
	for _, width := range widths {
		rule = append(rule, strings.Repeat("-", width))
	}
	var b strings.Builder
	for _, line := range slices.Insert(lines, 1, rule) {
		for i, cell := range line {
			fmt.Fprintf(&b, "| %-*s ", widths[i], cell)
		}
		b.WriteString("|\n")
	}
	return b.String()
}

// describe names a trial.
func (r row) describe(k key) string {
	if r.variable == "" {
		return k.label()
	}
	return fmt.Sprintf("%s, %s %s", k.label(), integer(k.X), r.variable)
}

func (r row) progress(s sample) string {
	text := r.describe(s.key)
	for _, m := range r.columns {
		text += fmt.Sprintf("; %s: %s", m.label, number(m.of(s)))
	}
	if s.Saturated {
		text += "; saturated"
	}
	return text
}

// table formats a result, below a caption with its command and circumstances.
func (r row) table(res result) string {
	header := []string{"system"}
	if r.variable != "" {
		header = append(header, r.variable)
	}
	for _, m := range r.columns {
		header = append(header, m.label)
	}
	lines := [][]string{header}
	for _, k := range res.keys() {
		line := []string{k.label() + " " + res.Versions[k.label()]}
		if r.variable != "" {
			line = append(line, integer(k.X))
		}
		for i, m := range r.columns {
			switch values := res.series(k, m); {
			case len(values) == 0:
				line = append(line, "saturated")
			case m.label == lost.label || m.label == slowest.label: // a median would hide one bad round
				line = append(line, number(slices.Max(values)))
			case i == 0:
				line = append(line, values.String())
			default:
				line = append(line, number(values.median()))
			}
		}
		lines = append(lines, line)
	}
	caption := fmt.Sprintf("**%s** (`make bench ROWS=%s`): %d × %g s on %d CPUs", r.title, r.name, res.Rounds,
		res.Seconds, res.CPUs)
	if res.Shards > 0 {
		caption += fmt.Sprintf(", %d shards", res.Shards)
	}
	if res.CPULimit > 0 {
		caption += fmt.Sprintf(", %g cores per node", res.CPULimit)
	}
	return caption + ", " + res.Date.Format(time.DateOnly) + "\n\n" + markdown(lines)
}

// report formats a result and the figures that are derived from it.
func (r row) report(res result) string {
	if r.name == "target" {
		return targetVerdict(res) + "\n" + r.table(res)
	}
	if slices.ContainsFunc(res.Samples, func(s sample) bool { return s.Build == baseline }) {
		return r.table(res) + r.buildRatios(res)
	}
	return r.table(res) + r.ratios(res)
}

// buildRatios compares each build with the baseline, round by round.
func (r row) buildRatios(res result) string {
	if res.Rounds < 2 {
		return ""
	}
	metrics := []metric{cpuPerPair, clientCPUPerPair, totalCPUPerPair, throughput, p50, p99}
	header := []string{"÷ baseline, with the 95% interval"}
	for _, m := range metrics {
		header = append(header, m.label)
	}
	lines, keys := [][]string{header}, res.keys()
	for _, k := range keys {
		base := k
		base.Build = baseline
		if k == base || !slices.Contains(keys, base) {
			continue
		}
		line := []string{r.describe(k)}
		for _, m := range metrics {
			line = append(line, res.series(k, m).over(res.series(base, m)).ratioWith(3))
		}
		lines = append(lines, line)
	}
	return "\n" + markdown(lines)
}

// ratios compares the trials of a row that has several rounds, round by round.
func (r row) ratios(res result) string {
	if res.Rounds < 2 || len(res.keys()) < 2 || r.ofSDKs() { // sdkSummary compares the SDKs
		return ""
	}
	metrics := []metric{throughput, p50, p99, cpuPerPair}
	header := []string{"ratio, with its 95% interval"}
	for _, m := range metrics {
		header = append(header, m.label)
	}
	lines, keys := [][]string{header}, res.keys()
	for _, k := range keys[1:] {
		a, b := k, keys[0]
		if k.Build == "" && r.variable == "" {
			a, b = b, a
		}
		line := []string{r.describe(a) + " ÷ " + r.describe(b)}
		for _, m := range metrics {
			line = append(line, res.series(a, m).over(res.series(b, m)).ratio())
		}
		lines = append(lines, line)
	}
	return "\n" + markdown(lines)
}
