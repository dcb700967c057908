package sim

import (
	"fmt"
	"runtime/debug"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// Result is the outcome of a run.
type Result struct {
	Hash     uint64
	Elapsed  Time // virtual time
	Stats    Stats
	Problems []Problem
	History  []history.Event
}

// Run simulates one seed: it starts the cluster, runs the workload under faults, heals them, and performs the
// end-of-run checks. It stops at the first violation.
func Run(cfg Config) Result {
	w := New(cfg)
	w.catchPanic(w.runPhases)
	w.final.checkHistory()
	w.stats.Operators = w.maps.newest.NextOperatorId
	return Result{Hash: w.hash, Elapsed: w.now, Stats: w.stats, Problems: w.problems, History: w.history}
}

// catchPanic runs f and records a panic as a violation.
func (w *World) catchPanic(f func()) {
	defer func() {
		if r := recover(); r != nil {
			w.violate("panic", fmt.Sprintf("%v\n%s", r, debug.Stack()))
		}
	}()
	f()
}

func (w *World) runPhases() {
	w.Start()
	if len(w.problems) > 0 {
		return
	}
	for _, c := range w.Clients {
		c.runWorkload(w.cfg.Load)
	}
	if w.cfg.Regions > 1 {
		regionChecker{w}.run()
	}
	w.faults.startPhase(w.cfg.Faults)
	w.Run(w.cfg.Faults.Length)
	w.faults.heal()
	w.faults.awaitDisaster()
	w.final.checkServing()
	w.forces.checkRevocations()
	w.progress.awaitCalls()
	w.Run(2 * second)
	if w.cfg.Tail > 0 {
		w.faults.keepMigrating(w.now + w.cfg.Tail)
		w.Run(w.cfg.Tail)
		w.final.describeAll()
	}
	w.final.checkShutdown()
}
