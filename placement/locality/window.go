package locality

import (
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement/sketch"
)

// Most is how many pairs of prefix and region a node reports.
const Most = 256

// Count is how often the callers of one region asked for names of a prefix.
type Count struct {
	Prefix, Region string
	// Acquires is at least the true count, and at most Error above it (C2).
	Acquires, Error uint64
	// Took has what is known of them, not always all.
	Took Took
}

// Report is what a node says of its callers.
type Report struct {
	// Window is the time of which the counts speak.
	Window time.Duration
	// Counts are those of the busiest, at most Most; fewer: there are no others.
	Counts []Count
}

// Window counts callers in bounded memory: between half of its length and all of it.
// Make it with NewWindow; not safe for concurrent use.
type Window struct {
	half   time.Duration
	began  time.Duration
	counts *sketch.Window
	// took is kept beside the sketch, for more pairs than that: it is tidied up when
	// there are twice as many.
	took map[string]*halves
}

// halves are what was counted in the half of a window that runs, and in the one
// before it.
type halves struct {
	half     int64 // which one runs, since the window began
	now, old Took
}

// NewWindow makes a window of the given length, above 0. Times are of any clock that
// only rises.
func NewWindow(length, now time.Duration) *Window {
	return &Window{half: length / 2, began: now, counts: sketch.NewWindow(length, Most, now), took: make(map[string]*halves)}
}

// separator is in no name and in no region.
const separator = "\x00"

// Add counts acquires of a prefix by callers of a region.
func (w *Window) Add(now time.Duration, prefix, region string, took *Took) {
	pair := prefix + separator + region
	w.counts.Add(now, pair, took.Total())
	h := w.took[pair]
	if h == nil {
		if len(w.took) >= 2*Most {
			w.tidy(now)
		}
		h = &halves{half: w.halfAt(now)}
		w.took[pair] = h
	}
	h.slide(w.halfAt(now))
	h.now.Add(took)
}

func (w *Window) halfAt(now time.Duration) int64 { return int64((now - w.began) / w.half) }

func (h *halves) slide(half int64) {
	switch {
	case half == h.half:
		return
	case half == h.half+1:
		h.old = h.now
	default:
		h.old = Took{} // nothing was counted in the half before this one
	}
	h.half, h.now = half, Took{}
}

// tidy drops the durations of pairs that are not counted any more.
func (w *Window) tidy(now time.Duration) {
	listed := make(map[string]*halves, 2*Most)
	for _, it := range w.counts.Recent(now).Top(Most) {
		if h := w.took[it.Name]; h != nil {
			listed[it.Name] = h
		}
	}
	w.took = listed
}

// Report says what was counted lately.
func (w *Window) Report(now time.Duration) Report {
	top := w.counts.Recent(now).Top(Most)
	r := Report{Window: w.counts.Covers(now), Counts: make([]Count, 0, len(top))}
	for _, it := range top {
		prefix, region, _ := strings.Cut(it.Name, separator)
		c := Count{Prefix: prefix, Region: region, Acquires: it.Count, Error: it.Error}
		if h := w.took[it.Name]; h != nil {
			h.slide(w.halfAt(now))
			c.Took = h.now
			c.Took.Add(&h.old)
		}
		r.Counts = append(r.Counts, c)
	}
	return r
}
