package loadgen

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	mortise "github.com/mortise-lock/mortise/sdk"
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
	// LostByDeadline is the part of Lost whose deadline passed at the client, and LostByExpiry the part that the
	// cluster reported as expired before then. The rest had other causes, such as a release that found no hold.
	LostByDeadline int `json:"lost_by_deadline"`
	LostByExpiry   int `json:"lost_by_expiry"`
	// FirstError is the first loss that was reported or, without one, the first failure. It is empty without either.
	FirstError string `json:"first_error"`
}

func (c *Counts) add(o Counts) {
	c.Offered += o.Offered
	c.Completed += o.Completed
	c.Failed += o.Failed
	c.Dropped += o.Dropped
	c.Rejections += o.Rejections
	if c.Lost == 0 && o.Lost > 0 {
		c.FirstError = cmp.Or(o.FirstError, c.FirstError)
	}
	c.Lost += o.Lost
	c.LostByDeadline += o.LostByDeadline
	c.LostByExpiry += o.LostByExpiry
	c.FirstError = cmp.Or(c.FirstError, o.FirstError)
}

// withLoss returns c with one loss, whose cause is err.
func (c Counts) withLoss(err error) Counts {
	c.Lost = 1
	if lost, ok := errors.AsType[*mortise.LostError](err); ok {
		switch lost.Reason {
		case mortise.LostDeadline:
			c.LostByDeadline = 1
		case mortise.LostExpired:
			c.LostByExpiry = 1
		}
	}
	return c
}

// losses formats the lost locks, and their causes if there are any.
func (c Counts) losses() string {
	if c.Lost == 0 {
		return "0 lost"
	}
	return fmt.Sprintf("%d lost (%d by the client's deadline, %d by expiry, %d otherwise)",
		c.Lost, c.LostByDeadline, c.LostByExpiry, c.Lost-c.LostByDeadline-c.LostByExpiry)
}

// Latency summarizes a distribution in milliseconds, to within 1%.
type Latency struct {
	P50 float64 `json:"p50_ms"`
	P99 float64 `json:"p99_ms"`
	Max float64 `json:"max_ms"`
}

// Result is the measurement of one phase. Except for Fast, its operations are those of the strict tier.
type Result struct {
	Counts
	// Seconds runs from the start of the phase until its last operation has finished.
	Seconds   float64 `json:"seconds"`
	PerSecond float64 `json:"completed_per_s"`
	// Held is the number of long-lived locks still held, and not suspended, at the end of the phase.
	Held int `json:"held"`
	// Acquire is measured from each operation's scheduled start, which avoids coordinated omission. It
	// includes failed acquires.
	Acquire Latency `json:"acquire"`
	Release Latency `json:"release"`
	// Fairness is Jain's index of the pairs per closed-loop worker: 1 if all completed equally many.
	Fairness float64 `json:"fairness,omitempty"`
	// ClientCores is the CPU time of all load processes per second.
	ClientCores float64 `json:"client_cores"`
	// ClientStallMS is the longest time for which a load process was not scheduled or was collecting garbage. Leases
	// tolerate about two thirds of a TTL, for this and all delays in the cluster together.
	ClientStallMS int64 `json:"client_stall_ms"`
	// ClientLagP99MS is the 99th percentile of the time by which the load processes started pairs of either tier late.
	// It does not depend on the cluster's speed, and is a part of Acquire.
	ClientLagP99MS float64 `json:"client_lag_p99_ms"`
	// Fast is the same measurement for the fast tier, or nil if the phase offered no fast pair. A fast lock that is
	// dropped before its release counts as both completed and lost.
	Fast *Result `json:"fast,omitempty"`
}

// String formats the result as one line.
func (r Result) String() string {
	text := fmt.Sprintf(
		"%.0f/s, acquire p50 %.1f ms, p99 %.1f ms; %d held, %s, %d rejections, %d failed, %d dropped",
		r.PerSecond, r.Acquire.P50, r.Acquire.P99, r.Held, r.losses(), r.Rejections, r.Failed, r.Dropped)
	if r.ClientStallMS >= 1000 {
		text += fmt.Sprintf("; a load process stalled for %d ms", r.ClientStallMS)
	}
	if f := r.Fast; f != nil {
		text += fmt.Sprintf("; fast: %.0f/s, p50 %.1f ms, p99 %.1f ms; %s, %d rejections, %d failed, %d dropped",
			f.PerSecond, f.Acquire.P50, f.Acquire.P99, f.losses(), f.Rejections, f.Failed, f.Dropped)
	}
	return text
}

// maxLatency is the range of the histograms. Longer latencies are recorded as maxLatency.
const maxLatency = time.Hour

// numTiers is the size of the arrays that a mortise.Tier indexes.
const numTiers = 2

// tallies accumulates the measurements of both tiers.
type tallies struct {
	byTier [numTiers]*tally
	cpu    time.Duration
	stall  time.Duration
	lag    *hdrhistogram.Histogram
}

func newTallies() tallies {
	return tallies{byTier: [numTiers]*tally{newTally(), newTally()}, lag: newHistogram()}
}

func (t *tallies) merge(r report) {
	for tier, x := range t.byTier {
		x.merge(r.Tiers[tier])
	}
	t.cpu, t.stall = t.cpu+r.CPU, max(t.stall, r.Stall)
	mergeSnapshot(t.lag, r.Lag)
}

func (t *tallies) result(elapsed time.Duration, held int) Result {
	r := t.byTier[mortise.Strict].result(elapsed, t.cpu)
	r.Held, r.ClientStallMS, r.ClientLagP99MS = held, t.stall.Milliseconds(), summarize(t.lag).P99
	if fast := t.byTier[mortise.Fast]; fast.Offered > 0 {
		r.Fast = new(fast.result(elapsed, t.cpu))
		r.Fast.ClientStallMS, r.Fast.ClientLagP99MS = r.ClientStallMS, r.ClientLagP99MS
	}
	return r
}

// tally accumulates the measurements of one tier. Its histograms are in microseconds.
type tally struct {
	Counts
	acquire, release *hdrhistogram.Histogram
	perWorker        []int
}

func newTally() *tally { return &tally{acquire: newHistogram(), release: newHistogram()} }

func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, maxLatency.Microseconds(), 2) }

// mergeSnapshot adds s to h. A load process of another build may not report s.
func mergeSnapshot(h *hdrhistogram.Histogram, s *hdrhistogram.Snapshot) {
	if s != nil {
		h.Merge(hdrhistogram.Import(s))
	}
}

func observe(h *hdrhistogram.Histogram, d time.Duration) {
	_ = h.RecordValue(min(d, maxLatency).Microseconds()) // fails only for a value out of range
}

func (t *tally) merge(r tierReport) {
	t.add(r.Counts)
	mergeSnapshot(t.acquire, r.Acquire)
	mergeSnapshot(t.release, r.Release)
	t.perWorker = append(t.perWorker, r.PerWorker...)
}

func (t *tally) result(elapsed, cpu time.Duration) Result {
	seconds := max(elapsed, time.Millisecond).Seconds()
	return Result{
		Counts:      t.Counts,
		Seconds:     seconds,
		PerSecond:   float64(t.Completed) / seconds,
		Acquire:     summarize(t.acquire),
		Release:     summarize(t.release),
		Fairness:    jainIndex(t.perWorker),
		ClientCores: cpu.Seconds() / seconds,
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
