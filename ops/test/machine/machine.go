// Package machine decides whether a lost lease fails a test that uses all of the machine's CPUs.
//
// Such a test calls [Watch], and reports its losses with [LostLeasef]. A loss fails the test unless the test was
// starved before the loss. The test is starved if either condition holds:
//
//   - For 5 s, under 10% of the machine's CPU time was idle, and at least 25% was foreign. Foreign time is steal time,
//     and the time of processes that do not descend from the test binary. The time of kernel threads is never foreign,
//     because they may work for the test. The time of foreign processes at nice 19 or SCHED_IDLE counts as idle if
//     those processes are in the test's Unix session, because Linux makes them yield only to processes of the same
//     session.
//   - A timer of the test binary was 3 s late, and no CPU did any work for that long.
//
// A starved test that has lost a lease continues, and is then skipped with a message that begins with "inconclusive: ".
// The test must be run again, and must pass. Starvation excuses nothing else, so a violation of P1 to P9 always fails.
// In doubt, a loss fails the test: time that cannot be attributed is not foreign, and without /proc no test is starved.
package machine

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"
)

// watchers has the *watcher of each watched test by name, so that shared helpers need only a testing.TB.
var watchers sync.Map

type watcher struct {
	mu        sync.Mutex
	last      sample
	intervals []interval
	err       error // ends the measurement
}

// Watch measures the machine until t ends, and then logs the result. It also covers the subtests of t.
func Watch(t testing.TB) {
	t.Helper()
	w := &watcher{}
	w.last, w.err = readSample()
	watchers.Store(t.Name(), w)
	stop := make(chan struct{})
	var sampling sync.WaitGroup
	sampling.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(samplePeriod):
				w.sample()
			}
		}
	})
	t.Cleanup(func() {
		close(stop)
		sampling.Wait()
		watchers.Delete(t.Name())
		t.Logf("machine: %v", w.measure(time.Time{}, time.Now()))
	})
}

// Watched reports whether Watch covers t.
func Watched(t testing.TB) bool { return watcherOf(t) != nil }

func watcherOf(t testing.TB) *watcher {
	for name := t.Name(); name != ""; name = name[:max(0, strings.LastIndex(name, "/"))] {
		if w, ok := watchers.Load(name); ok {
			return w.(*watcher)
		}
	}
	return nil
}

// LostLeasef reports a lost lease or its direct consequence, and lets the test continue. All starvation since Watch
// counts. In a test that is not watched, LostLeasef is t.Errorf.
//
// t must have no parallel subtests, because package testing does not report such a test if a cleanup skips it.
func LostLeasef(t testing.TB, format string, args ...any) {
	t.Helper()
	LostLeaseBetweenf(t, time.Time{}, time.Now(), format, args...)
}

// LostLeaseBetweenf is LostLeasef for a loss at a known time. Only starvation during that time or in the 20 s before
// it counts.
func LostLeaseBetweenf(t testing.TB, earliest, latest time.Time, format string, args ...any) {
	t.Helper()
	loss, w := fmt.Sprintf(format, args...), watcherOf(t)
	if w == nil {
		t.Error(loss)
		return
	}
	// Later starvation cannot have caused the loss, so the verdict is final. Failing now lets the cleanups print logs.
	m := w.measure(earliest.Add(-lookBack), latest)
	if !m.starved {
		t.Errorf("%s (machine: %v)", loss, m)
		return
	}
	t.Logf("lost after starvation: %s", loss)
	t.Cleanup(func() {
		if !t.Failed() {
			t.Skipf("inconclusive: %s (machine: %v)", loss, m)
		}
	})
}

func (w *watcher) sample() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return
	}
	var s sample
	s, w.err = readSample()
	if w.err == nil {
		w.intervals = append(w.intervals, attribute(w.last, s))
		w.last = s
	}
}

// measure takes a sample first, because after a standstill the test can see a loss before the timer fires.
func (w *watcher) measure(from, to time.Time) measurement {
	w.sample()
	w.mu.Lock()
	defer w.mu.Unlock()
	m := judge(w.intervals, from, to)
	m.err = w.err
	return m
}
