package e2e

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

// Figure logs a measurement for the test report.
func Figure(t *testing.T, format string, args ...any) {
	t.Helper()
	t.Logf("figure: %s: %s", t.Name(), fmt.Sprintf(format, args...))
}

// Latencies collects the samples of one test phase. It is safe for concurrent use.
type Latencies struct {
	mu  sync.Mutex
	all []time.Duration
}

// Add records a latency. It is safe for concurrent use.
func (l *Latencies) Add(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, took)
}

// During returns the samples that were added while f ran.
func (l *Latencies) During(f func()) []time.Duration {
	l.mu.Lock()
	l.all = nil
	l.mu.Unlock()
	f()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all
}

// P99Ratio alternates between a disturbed phase (with) and a baseline phase (without). It returns the median,
// over the rounds, of the ratio of their p99 latencies.
func (l *Latencies) P99Ratio(t *testing.T, rounds int, with, without func()) float64 {
	t.Helper()
	var ratios []float64
	for round := range rounds {
		a, b := l.During(with), l.During(without)
		if len(a) == 0 || len(b) == 0 {
			t.Fatalf("round %d: nothing was measured: %d and %d acquires", round, len(a), len(b))
		}
		p99, baseline := Quantile(a, 0.99), Quantile(b, 0.99)
		ratios = append(ratios, float64(p99)/float64(baseline))
		t.Logf("round %d: p50 %v and p99 %v of %d acquires, baseline %v and %v of %d: ratio %.2f",
			round, Quantile(a, 0.5).Round(10*time.Microsecond),
			p99.Round(10*time.Microsecond), len(a), Quantile(b, 0.5).Round(10*time.Microsecond),
			baseline.Round(10*time.Microsecond), len(b), ratios[round])
	}
	slices.Sort(ratios)
	return ratios[len(ratios)/2]
}

// Quantile returns the q-quantile of durations, which it sorts.
func Quantile(ds []time.Duration, q float64) time.Duration {
	if len(ds) == 0 {
		return 0
	}
	slices.Sort(ds)
	return ds[min(len(ds)-1, int(q*float64(len(ds))))]
}

// BenchOutput is the JSON output of `mortise bench`.
type BenchOutput struct {
	Phases          []loadgen.Result
	Lost, Elections int
	Verdict         *loadgen.Verdict
}

// ProcessUsage returns zeros for a process that has exited.
func ProcessUsage(pid int) (cpu time.Duration, rssBytes int) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, 0
	}
	const state, utime, stime, rss = 3, 14, 15, 24 // field numbers in proc(5)
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	field := func(number int) int {
		n, _ := strconv.Atoi(fields[number-state])
		return n
	}
	return time.Duration(field(utime)+field(stime)) * 10 * time.Millisecond, field(rss) * os.Getpagesize()
}
