//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/sample"
)

var _ = sample.Add(TestScaleSaturation)

// Callers that saturate a cluster wait their turn, however they are divided among sessions. That holds while
// a turn takes less than a second, after which gateways shed acquires; -cpu-cost 16 shows the tail beyond that limit.
// The p99 of an acquire may be at most five times the median.
func TestScaleSaturation(t *testing.T) {
	const callers, warmUp, duration = 1200, 3 * second, 12 * second
	for _, sessions := range []int{callers, callers / 4, 12} {
		t.Run(fmt.Sprint(sessions, " sessions"), func(t *testing.T) {
			w := scaleScenario(t, Config{Shards: 6, CPUCost: 3 * *cpuCostFlag}) // about 1,400 pairs/s
			f := newFleet(t, w, sessions, 1)
			from, until := w.now+warmUp, w.now+warmUp+duration
			var latencies []Time
			var pair func(*Session)
			pair = func(s *Session) {
				began := w.now
				if began >= until {
					return
				}
				f.serial++
				g := s.Acquire(exclusive(fmt.Sprint("pair/", f.serial), Wait))
				g.onEnded = func(*Grant) { w.after(0, func() { pair(s) }) }
				g.onGranted = func(g *Grant) {
					if began >= from {
						latencies = append(latencies, w.now-began)
					}
					g.Release()
				}
			}
			for i := range callers {
				pair(f.sessions[i%sessions])
			}
			w.Run(warmUp + duration + 15*second) // starved callers finish last
			f.checkDrained()
			slices.Sort(latencies)
			n := len(latencies)
			p50, p99 := latencies[n/2], latencies[n*99/100]
			t.Logf("%.0f pairs/s; acquire p50 %v, p99 %v, max %v",
				float64(n)/duration.Seconds(), p50, p99, latencies[n-1])
			if p99 > 5*p50 {
				t.Errorf("p99 is %v, want at most five times the median of %v", p99, p50)
			}
		})
	}
}

// A client that takes one lock at a time is served during an overload, whether few or many accounts cause it.
// Those complete most of the sustainable rate within their limit.
func TestScaleModestClient(t *testing.T) {
	const duration = 20 * second
	for _, c := range []struct {
		sessions, sustainable int
		cpuCost               float64
	}{{1, 200, 100}, {30, 250, 100}, {300, 900, 32}, {1200, 1700, 16}, {5000, 1000, 16}} {
		t.Run(fmt.Sprint(c.sessions, " sessions"), func(t *testing.T) {
			w := scaleScenario(t, Config{Shards: 6, CPUCost: c.cpuCost})
			f, modest := newFleet(t, w, c.sessions, 2), w.AddClient().Open(defaultTTL)
			var tries, granted int
			var worst Time
			until := w.now + duration
			var try func()
			try = func() {
				began := w.now
				if began >= until {
					return
				}
				tries++
				g := modest.Acquire(exclusive(fmt.Sprint("modest/", tries), 0))
				g.onEnded = func(*Grant) { w.after(100*ms, try) }
				g.onGranted = func(g *Grant) {
					granted, worst = granted+1, max(worst, w.now-began)
					g.Release()
				}
			}
			try()
			_, goodput := f.offer(3*c.sustainable, duration)
			f.checkDrained()
			t.Logf("the modest client got %d of %d locks, the slowest in %v", granted, tries, worst)
			// With more accounts than pairs per second, the modest client asks for more than an equal share.
			if c.sessions < c.sustainable && granted < tries || granted == 0 || worst > pairTimeout {
				t.Errorf("the modest client must get every lock within %v", pairTimeout)
			}
			if goodput*100 < c.sustainable*70 {
				t.Errorf("goodput is %d pairs/s, want 70%% of %d", goodput, c.sustainable)
			}
		})
	}
}
