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
	// Restore is set if Config.Restore is, and the run has passed. RunRestored runs its second history.
	Restore *Restore
}

// Run simulates one seed: it starts the cluster, runs the workload under faults, heals them, and performs the
// end-of-run checks. It stops at the first violation.
func Run(cfg Config) Result { return RunRestored(cfg, nil) }

// RunRestored repeats the run that has drawn r until the backup, and continues with the restored cluster. cfg and the
// seed of crypto/rand must be those of that run. If r is nil, it runs the original history.
func RunRestored(cfg Config, r *Restore) Result {
	w := New(cfg)
	var faultsFrom Time
	w.catchPanic(func() {
		if w.startWorkload() {
			faultsFrom = w.now
			w.runFaults(r)
			w.runHealed()
		}
	})
	w.final.checkHistory()
	w.stats.Operators = w.maps.newest.NextOperatorId
	result := Result{Hash: w.hash, Elapsed: w.now, Stats: w.stats, Problems: w.problems, History: w.history}
	if cfg.Restore && r == nil && len(w.problems) == 0 {
		result.Restore = w.drawRestore(faultsFrom)
	}
	return result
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

// startWorkload runs the phases before the faults. It returns false if the cluster does not start.
func (w *World) startWorkload() bool {
	w.Start()
	if len(w.problems) > 0 {
		return false
	}
	if w.cfg.Load.Pool > 0 {
		w.startPools()
	}
	for _, c := range w.Clients {
		c.runWorkload(w.cfg.Load)
	}
	if w.cfg.Regions > 1 {
		regionChecker{w}.run()
	}
	return true
}

func (w *World) runFaults(r *Restore) {
	w.faults.startPhase(w.cfg.Faults)
	if w.cfg.FinalizeAfter > 0 {
		w.after(w.cfg.FinalizeAfter, w.faults.finalizeUpgrade)
	}
	if r == nil {
		w.Run(w.cfg.Faults.Length)
	} else {
		w.faults.restoreVolumes(r)
	}
}

func (w *World) runHealed() {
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
	w.limits.checkConvergence()
	w.final.checkShutdown()
}
