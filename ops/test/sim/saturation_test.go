package sim

import (
	"fmt"
	"slices"
	"testing"
)

// Callers that saturate a cluster wait their turn, however they are divided among sessions. That holds while
// the latency stays below 700 ms, at which gateways shed acquires; -cpu-cost 12 shows the tail beyond that limit.
func TestScaleSaturation(t *testing.T) {
	const callers, warmUp, duration = 1200, 3 * second, 12 * second
	for _, sessions := range []int{callers, callers / 4, 12} {
		t.Run(fmt.Sprint(sessions, " sessions"), func(t *testing.T) {
			w := scaleScenario(t, Config{Shards: 6, CPUCost: 2 * *cpuCostFlag}) // about 2,000 pairs/s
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
