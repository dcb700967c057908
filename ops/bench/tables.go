package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/mortise-lock/mortise/ops/internal/bench"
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

func (r row) progress(s sample) string {
	text := s.System
	if r.variable != "" {
		text += fmt.Sprintf(", %s %s", integer(s.X), r.variable)
	}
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
	if r.variable == "" {
		header = slices.Insert(header, 2, "Mortise ÷ this")
	}
	lines, keys := [][]string{header}, res.keys()
	slices.SortStableFunc(keys, func(a, b key) int { return systemIndex(a.System) - systemIndex(b.System) })
	for _, k := range keys {
		line := []string{k.System + " " + res.Versions[k.System]}
		if r.variable != "" {
			line = append(line, integer(k.X))
		}
		for i, m := range r.columns {
			switch values := res.series(k, m); {
			case len(values) == 0:
				line = append(line, "saturated")
			case m.label == fastP99.label && k.X == 0:
				line = append(line, "")
			case i == 0:
				line = append(line, values.String())
			default:
				line = append(line, number(values.median()))
			}
		}
		if r.variable == "" {
			ratio := ""
			if k != keys[0] {
				ratio = res.series(keys[0], throughput).over(res.series(k, throughput)).String()
			}
			line = slices.Insert(line, 2, ratio)
		}
		lines = append(lines, line)
	}
	caption := fmt.Sprintf("**%s** (`make bench ROWS=%s`): %d × %g s on %d CPUs", r.title, r.name, res.Rounds,
		res.Seconds, res.CPUs)
	if res.Shards > 0 {
		caption += fmt.Sprintf(", %d shards", res.Shards)
	}
	return caption + ", " + res.Date.Format(time.DateOnly) + "\n\n" + markdown(lines)
}

// summary formats the figures for which the project has an aim. It omits those of rows without a result.
func summary(all results) string {
	lines := [][]string{{"measurement", "row", "Mortise", "compared with", "ratio", "aim"}}
	add := func(label, row string, m metric, ours, other key, otherLabel, aim string) {
		if a, b := all[row].series(ours, m), all[row].series(other, m); len(a) > 0 && len(b) > 0 {
			ratio := ""
			if slices.Min(b) > 0 && other.System != etcdAndRedis.name { // a ratio to an overloaded peer misleads
				ratio = a.over(b).String()
			}
			lines = append(lines,
				[]string{label, row, number(a.median()), otherLabel + ": " + number(b.median()), ratio, aim})
		}
	}
	m := func(x int) key { return key{mortise.name, x} }
	e := func(x int) key { return key{etcd.name, x} }
	add("pairs/s, 256 workers", "workers-256", throughput, m(0), e(0), "etcd", "ratio 10")
	add("pairs/s, 64 workers", "workers-64", throughput, m(0), e(0), "etcd", "ratio 8")
	add("pairs/s, one worker", "workers-1", throughput, m(0), e(0), "etcd", "ratio 2.5")
	add("hand-overs/s, 50 waiters", "handover", throughput, m(0), e(0), "etcd", "ratio 6")
	add("server CPU per pair, µs", "workers-256", cpuPerPair, m(0), e(0), "etcd", "60 µs")
	add("pairs/s, HTTP/JSON", "http", throughput, key{mortiseHTTP.name, 0}, key{etcdHTTP.name, 0}, "etcd", "ratio 3")
	add("pairs/s, 256 shards", "shards", throughput, m(256), m(16), "16 shards", "ratio 0.8")
	fleet, mix := key{etcdAndRedis.name, 0}, key{etcdAndRedis.name, targetFastRate}
	add("fleet workload, held locks", "target", held, m(0), fleet, "etcd", integer(bench.FleetConfig().Locks))
	add("fleet workload, pairs/s", "target", throughput, m(0), fleet, "etcd", integer(bench.FleetRate))
	add("mix, strict pairs/s", "target", throughput, m(mix.X), mix, "etcd", integer(bench.FleetRate))
	add("mix, strict p99, ms", "target", p99, m(mix.X), mix, "etcd", "15 ms")
	add("mix, fast pairs/s", "target", fastThroughput, m(mix.X), mix, "Redis", integer(targetFastRate))
	add("mix, fast p99, ms", "target", fastP99, m(mix.X), mix, "Redis", "3 ms")
	add("idle node, 1,024 shards, % of a core", "idle", serverCPU, m(1024), e(1), "etcd", "")
	add("idle node, 1,024 shards, MB", "idle", memory, m(1024), e(1), "etcd", "")
	add("idle node, 4,096 shards, % of a core", "idle", serverCPU, m(4096), e(1), "etcd", "5%")
	add("idle node, 4,096 shards, MB", "idle", memory, m(4096), e(1), "etcd", "150 MB")
	add("1,200 idle sessions, % of a core", "sessions", serverCPU, m(1200), e(1200), "etcd", "ratio 1 or less")
	if len(lines) == 1 {
		return ""
	}
	return markdown(lines)
}
