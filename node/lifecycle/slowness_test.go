package lifecycle

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement/load"
)

func TestSlowness(t *testing.T) {
	const ms = time.Millisecond
	// An interval is the time between two ticks.
	type interval struct{ length, busy, syncLatency time.Duration }
	repeat := func(n int, pattern ...interval) (all []interval) {
		for range n {
			all = append(all, pattern...)
		}
		return all
	}
	timely, slowSync := interval{length: 100 * ms}, interval{length: 100 * ms, syncLatency: 220 * ms}
	const paused, disk = "the process is paused most of the time", "the disk is slow"
	for name, c := range map[string]struct {
		intervals []interval
		cause     string
		strained  bool
	}{
		"healthy":          {repeat(100, timely), "", false},
		"repeated pauses":  {repeat(8, interval{600 * ms, 0, 600 * ms}, timely), paused, true},
		"rare pauses":      {repeat(20, append(repeat(10, timely), interval{length: 400 * ms})...), "", true},
		"one long pause":   {append([]interval{{length: time.Hour}}, repeat(10, slowSync)...), "", true},
		"slow disk":        {repeat(40, slowSync), disk, true},
		"repeated stalls":  {repeat(4, append(repeat(13, slowSync), repeat(7, timely)...)...), disk, true},
		"recovered":        {append(repeat(100, slowSync), repeat(70, timely)...), "", false},
		"overloaded ticks": {repeat(50, interval{600 * ms, 550 * ms, 0}), "", false},
		"overloaded syncs": {repeat(100, interval{100 * ms, 90 * ms, 400 * ms}), "", false},
	} {
		var m SlownessMeter
		now, busy := time.Minute, time.Second
		s := m.Observe(now, busy, 0)
		for _, i := range c.intervals {
			now, busy = now+i.length, busy+i.busy
			s = m.Observe(now, busy, i.syncLatency)
		}
		rank, cause := Resources{Slowness: s}.Impairment()
		if cause != c.cause || (rank == load.Slowed) != (cause != "") || s.Strained() != c.strained {
			t.Errorf("%s: got %+v, rank %d and the cause %q; want %q, strained: %v",
				name, s, rank, cause, c.cause, c.strained)
		}
	}
}
