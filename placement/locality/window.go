package locality

import (
	"strings"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
)

// MaxPairs bounds the (prefix, region) pairs that a node reports.
const MaxPairs = 256

// Window counts recent acquires by prefix and client region in bounded memory. It is a sliding time window
// that advances in steps of half its length, like [sketch.Window]. It is not safe for concurrent use.
type Window struct {
	half   time.Duration
	began  time.Duration
	counts *sketch.Window
	// latencies holds a histogram per pair. It is pruned when it reaches twice the sketch's capacity.
	latencies map[string]*halves
}

// halves holds the histograms of the current and the previous half-window.
type halves struct {
	half              int64 // sequence number of the current half-window
	current, previous Histogram
}

// NewWindow returns a window of the given positive length. Times may come from any monotonic clock.
func NewWindow(length, now time.Duration) *Window {
	return &Window{
		half: length / 2, began: now, counts: sketch.NewWindow(length, MaxPairs, now),
		latencies: make(map[string]*halves),
	}
}

// separator cannot occur in a lock name or region.
const separator = "\x00"

// Add records acquires on prefix from region.
func (w *Window) Add(now time.Duration, prefix, region string, latency *Histogram) {
	pair := prefix + separator + region
	w.counts.Add(now, pair, latency.Total())
	h := w.latencies[pair]
	if h == nil {
		if len(w.latencies) >= 2*MaxPairs {
			w.prune(now)
		}
		h = &halves{half: w.halfAt(now)}
		w.latencies[pair] = h
	}
	h.slide(w.halfAt(now))
	h.current.Add(latency)
}

func (w *Window) halfAt(now time.Duration) int64 { return int64((now - w.began) / w.half) }

func (h *halves) slide(half int64) {
	switch {
	case half == h.half:
		return
	case half == h.half+1:
		h.previous = h.current
	default:
		h.previous = Histogram{} // the previous half-window was empty
	}
	h.half, h.current = half, Histogram{}
}

// prune drops the histograms of pairs that the sketch has evicted.
func (w *Window) prune(now time.Duration) {
	listed := make(map[string]*halves, 2*MaxPairs)
	for _, it := range w.counts.Recent(now).Top(MaxPairs) {
		if h := w.latencies[it.Name]; h != nil {
			listed[it.Name] = h
		}
	}
	w.latencies = listed
}

// Report returns up to MaxPairs of the counts in the window that ends at now, busiest first (LC2), and the length of
// the period that they cover. A count's latencies may include only some of its acquires.
func (w *Window) Report(now time.Duration) (counts []*nodev1.CallerCount, windowMS uint64) {
	for _, it := range w.counts.Recent(now).Top(MaxPairs) {
		prefix, region, _ := strings.Cut(it.Name, separator)
		c := &nodev1.CallerCount{Prefix: prefix, Region: region, Acquires: it.Count, ErrorBound: it.Error}
		if h := w.latencies[it.Name]; h != nil {
			h.slide(w.halfAt(now))
			latency := h.current
			latency.Add(&h.previous)
			c.LatencyBuckets, c.LatencySumUs = Trim(latency.Counts[:]), uint64(latency.Sum.Microseconds())
		}
		counts = append(counts, c)
	}
	return counts, uint64(w.counts.Covers(now).Milliseconds())
}
