package loadgen

import "fmt"

// The target is the fleet workload in both tiers. A pair is two operations, and the limits apply to acquires.
const (
	targetOperations  = 18_000 // per second
	TargetStrictP99MS = 15
	TargetFastP99MS   = 3
)

// maxLagMS is the Result.ClientLagP99MS above which the load processes, and not the cluster, use up most of the fast
// tier's limit. The timers of an idle Go process can be a millisecond late.
const maxLagMS = 2

// The values of Verdict.Limit.
const (
	limitServers   = "servers"
	limitGenerator = "load_generator"
)

// Step is the measurement at one rate of a Search.
type Step struct {
	// Operations is the offered rate of both tiers together.
	Operations  int     `json:"operations_per_s"`
	StrictP99MS float64 `json:"strict_p99_ms"`
	FastP99MS   float64 `json:"fast_p99_ms"`
	LagP99MS    float64 `json:"client_lag_p99_ms"`
	// Incomplete counts the failed and dropped pairs of both tiers.
	Incomplete int `json:"incomplete"`
	// Lost counts only strict locks.
	Lost   int  `json:"lost"`
	Passed bool `json:"passed"`
}

func newStep(load Load, r Result) Step {
	s := Step{
		Operations: load.Operations(), StrictP99MS: r.Acquire.P99, LagP99MS: r.ClientLagP99MS,
		Incomplete: r.Failed + r.Dropped, Lost: r.Lost,
	}
	if r.Fast != nil {
		s.FastP99MS = r.Fast.Acquire.P99
		s.Incomplete += r.Fast.Failed + r.Fast.Dropped
	}
	s.Passed = s.Incomplete+s.Lost == 0 && s.StrictP99MS <= TargetStrictP99MS && s.FastP99MS <= TargetFastP99MS
	return s
}

// Verdict compares a cluster with the target.
type Verdict struct {
	Target int  `json:"target_per_s"`
	Met    bool `json:"met"`
	// Highest is the highest rate of operations that passed, or 0.
	Highest int `json:"highest_per_s"`
	// Limit is the cause of the failure at the lowest rate that failed: "load_generator" if the load processes fell
	// behind their schedule, and otherwise "servers", which includes the network.
	Limit string `json:"limit"`
	Steps []Step `json:"steps"`

	lowestFailure Step
}

// Search finds the highest rate that stays within the target's latencies, to within an eighth. It calls measure for
// each step, with a Load that has only the rates. It returns the first error of measure.
//
// The search doubles a quarter of the target, so that it measures the target exactly and overloads a small cluster as
// little as possible. It gives up below 1/64 of the target, and after the loss of a strict lock, because later steps
// would run with fewer held locks.
func Search(measure func(Load) (Result, error)) (Verdict, error) {
	var steps []Step
	var err error
	lost := false
	SustainableRate(FleetRate/4, func(rate int) bool {
		if err != nil || lost || rate < FleetRate/64 {
			return false
		}
		load := Load{Rate: rate, FastRate: MixFastRate(rate)}
		var r Result
		r, err = measure(load)
		step := newStep(load, r)
		steps, lost = append(steps, step), step.Lost > 0
		return step.Passed
	})
	if err != nil {
		return Verdict{}, err
	}
	return judge(steps), nil
}

// judge summarizes the steps of a search, at least one of which has failed.
func judge(steps []Step) Verdict {
	v := Verdict{Target: targetOperations, Limit: limitServers, Steps: steps}
	for _, s := range steps {
		if s.Passed {
			v.Highest = max(v.Highest, s.Operations)
		} else if v.lowestFailure.Operations == 0 || s.Operations < v.lowestFailure.Operations {
			v.lowestFailure = s
		}
	}
	v.Met = v.Highest >= v.Target
	if v.lowestFailure.LagP99MS > maxLagMS {
		v.Limit = limitGenerator
	}
	return v
}

// String formats the verdict as three lines.
func (v Verdict) String() string {
	outcome, highest := "not met", "none of those measured"
	if v.Met {
		outcome = "met"
	}
	if v.Highest > 0 {
		highest = fmt.Sprintf("%d operations/s", v.Highest)
	}
	limit := fmt.Sprintf("the servers or the network; the load generator kept its schedule at %d operations/s",
		v.lowestFailure.Operations)
	if v.Limit == limitGenerator {
		limit = fmt.Sprintf("the load generator, which was %.1f ms late at %d operations/s; give it more or idle hosts",
			v.lowestFailure.LagP99MS, v.lowestFailure.Operations)
	}
	return fmt.Sprintf("Target: %s (%d operations/s with a p99 of %d ms strict and %d ms fast)\n"+
		"Highest rate within these latencies: %s\nLimit: %s",
		outcome, v.Target, TargetStrictP99MS, TargetFastP99MS, highest, limit)
}
