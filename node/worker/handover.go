package worker

import (
	"slices"

	"github.com/mortise-lock/mortise/placement/load"
)

// A leader hands its shard over to a voter that is less impaired than itself. See docs/internals/handover.md.

const (
	// recoveryTicks is how long a node reports itself as slow after an impairment or an exclusion has ended.
	recoveryTicks = 300
	// The pause after a failed handover starts at two election timeouts, and doubles up to maxHandoverDoublings times,
	// because each attempt suspends the shard's proposals.
	maxHandoverDoublings = 6
	// A drain gives up on a shard after drainAttemptsPerPeer transfers per replica or after maxDrainTicks.
	drainAttemptsPerPeer, maxDrainTicks = 2, 50
)

// condition is what a worker knows about the fitness of its own node and of others.
type condition struct {
	impairment    load.Impairment
	recoveredAt   uint64   // tick from which a past impairment no longer counts
	resignedUntil uint64   // the same for a resignation
	unfitTicks    uint64   // for LoadResponse
	drained       []NodeID // Placement.Drained
	handingOver   bool     // a transfer was in progress in the last step
}

// handover is a leader's state for handing over its shard.
type handover struct {
	attempts  int
	notBefore uint64 // tick
}

func (w *Worker) observeCondition(in *Input) {
	c := &w.condition
	c.impairment, w.peers = in.Impairment, in.Peers
	if in.Draining || in.DiskStalled {
		c.impairment = load.Stopping
	}
	if c.impairment != load.Unimpaired {
		c.recoveredAt = w.ticks + recoveryTicks
	}
	if w.draining && !in.Draining {
		for _, r := range w.replicas {
			r.drainAttempts, r.drainTicks = 0, 0
		}
	}
	w.draining = in.Draining
}

// reportedImpairment returns the node's impairment as others should see it. A recent one keeps leaders away, but causes
// no handover, so that a condition that comes and goes does not move them back and forth.
func (w *Worker) reportedImpairment() load.Impairment {
	if w.ticks < w.condition.resignedUntil {
		return max(w.condition.impairment, load.Rejecting)
	}
	if w.ticks < w.condition.recoveredAt {
		return max(w.condition.impairment, load.Slowed)
	}
	return w.condition.impairment
}

// impairmentOf returns the impairment that another node has reported.
func (e *env) impairmentOf(n NodeID) load.Impairment {
	return load.Impairment(min(e.peers.State(uint64(n)).GetImpairment(), uint32(load.Stopping)))
}

// successor returns the least impaired of the voters that can take over now, or 0 if none is below the limit.
// Successive values of attempt rotate among equally good voters.
func (l *leader) successor(limit load.Impairment, attempt int) uint64 {
	for level := range limit {
		to := l.raft.BestTransferee(attempt, func(p Peer) bool {
			// A mild impairment is not worth a transfer to a voter that has long waits.
			return l.impairmentOf(p.Node) <= level &&
				(limit > load.Slowed || !l.peers.Waits(uint64(p.Node))) &&
				(level >= load.Drained || !slices.Contains(l.condition.drained, p.Node))
		})
		if to != 0 {
			return to
		}
	}
	return 0
}

// alone reports whether every other voter is down or stopping.
func (l *leader) alone() bool {
	g := l.group
	return !slices.ContainsFunc(g.Peers, func(p Peer) bool {
		return p.Replica != g.ID && g.IsIncomingVoter(p.Replica) && !l.NodeDown(p.Node) &&
			l.impairmentOf(p.Node) < load.Stopping
	})
}

// unfitTarget reports whether a requested transfer must be refused, because the target would not keep the shard.
func (l *leader) unfitTarget(to NodeID) bool {
	own, target := l.condition.impairment, l.impairmentOf(to)
	if slices.Contains(l.condition.drained, l.cfg.Node) {
		own = max(own, load.Drained)
	}
	return l.excluded(to) || target > load.Slowed && (own < target || l.successor(target, 0) != 0)
}

// handOver starts the transfers of impaired leaders, at most Limits.Transfers at a time.
func (w *Worker) handOver() {
	c := &w.condition
	if c.impairment == load.Unimpaired || w.in.Ticks == 0 && !w.draining && !c.handingOver {
		return
	}
	active := 0
	for _, r := range w.replicas {
		if r.transfer.active() {
			active++
		}
	}
	for _, r := range w.replicas {
		l := r.leader
		if l == nil {
			r.drainTicks = 0
			continue
		}
		attempts, waits := &l.handover.attempts, w.ticks < l.handover.notBefore
		if w.draining {
			r.drainTicks += w.in.Ticks
			attempts, waits = &r.drainAttempts, r.drainExhausted()
		}
		waits = waits || l.fetch.active() && !w.in.DiskStalled
		if active >= w.cfg.Limits.Transfers || !l.ready || l.transferBusy() || waits {
			continue
		}
		// A successor would still depend on a node that every quorum needs, and a slow transfer blocks proposals.
		if (c.impairment == load.Slowed || w.in.DiskStalled) && !l.replaceable(load.Stopping) {
			continue
		}
		if to := l.successor(c.impairment, *attempts); to != 0 {
			if w.in.DiskStalled {
				w.counters.DiskStalls++
			}
			*attempts++
			l.handover.notBefore = w.ticks + uint64(w.cfg.ElectionTick)<<min(*attempts, maxHandoverDoublings)
			if l.startTransfer(0, to) == nil {
				active++
			}
		}
	}
	c.handingOver = active > 0
}

// drainExhausted reports whether a drain has given up on this shard, whose leader must be local.
func (r *replica) drainExhausted() bool {
	return r.drainAttempts >= drainAttemptsPerPeer*len(r.group.Peers) || r.drainTicks >= maxDrainTicks ||
		r.leader.alone()
}

// blocksDrain reports whether a drain must keep waiting for this replica.
func (r *replica) blocksDrain() bool {
	return r.transfer.active() || r.retired.pending() || r.leader != nil && !r.drainExhausted()
}
