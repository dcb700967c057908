package main

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

// targetSteps are the percentages of the target workload that the target row measures.
var targetSteps = []int{2, 5, 10, 25, 50, 100}

// targetTrials scales the clients, the held locks and both rates together, so each step has its own cluster.
func targetTrials() []trial {
	return sweep([]*system{mortise, floor}, targetSteps, func(t *trial) {
		t.clients, t.load, t.overload = fleetClients*t.x/100, targetLoad(t.x), true
		if t.system != floor { // which has no lock table
			t.locks = loadgen.FleetConfig().Locks * t.x / 100
		}
	})
}

func targetLoad(percent int) loadgen.Load {
	rate := loadgen.FleetRate * percent / 100
	return loadgen.Load{Rate: rate, FastRate: loadgen.MixFastRate(rate), Duration: 20 * time.Second}
}

// sustained reports whether a step completed every pair, kept every strict lock, and ended without a long backlog.
func (s sample) sustained() bool {
	load := targetLoad(s.X)
	return s.Incomplete+s.Lost == 0 && s.PerSecond+s.FastPerSecond >= 0.95*float64(load.Rate+load.FastRate)
}

// largestStep returns a system's largest sustained step that satisfies a condition. Its X is 0 if there is none.
func (r result) largestStep(of *system, satisfies func(sample) bool) (largest sample) {
	for _, s := range r.Samples {
		if s.label() == of.name && s.X > largest.X && s.sustained() && satisfies(s) {
			largest = s
		}
	}
	return largest
}

// targetVerdict formats the largest steps within the target's latencies.
func targetVerdict(res result) string {
	lines := [][]string{{"result", mortise.name, floor.name}}
	add := func(label string, satisfies func(sample) bool, format func(sample) string) {
		line := []string{label}
		for _, of := range []*system{mortise, floor} {
			cell := "no step"
			if s := res.largestStep(of, satisfies); s.X > 0 {
				cell = format(s)
			}
			line = append(line, cell)
		}
		lines = append(lines, line)
	}
	strict := func(s sample) bool { return s.P99 < loadgen.TargetStrictP99MS }
	fast := func(s sample) bool { return s.FastP99 < loadgen.TargetFastP99MS }
	both := func(s sample) bool { return strict(s) && fast(s) }
	always := func(sample) bool { return true }
	percent := func(s sample) string { return fmt.Sprintf("%d%%", s.X) }
	add(fmt.Sprintf("largest step with a strict p99 below %d ms", loadgen.TargetStrictP99MS), strict, percent)
	add(fmt.Sprintf("largest step with a fast p99 below %d ms", loadgen.TargetFastP99MS), fast, percent)
	add("largest step within both limits", both, percent)
	add("largest step at any latency", always, percent)
	return markdown(lines)
}
