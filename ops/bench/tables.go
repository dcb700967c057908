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
func (s series) ratio() string {
	switch len(s) {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("%.2f", s[0])
	}
	mean, low, high := s.interval()
	return fmt.Sprintf("%.2f (%.2f to %.2f)", mean, low, high)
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
	return r.table(res) + r.ratios(res)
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
		tested, base := key{System: k.System, X: k.X}, key{System: k.System, Build: baseline, X: k.X}
		switch {
		case k.Build == control && slices.Contains(keys, base):
			b = base
		case k.Build == baseline:
			a, b = tested, k
		case k.Build == "" && r.variable == "":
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

// summary compares the systems by their main figures. It omits the lines and columns without a result.
func summary(all results) string {
	header := []string{"measurement"}
	var each []key
	for _, s := range allServices {
		header, each = append(header, s.name), append(each, key{System: s.name})
		if s == etcd || s == floor {
			header = append(header, "Mortise ÷ "+s.name)
		}
	}
	lines := [][]string{header}
	// keys are in the order of allServices, which begins with Mortise.
	add := func(label, row string, m metric, keys ...key) {
		own := all[row].series(keys[0], m)
		if len(own) == 0 {
			return
		}
		line := []string{label}
		for i, s := range allServices {
			var values series
			if i < len(keys) {
				values = all[row].series(keys[i], m)
			}
			line = append(line, "")
			if len(values) > 0 {
				line[len(line)-1] = number(values.median())
			}
			if s == etcd || s == floor {
				line = append(line, own.over(values).ratio())
			}
		}
		lines = append(lines, line)
	}
	at := func(s *system, x int) key { return key{System: s.name, X: x} }
	for _, load := range []struct{ label, workers string }{
		{"pairs/s, 256 workers", "256"}, {"pairs/s, 64 workers", "64"}, {"pairs/s, one worker", "1"},
	} {
		add(load.label, "workers-"+load.workers, throughput, each...)
		add(load.label+", one shard", "workers-"+load.workers, throughput, at(oneShard, 0), at(etcd, 0), at(floor, 0))
	}
	add("pairs/s, 50 waiters for one lock", "handover", throughput, each...)
	add("acquire p50, one worker, ms", "workers-1", p50, each...)
	add("acquire p99, 256 workers, ms", "workers-256", p99, each...)
	add("server CPU per pair, 256 workers, µs", "workers-256", cpuPerPair, each...)
	add("memory per server, 256 workers, MB", "workers-256", memory, each...)
	add("idle server, % of a core", "idle", serverCPU, at(mortise, fewShards), at(etcd, 1))
	add("idle server, MB", "idle", memory, at(mortise, fewShards), at(etcd, 1))
	add("idle server, 1,024 shards, % of a core", "idle", serverCPU, at(mortise, 1024), at(etcd, 1))
	add("idle server, 1,024 shards, MB", "idle", memory, at(mortise, 1024), at(etcd, 1))
	add("1,200 idle sessions, % of a core", "sessions", serverCPU, at(mortise, 1200), at(etcd, 1200))
	if len(lines) == 1 {
		return ""
	}
	for column := len(header) - 1; column > 0; column-- {
		if !slices.ContainsFunc(lines[1:], func(line []string) bool { return line[column] != "" }) {
			for i := range lines {
				lines[i] = slices.Delete(lines[i], column, column+1)
			}
		}
	}
	return markdown(lines)
}
