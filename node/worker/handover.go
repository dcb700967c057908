package worker

import (
	"slices"

	"github.com/mortise-lock/mortise/internal/network/relay/paths"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/placement/load"
	"go.etcd.io/raft/v3/raftpb"
)

// A leader hands its shard over to a voter that is less impaired than itself. See docs/internals/handover.md.

const (
	// msgImpaired is the type of a follower's report to its leader. Index is the impairment, and the beats name the
	// shards. Raft sends no message of this type.
	msgImpaired = raftpb.MsgUnreachable
	// reportTicks is how long a report is valid. Unimpaired followers send none.
	reportTicks = 20
	// recoveryTicks is how long a node reports itself as slow after an impairment has ended.
	recoveryTicks = 300
	// A new leader collects reports for settleTicks. The pause after a failed handover starts at twice that time, and
	// doubles up to maxHandoverDoublings times, because each attempt suspends the shard's proposals.
	settleTicks, maxHandoverDoublings = 5, 7
	// An isolated or relayed leader waits linkTicks for the reports of followers that the same failure affects.
	linkTicks = 10
	// stuckTicks is the time without an applied entry after which a leader resigns. It allows for the replacement of a
	// failed connection, and for a follower's report of a stalled disk.
	stuckTicks = 50
	// repeatedPauses is the Input.PauseStreak from which a process is unfit to lead.
	repeatedPauses = 2
	// slowCandidateTicks is the time without a leader for which a voter ignores candidates behind slow links.
	slowCandidateTicks = 50
	// A drain gives up on a shard after drainAttemptsPerPeer transfers per replica or after maxDrainTicks.
	drainAttemptsPerPeer, maxDrainTicks = 2, 50
)

// condition is what a worker knows about the fitness of its own node and of others.
type condition struct {
	impairment  load.Impairment
	recoveredAt uint64       // tick from which a past impairment no longer counts
	stuckUntil  uint64       // the same for a resignation after stuckTicks
	delays      paths.Delays // Input.Delays
	drained     []NodeID     // Placement.Drained
	handingOver bool         // a transfer was in progress in the last step
}

// handover is a leader's state for handing over its shard.
type handover struct {
	reports   map[NodeID]impairmentReport
	attempts  int
	notBefore uint64 // tick
	// The ticks for which the leader has been isolated, and isolated or relayed.
	isolatedFor, relayedFor int
	// stuckFor is the ticks for which the applied index has stayed at stuckAt; see leader.observeProgress.
	stuckFor int
	stuckAt  uint64
	// ledWithoutPauses is set once a tick of this term was outside a streak of process pauses.
	ledWithoutPauses bool
}

type impairmentReport struct {
	impairment load.Impairment
	until      uint64 // tick
}

func (c *condition) slow(n NodeID) bool { return slices.Contains(c.delays.Slow, uint64(n)) }

func (c *condition) anyDelay() bool { return len(c.delays.Slow)+len(c.delays.Relayed) > 0 }

