package machine

import (
	"fmt"
	"iter"
	"time"
)

const (
	samplePeriod = time.Second
	// A lease with the default TTL of 10 s tolerates a delay of under 7 s, of which a test's own faults use a part.
	window     = 5 * time.Second
	standstill = 3 * time.Second
	// maxIdle leaves room for the small share that processes of the lowest priority get on a full machine.
	maxIdle = 0.10
	// minForeign is far above the share of daemons, and half of the share of one busy process on two cores.
	minForeign = 0.25
	// lookBack is two default TTLs, the longest time from a missed renewal to the expiry (P4).
	lookBack = 20 * time.Second
)

// A class says how the CPU time of a process counts.
type class int

const (
	own     class = iota // the test binary, its descendants, and kernel threads
	spare                // outside the test, at the lowest priority
	foreign              // outside the test
)

// process has the CPU time of a process since its start.
type process struct {
	parent       int
	started      uint64 // distinguishes the processes that reuse a PID
	class        class
	self, reaped time.Duration // reaped is the time of the children that the process has waited for
}

// sample has the counters of the machine. They were read between begin and end.
type sample struct {
	begin, end time.Time
	cpus       int
	// idle includes the wait for I/O. So does work, because the test's own paging can delay the timer.
	idle, work, steal, niced time.Duration
	processes                map[int]process
}

// interval has the CPU time between two samples.
type interval struct {
	begin, end          time.Time
	cpus                int
	idle, work, foreign time.Duration
	late                time.Duration // of the timer
}

// attribute divides the CPU time between two samples.
func attribute(a, b sample) interval {
	in := interval{
		begin: a.begin, end: b.end, cpus: b.cpus, late: max(0, b.begin.Sub(a.end)-samplePeriod),
		idle: b.idle - a.idle, work: b.work - a.work, foreign: b.steal - a.steal,
	}
	survives := func(pid int) bool {
		p, ok := b.processes[pid]
		return ok && p.started == a.processes[pid].started
	}
	// A process that has exited adds its whole time to an ancestor. Only the part since the first sample is new, and
	// that part is foreign only if the process was foreign.
	counted, doubtful := map[int]time.Duration{}, map[int]bool{}
	for pid, p := range a.processes {
		if survives(pid) {
			continue
		}
		for ancestor := range ancestors(a.processes, pid) {
			if survives(ancestor) {
				counted[ancestor] += p.self + p.reaped
				doubtful[ancestor] = doubtful[ancestor] || p.class != foreign
				break
			}
		}
	}
	var reaped time.Duration
	for pid, p := range b.processes {
		var before process
		if survives(pid) {
			before = a.processes[pid]
		}
		switch p.class {
		case own:
		case spare:
			in.idle += p.self - before.self
		case foreign:
			in.foreign += p.self - before.self
			// A sample is not atomic. If a child exited after its parent had been read, the first sample has the
			// child's time in neither process, and the gain can exceed all the work of the interval.
			if gain := p.reaped - before.reaped - counted[pid]; !doubtful[pid] && gain <= in.work {
				reaped += max(0, gain)
			}
		}
	}
	// Compilers often live for less than a period. No sample has their priority, so any niced time may be theirs.
	in.foreign += max(0, reaped-(b.niced-a.niced))
	return in
}

// ancestors yields the parent of a process, and then the ancestors of the parent.
func ancestors(processes map[int]process, pid int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for range len(processes) { // a sample is not atomic, so reused PIDs can form a cycle
			pid = processes[pid].parent
			if pid == 0 || !yield(pid) {
				return
			}
		}
	}
}

// measurement is the verdict for a span of time, with its evidence.
type measurement struct {
	starved       bool
	foreign, idle float64 // shares of the window with the largest foreign share
	late, still   time.Duration
	err           error
}

func (m measurement) String() string {
	text := fmt.Sprintf("starved: %t; peak foreign share %.0f%% with %.0f%% idle; timer up to %v late; standstill %v",
		m.starved, 100*m.foreign, 100*m.idle, m.late.Round(time.Millisecond), m.still.Round(time.Millisecond))
	if m.err != nil {
		text += fmt.Sprintf("; measurement incomplete: %v", m.err)
	}
	return text
}

// judge applies the rule of the package to the intervals that overlap a span of time.
func judge(intervals []interval, from, to time.Time) (m measurement) {
	for len(intervals) > 0 && intervals[0].end.Before(from) {
		intervals = intervals[1:]
	}
	for len(intervals) > 0 && intervals[len(intervals)-1].begin.After(to) {
		intervals = intervals[:len(intervals)-1]
	}
	for i, first := range intervals {
		m.late = max(m.late, first.late)
		// Even if the CPUs worked one after another, none worked for the rest of the interval.
		m.still = max(m.still, min(first.late, samplePeriod+first.late-first.work))
		var idleTime, foreignTime time.Duration
		for _, last := range intervals[i:] {
			idleTime, foreignTime = idleTime+last.idle, foreignTime+last.foreign
			length := last.end.Sub(first.begin)
			if length < window {
				continue
			}
			capacity := float64(length) * float64(last.cpus)
			idleShare, foreignShare := float64(idleTime)/capacity, float64(foreignTime)/capacity
			m.starved = m.starved || idleShare < maxIdle && foreignShare >= minForeign
			if foreignShare >= m.foreign {
				m.foreign, m.idle = foreignShare, idleShare
			}
			break
		}
	}
	m.starved = m.starved || m.still >= standstill
	return m
}
