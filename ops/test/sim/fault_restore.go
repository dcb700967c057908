package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/mortise-lock/mortise/placement"
)

// A restore gives a cluster two histories, which share the time before the backup. To the restored servers, it is a
// power loss at the instant of the backup that lasts until the restore. The simulator therefore runs the seed twice:
//
//	original   ---------+------ grants, perhaps a recovery or a promotion ------>
//	restored   (replay) + backup . . . . . all nodes are down . . . restore ---->
//
// Each history must pass every check, with its own clients. Only the tokens are compared across the two; see
// check_tokens.go. The original history continues past the restore, so it is both the history that a restore discards
// and the other side of a fork. In some restores only a part of the nodes boots at first: a second quorum, or the nodes
// that the original history has lost and replaced by a recovery or a promotion.
//
// The two sides never meet, and all copies are from one instant.

// restoredFaultPhase bounds the time for which faults continue after a restore.
const restoredFaultPhase = 25 * second

// Restore describes the second history of a seed.
type Restore struct {
	// backupAt is the world time of the backup.
	backupAt Time
	// downtime is the world time until the nodes boot. skipped is true time that passes in addition, and that no lease
	// clock sees, so that the sessions, waits and reservations of the backup also outlast a long downtime.
	downtime, skipped Time
	// first has the indexes of the nodes that boot first. The other nodes boot after the time lag.
	first []int
	lag   Time
	// paths are the kinds of restores that this restore counts as.
	paths []path
	// original has the grants of the original history.
	original grantLog
}

// milestone is an event of the original history around which a backup is worth taking.
type milestone struct {
	at Time
	// path is pathRestoreInMigration for a frozen span, pathRestoreBeforeRecovery or pathRestoreBeforePromotion for the
	// start of a disaster, and pathRestoreAfterRecovery or pathRestoreAfterPromotion for a new token mark.
	path    path
	victims []*node
}

func (w *World) markMilestone(p path, victims []*node) {
	if w.cfg.Restore && w.faults.phase != nil {
		w.milestones = append(w.milestones, milestone{w.now, p, slices.Clone(victims)})
	}
}

// drawRestore chooses a restore for the completed original history, whose fault phase began at start.
func (w *World) drawRestore(start Time) *Restore {
	rng := rand.New(rand.NewPCG(w.cfg.Seed, 0x6261636b7570))
	upTo := func(d Time) Time { return Time(rng.Int64N(int64(d) + 1)) }
	r := &Restore{
		backupAt: start + upTo(min(w.cfg.Faults.Length, 60*second)), downtime: 50*ms + upTo(upTo(15*second)),
		original: w.tokens.grants, first: rng.Perm(len(w.nodes)),
	}
	if rng.IntN(3) > 0 {
		r.skipped = upTo(30 * second)
	}
	if rng.IntN(3) == 0 {
		r.first, r.lag = r.first[:len(r.first)*2/3+rng.IntN(2)], upTo(restoredFaultPhase)
	}
	candidates := slices.DeleteFunc(slices.Clone(w.milestones), func(m milestone) bool {
		return m.path == pathRestoreInMigration
	})
	if len(candidates) == 0 && rng.IntN(3) > 0 {
		candidates = w.milestones
	}
	if len(candidates) == 0 {
		return r
	}
	m := candidates[rng.IntN(len(candidates))]
	r.paths = append(r.paths, m.path)
	switch m.path {
	case pathRestoreInMigration:
		r.backupAt = m.at
	case pathRestoreAfterRecovery, pathRestoreAfterPromotion:
		r.backupAt = min(m.at+upTo(upTo(10*second)), start+w.cfg.Faults.Length)
	default:
		// The restore follows the admin's work, which takes 5 to 25 s.
		r.backupAt, r.skipped = max(start, m.at-1-upTo(upTo(5*second))), 5*second+upTo(25*second)
		if rng.IntN(2) == 0 {
			r.first, r.lag, r.paths = nil, upTo(restoredFaultPhase), append(r.paths, pathLostNodesBoot)
			for _, n := range m.victims {
				r.first = append(r.first, n.idx)
			}
		}
	}
	return r
}

// restoreVolumes stops all nodes at the instant of the backup, and runs the fault phase of the restored cluster.
func (in *injector) restoreVolumes(r *Restore) {
	w := in.w
	w.Run(r.backupAt - w.now)
	if len(w.problems) > 0 {
		return
	}
	w.note(nil, fmt.Sprintf("backup; restored after %v and another %v that only wall clocks show",
		r.downtime, r.skipped))
	w.recordFault(FaultRestore, -1, "restore")
	for _, p := range r.paths {
		w.cover(p)
	}
	if m := w.initialMap; m.TokenLead > 0 && placement.TokensFollowClock(m) {
		w.cover(pathRestoreWithHighFloor)
	}
	w.tokens.original = r.original
	w.clocks.skippedMS = r.skipped.Milliseconds()
	in.phase.end = w.now + r.downtime + restoredFaultPhase
	for _, n := range w.nodes {
		n.crash(false)
		bootAfter := r.downtime + w.upTo(300*ms)
		if !slices.Contains(r.first, n.idx) {
			bootAfter += r.lag
		}
		n.heldDown = true
		in.undoAfter(bootAfter, func() {
			n.heldDown = false
			n.restart()
		})
	}
	w.Run(in.phase.end - w.now)
}