func (w *Worker) observeCondition(in *Input) {
	c := &w.condition
	c.impairment, c.delays = in.Impairment, in.Delays
	if in.Draining || in.DiskStalled {
		c.impairment = load.Stopping
	}
	if c.impairment != load.Unimpaired || in.PauseStreak >= repeatedPauses {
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
	if w.ticks < w.condition.recoveredAt {
		return max(w.condition.impairment, load.Slowed)
	}
	return w.condition.impairment
}

func (r *shardEnv) impairment() load.Impairment {
	return max(r.condition.impairment, r.linkImpairment())
}

// linkImpairment returns Isolated if the voters that this replica reaches in time are no majority, and Relayed if those
// that it reaches directly are none.
func (r *shardEnv) linkImpairment() load.Impairment {
	if !r.condition.anyDelay() {
		return load.Unimpaired
	}
	slow, relayed := 0, 0
	for _, p := range r.group.Peers {
		switch {
		case !r.group.IsIncomingVoter(p.Replica):
		case r.condition.slow(p.Node):
			slow++
		case slices.Contains(r.condition.delays.Relayed, uint64(p.Node)):
			relayed++
		}
	}
	switch half := max(len(r.group.Log.Conf.Voters)+1, 2) / 2; {
	case slow >= half:
		return load.Isolated
	case slow+relayed >= half:
		return load.Relayed
	}
	return load.Unimpaired
}

// ignoresCandidate reports whether to drop a PreVote from a node. A candidate behind slow links would raise the term,
// and so depose the leader that the other voters elect meanwhile. The time limit lets it win if no other voter can.
func (r *replica) ignoresCandidate(from NodeID) bool {
	return r.condition.slow(from) && r.linkImpairment() != load.Isolated && r.leaderlessTicks < slowCandidateTicks
}

// reportImpairments tells the leaders of all impaired followers. It runs once per heartbeat interval.
func (w *Worker) reportImpairments() {
	least := w.reportedImpairment()
	if w.in.Strained || w.in.PauseStreak > 0 || w.ticks < w.condition.stuckUntil {
		least = max(least, load.Strained)
	}
	if least == load.Unimpaired && !w.condition.anyDelay() {
		return
	}
	var byImpairment [load.Stopping + 1]beatOutbox
	for _, r := range w.replicas {
		if i, to := max(r.impairment(), least), r.group.LeaderNode(); i != load.Unimpaired && to != 0 &&
			to != w.cfg.Node {
			byImpairment[i].add(to, Beat{Shard: r.shard})
		}
	}
	for i, outbox := range byImpairment {
		for _, o := range outbox {
			w.heartbeats.send(o.node, msgImpaired, uint64(i), o.beats)
		}
	}
}

func (w *Worker) receiveImpairment(m *RaftMessage) {
	report := impairmentReport{load.Impairment(min(m.Msg.GetIndex(), uint64(load.Stopping))), w.ticks + reportTicks}
	for _, b := range m.Beats {
		if r := w.byShard[b.Shard]; r != nil && r.leader != nil {
			if r.leader.handover.reports == nil {
				r.leader.handover.reports = map[NodeID]impairmentReport{}
			}
			r.leader.handover.reports[m.Peer] = report
		}
	}
}

// reportOf returns the impairment that the follower on a node has reported.
func (l *leader) reportOf(n NodeID) load.Impairment {
	if report := l.handover.reports[n]; l.ticks < report.until {
		return report.impairment
	}
	return load.Unimpaired
}

// successor returns the least impaired of the voters that can take over now, or 0 if none is below the limit.
// Successive values of attempt rotate among equally good voters.
func (l *leader) successor(limit load.Impairment, attempt int) uint64 {
	for level := range limit {
		to := l.raft.BestTransferee(attempt, func(p Peer) bool {
			// A mild impairment is not worth a transfer over a slow link, which would probably time out.
			return l.reportOf(p.Node) <= level && (limit > load.Relayed || !l.condition.slow(p.Node)) &&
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
			l.reportOf(p.Node) < load.Stopping
	})
}

// unfitTarget reports whether a requested transfer must be refused, because the target would hand the shard over again.
func (l *leader) unfitTarget(to NodeID) bool {
	own, target := l.impairment(), l.reportOf(to)
	if slices.Contains(l.condition.drained, l.cfg.Node) {
		own = max(own, load.Drained)
	}
	return target >= load.Relayed && (own < target || l.successor(target, 0) != 0)
}

// handOver starts the transfers of impaired leaders, at most Limits.Transfers at a time.
func (w *Worker) handOver() {
	c := &w.condition
	if c.impairment == load.Unimpaired && !c.anyDelay() || w.in.Ticks == 0 && !w.draining && !c.handingOver {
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
		if active >= w.cfg.Limits.Transfers || !l.ready || l.transferBusy() || waits {
			continue
		}
		limit := c.impairment
		if l.handover.relayedFor >= linkTicks {
			limit = max(limit, load.Relayed)
		}
		// A successor would still depend on a node that every quorum needs, and a slow transfer blocks renewals.
		storesEntries := func(p Peer) bool { return l.reportOf(p.Node) < load.Stopping }
		if limit == load.Slowed && !l.raft.Replaceable(storesEntries) {
			continue
		}
		if to := l.successor(limit, *attempts); to != 0 {
			*attempts++
			c.recoveredAt = w.ticks + recoveryTicks
			l.handover.notBefore = w.ticks + uint64(w.cfg.ElectionTick) +
				settleTicks<<min(*attempts, maxHandoverDoublings)
			if l.startTransfer(0, to) == nil {
				active++
			}
		}
	}
	c.handingOver = active > 0
}

// observeProgress counts the ticks for which the leader applies nothing, although a majority of other voters responds.
// Its appends, or a full backlog of its own writes, can hang while heartbeats keep those voters from electing
// another leader.
func (l *leader) observeProgress() {
	h, applied := &l.handover, l.sm.Applied()
	switch {
	case applied != h.stuckAt || applied == l.raft.LastIndex:
		h.stuckFor, h.stuckAt = 0, applied
	case h.stuckFor >= stuckTicks: // followers stop responding to a leader that is resigning
	case l.raft.Replaceable(func(p Peer) bool { return l.reportOf(p.Node) < load.Strained }):
		h.stuckFor++
	default:
		h.stuckFor = 0
	}
}

// pausesAlone reports whether this process keeps pausing, and a majority of other voters is unimpaired. Its heartbeats
// between the pauses can prevent an election, while each round trip of a renewal takes a whole pause.
//
// Followers report their first pause and a leader acts on its second, so pauses of all nodes normally move nothing. A
// report can be late, however. A leader that was elected during the pauses therefore stays, or else one election
// after another could restart the leases (P4).
func (l *leader) pausesAlone() bool {
	fit := func(p Peer) bool { return l.reportOf(p.Node) == load.Unimpaired && !l.NodeDown(p.Node) }
	return l.in.PauseStreak >= repeatedPauses && l.handover.ledWithoutPauses && l.raft.Replaceable(fit)
}

// maybeResign gives up leadership without a planned transfer, which needs timely responses, and the local disk if the
// quorum or a snapshot does. It must be called on every tick.
func (l *leader) maybeResign() {
	h, links := &l.handover, l.linkImpairment()
	h.isolatedFor++
	if links < load.Isolated {
		h.isolatedFor = 0
	}
	h.relayedFor++
	if links < load.Relayed {
		h.relayedFor = 0
	}
	// A follower that reaches a majority can take part in an election, even if this leader's appends do not reach it.
	// Followers stop responding to a leader that is resigning, so they then no longer look active.
	reachesMajority := func(p Peer) bool { return l.reportOf(p.Node) < load.Isolated }
	isolated := h.isolatedFor >= linkTicks && (l.raft.Resigning() || l.raft.ActiveVoters(reachesMajority) > 0)
	stalled := l.in.DiskStalled && !l.alone()
	h.ledWithoutPauses = h.ledWithoutPauses || l.in.PauseStreak == 0
	pauses := l.pausesAlone()
	l.observeProgress()
	if !stalled && !isolated && !pauses && h.stuckFor < stuckTicks {
		l.raft.CancelResign()
		return
	}
	if !l.raft.Resigning() {
		switch {
		case stalled:
			l.counters.DiskStalls++
			l.Log(raftgroup.LevelWarn, "disk is slow: giving up the leadership")
		case isolated:
			l.Log(raftgroup.LevelWarn, "the links to a majority are slow: giving up the leadership")
		case pauses:
			l.Log(raftgroup.LevelWarn, "the process keeps pausing: giving up the leadership")
		default:
			l.condition.recoveredAt = l.ticks + recoveryTicks
			l.condition.stuckUntil = l.condition.recoveredAt
			l.Log(raftgroup.LevelWarn, "the followers respond but no entry completes: giving up the leadership")
		}
		if l.transfer.active() {
			l.transfer.abort(ErrTransferFailed)
		}
	}
	l.group.Quiescence.Wake()
	limit := l.impairment()
	if pauses {
		limit = max(limit, load.Slowed)
	}
	l.raft.Resign(func(attempt int) uint64 { return l.successor(limit, attempt) })
}

// drainExhausted reports whether a drain has given up on this shard, whose leader must be local.
func (r *replica) drainExhausted() bool {
	return r.drainAttempts >= drainAttemptsPerPeer*len(r.group.Peers) || r.drainTicks >= maxDrainTicks ||
		r.leader.alone()
}

// blocksDrain reports whether a drain must keep waiting for this replica.
func (r *replica) blocksDrain() bool {
	return r.transfer.active() || r.leader != nil && !r.drainExhausted()
}
