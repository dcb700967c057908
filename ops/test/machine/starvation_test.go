package machine

import (
	"slices"
	"testing"
	"time"
)

const (
	sec = time.Second
	ms  = time.Millisecond
)

func TestJudge(t *testing.T) {
	var (
		full    = interval{work: 2 * sec}
		starved = interval{work: 2 * sec, foreign: sec}
		times   = func(n int, in interval) []interval { return slices.Repeat([]interval{in}, n) }
		once    = slices.Concat(times(30, full), times(5, starved), times(60, full))
	)
	for _, tc := range []struct {
		name      string
		intervals []interval // of two CPUs
		lostAt    time.Duration
		want      bool
	}{
		{name: "no samples"},
		{name: "own load", intervals: times(10, full)},
		{name: "foreign load", intervals: times(5, starved), want: true},
		{name: "brief foreign load", intervals: slices.Concat(times(9, full), times(2, starved), times(9, full))},
		{name: "less than a window", intervals: times(4, starved)},
		{name: "small foreign load", intervals: times(10, interval{work: 2 * sec, foreign: 400 * ms})},
		{name: "idle time left", intervals: times(10, interval{work: 1700 * ms, foreign: sec, idle: 300 * ms})},
		{name: "standstill", intervals: []interval{{late: 4 * sec, work: 2 * sec}}, want: true},
		{name: "brief standstill", intervals: []interval{{late: 2 * sec}}},
		{name: "timer delayed by own load", intervals: []interval{{late: 9 * sec, work: 20 * sec}}},
		{name: "timer delayed by one thread", intervals: []interval{{late: 9 * sec, work: 10 * sec, idle: 10 * sec}}},
		{name: "loss at an unknown time", intervals: once, want: true},
		{name: "loss before starvation", intervals: once, lostAt: 29 * sec},
		{name: "loss shortly after starvation", intervals: once, lostAt: 45 * sec, want: true},
		{name: "loss long after starvation", intervals: once, lostAt: 60 * sec},
	} {
		t.Run(tc.name, func(t *testing.T) {
			start := time.Unix(0, 0)
			from, to := start, start
			for i := range tc.intervals {
				in := &tc.intervals[i]
				in.cpus, in.begin, in.end = 2, to, to.Add(samplePeriod+in.late)
				to = in.end
			}
			if tc.lostAt > 0 {
				from, to = start.Add(tc.lostAt-lookBack), start.Add(tc.lostAt)
			}
			if m := judge(tc.intervals, from, to); m.starved != tc.want {
				t.Errorf("got %v, want starved: %t", m, tc.want)
			}
		})
	}
}

func TestAttribute(t *testing.T) {
	type table = map[int]process
	running := func(c class, self time.Duration) table { return table{1: {class: c, self: self}} }
	withChild := func(c class) table { return table{1: {class: foreign}, 2: {parent: 1, class: c, self: 9 * sec}} }
	reaped := func(d time.Duration) table { return table{1: {class: foreign, reaped: d}} }
	for _, tc := range []struct {
		name                        string
		before, after               table
		steal, niced, foreign, idle time.Duration
	}{
		{name: "own", before: running(own, sec), after: running(own, 2*sec)},
		{name: "foreign", before: running(foreign, sec), after: running(foreign, 2*sec), foreign: sec},
		{name: "spare", before: running(spare, sec), after: running(spare, 2*sec), idle: sec},
		{name: "steal", steal: sec, foreign: sec},
		{name: "new process", after: running(foreign, sec), foreign: sec},
		{
			name: "reused PID", before: running(own, 9*sec),
			after: table{1: {class: foreign, started: 1, self: sec}}, foreign: sec,
		},
		{name: "foreign child exits", before: withChild(foreign), after: reaped(10 * sec), foreign: sec},
		{name: "spare child exits", before: withChild(spare), after: reaped(10 * sec)},
		{name: "orphan of the test exits", before: withChild(own), after: reaped(10 * sec)},
		{name: "unseen child", before: reaped(0), after: reaped(sec), foreign: sec},
		{name: "child exited during the first sample", before: reaped(0), after: reaped(time.Minute)},
		{name: "unseen niced child", before: reaped(0), after: reaped(sec), niced: sec},
	} {
		t.Run(tc.name, func(t *testing.T) {
			after := sample{processes: tc.after, work: 2 * sec, steal: tc.steal, niced: tc.niced}
			in := attribute(sample{processes: tc.before}, after)
			if in.foreign != tc.foreign || in.idle != tc.idle {
				t.Errorf("got %v foreign and %v idle, want %v and %v", in.foreign, in.idle, tc.foreign, tc.idle)
			}
		})
	}
}
