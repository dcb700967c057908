package bench

import (
	"cmp"
	"fmt"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Counts tallies the operations of a phase: acquires in a fill, acquire+release pairs otherwise. Offered equals
// Completed + Failed + Dropped.
type Counts struct {
	Offered   int `json:"offered"`
	Completed int `json:"completed"`
	// Failed operations timed out or returned an error.
	Failed int `json:"failed"`
	// Dropped operations were never sent, because Config.MaxPending was reached.
	Dropped int `json:"dropped"`
	// Rejections counts RESOURCE_EXHAUSTED responses to acquires. The SDK retries them, so one operation can be
	// rejected several times and still complete.
	Rejections int `json:"rejections"`
	// Lost counts grants, long-lived or not, that ended before their release.
	Lost int `json:"lost"`
	// FirstError is the first failure or loss that was reported, or empty.
	FirstError string `json:"first_error"`
}

func (c *Counts) add(o Counts) {
	c.Offered += o.Offered
	c.Completed += o.Completed
	c.Failed += o.Failed
	c.Dropped += o.Dropped
	c.Rejections += o.Rejections
	c.Lost += o.Lost
	c.FirstError = cmp.Or(c.FirstError, o.FirstError)
}

// Latency summarizes a distribution in milliseconds, to within 1%.
type Latency struct {
	P50 float64 `json:"p50_ms"`
	P99 float64 `json:"p99_ms"`
	Max float64 `json:"max_ms"`
}

// Result is the measurement of one phase.
type Result struct {
	Counts
	// Seconds runs from the start of the phase until its last operation has finished.
	Seconds   float64 `json:"seconds"`
	PerSecond float64 `json:"completed_per_s"`
	// Held is the number of long-lived locks still held at the end of the phase.
	Held int `json:"held"`
	// Acquire is measured from each operation's scheduled start, which avoids coordinated omission. It
	// includes failed acquires.
	Acquire Latency `json:"acquire"`
	Release Latency `json:"release"`
	// Fairness is Jain's index of the pairs per closed-loop worker: 1 if all completed equally many.
	Fairness float64 `json:"fairness,omitempty"`
	// ClientCores is the CPU time of all load processes per second.
	ClientCores float64 `json:"client_cores"`
}

// String formats the result as one line.
func (r Result) String() string {
	return fmt.Sprintf(
		"%.0f/s, acquire p50 %.1f ms, p99 %.1f ms; %d held, %d lost, %d rejections, %d failed, %d dropped",
		r.PerSecond, r.Acquire.P50, r.Acquire.P99, r.Held, r.Lost, r.Rejections, r.Failed, r.Dropped)
}

// maxLatency is the range of the histograms. Longer latencies are recorded as maxLatency.
const maxLatency = time.Hour

// tally accumulates measurements. Its histograms are in microseconds.
type tally struct {
	Counts
	acquire, release *hdrhistogram.Histogram
	perWorker        []int
	cpu              time.Duration
}

func newTally() *tally {
	return &tally{
		acquire: hdrhistogram.New(1, maxLatency.Microseconds(), 2),
		release: hdrhistogram.New(1, maxLatency.Microseconds(), 2),
	}
}

func observe(h *hdrhistogram.Histogram, d time.Duration) {
	_ = h.RecordValue(min(d, maxLatency).Microseconds()) // fails only for a value out of range
}

func (t *tally) merge(r report) {
	t.add(r.Counts)
	t.acquire.Merge(hdrhistogram.Import(r.Acquire))
	t.release.Merge(hdrhistogram.Import(r.Release))
	t.perWorker = append(t.perWorker, r.PerWorker...)
	t.cpu += r.CPU
}

func (t *tally) result(elapsed time.Duration, held int) Result {
	seconds := max(elapsed, time.Millisecond).Seconds()
	return Result{
		Counts:      t.Counts,
		Seconds:     seconds,
		PerSecond:   float64(t.Completed) / seconds,
		Held:        held,
		Acquire:     summarize(t.acquire),
		Release:     summarize(t.release),
		Fairness:    jainIndex(t.perWorker),
		ClientCores: t.cpu.Seconds() / seconds,
	}
}

func summarize(h *hdrhistogram.Histogram) Latency {
	ms := func(percentile float64) float64 { return float64(h.ValueAtQuantile(percentile)) / 1000 }
	return Latency{P50: ms(50), P99: ms(99), Max: ms(100)}
}

func jainIndex(counts []int) float64 {
	var sum, squares float64
	for _, n := range counts {
		sum += float64(n)
		squares += float64(n) * float64(n)
	}
	if squares == 0 {
		return 0
	}
	return sum * sum / (float64(len(counts)) * squares)
}
