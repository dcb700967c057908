package executor

import (
	"maps"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
)

// task changes the membership of one Raft group, either for an operator or because the group differs from the
// map.
type task struct {
	poller
	// group is the membership that the leader last reported, or nil if the leader must be queried again.
	group *nodev1.SetMembersResponse
	// requested is the membership last requested.
	requested []*placementv1.Replica
	// transferee is the target node of the leadership transfer in flight, or 0.
	transferee uint64
	// started is the highest number of new replicas that have had a log, and match the highest index that the one
	// furthest behind has reached.
	started int
	match   uint64
	// snapshotBytes is the most that the node sender has reported for the new replicas. A transfer that starts again
	// makes no progress until it has passed that.
	sender, snapshotBytes uint64
	// rejected is set if the leader rejected the last requested change.
	rejected bool
}

// driveTasks creates, drops and advances membership tasks, in order of shard ID.
func (e *Executor) driveTasks() {
	wanted := make(map[uint32]uint64, len(e.in.Map.Operators))
	for _, o := range e.in.Map.Operators {
		wanted[o.Shard] = o.Id
	}
	reconciling := 0
	for _, s := range e.in.Map.Shards {
		_, busy := wanted[s.Id]
		if !busy && reconciling < maxReconcileTasks && e.in.Loads.Shard(s.Id).Report.GetConfChangePending() {
			wanted[s.Id] = 0
			reconciling++
		}
	}
	for id, t := range e.tasks {
		if o, ok := wanted[id]; !ok || o != t.operator {
			delete(e.tasks, id)
		}
	}
	for _, shard := range slices.Sorted(maps.Keys(wanted)) {
		t := e.tasks[shard]
		if t == nil {
			t = &task{poller: poller{shard: shard, operator: wanted[shard], began: e.in.Now, progressed: e.in.Now}}
			e.tasks[shard] = t
		}
		e.driveTask(t)
	}
}

func (e *Executor) driveTask(t *task) {
	if e.timedOut(&t.poller, ResponseTimeout) {
		e.handleTaskResponse(t, Response{Err: "timed out"})
	}
	if !e.readyToSend(&t.poller, ResponseTimeout) {
		return
	}
	if t.group == nil || t.group.Joint {
		e.sendSetMembers(t, nil, fastPollInterval)
		return
	}
	o := placement.OperatorByID(e.in.Map, t.operator)
	if o != nil && t.paused(e.in.Map, o) {
		t.progressed, t.began = e.in.Now, e.in.Now
		return
	}
	to := targetConfigOf(placement.ShardByID(e.in.Map, t.shard), o, t.group)
	switch next := nextStep(t.group, to); {
	case next.done && t.group.Converged && o != nil:
		e.endOperator(t, o, to)
	case next.transfer:
		e.transferLeader(t, o, to)
	case next.blocked != "":
		e.reportStatus(&t.poller, next.blocked)
		if !e.cancelStalledOperator(t, o) {
			e.sendSetMembers(t, next.members, slowPollInterval)
		}
	case next.done:
		e.sendSetMembers(t, next.members, slowPollInterval)
	case t.rejected && e.cancelStalledOperator(t, o):
	default:
		e.sendSetMembers(t, next.members, fastPollInterval)
	}
}

// paused reports whether o waits for the balancer to be resumed. t.group must be set.
func (t *task) paused(m *placementv1.Map, o *placementv1.Operator) bool {
	return o.Actor == "" && o.CancelReason == "" && placement.PausedBy(m) != "" && !votersChanged(o, t.group)
}

// votersChanged reports whether o has changed a voter, after which it cannot be rolled back.
func votersChanged(o *placementv1.Operator, g *nodev1.SetMembersResponse) bool {
	return slices.ContainsFunc(o.NewReplicas, func(id uint64) bool { return memberOf(g, id).GetVoter() }) ||
		slices.ContainsFunc(o.OldReplicas, func(id uint64) bool { return !memberOf(g, id).GetVoter() })
}

// targetConfigOf returns the membership that the group should reach: the shard's replicas in the map, as they
// will be once operator o has completed or been rolled back. o may be nil.
func targetConfigOf(s *placementv1.Shard, o *placementv1.Operator, g *nodev1.SetMembersResponse) targetConfig {
	if o == nil {
		return s.Replicas
	}
	rollBack := o.CancelReason != "" && !votersChanged(o, g)
	var to targetConfig
	for _, r := range s.Replicas {
		switch {
		case slices.Contains(o.NewReplicas, r.Id):
			// A promoted replica stays a voter even if the operator is canceled.
			if o.CancelReason == "" || memberOf(g, r.Id).GetVoter() {
				to = append(to, &placementv1.Replica{Id: r.Id, Node: r.Node})
			}
		case slices.Contains(o.OldReplicas, r.Id):
			if rollBack {
				to = append(to, r)
			}
		default:
			// A delayed request may have demoted a replica that the map lists as a voter. Leave it a learner
			// rather than wait for it to catch up: its node may be down, and it cannot be replaced until the
			// current operator ends.
			if m := memberOf(g, r.Id); m != nil && !m.Voter && !r.Learner && !caughtUp(m) {
				r = &placementv1.Replica{Id: r.Id, Node: r.Node, Learner: true}
			}
			to = append(to, r)
		}
	}
	return to
}

// endOperator proposes EndMove with the replicas that the group has removed.
func (e *Executor) endOperator(t *task, o *placementv1.Operator, to targetConfig) {
	if e.proposing(t.shard) {
		return
	}
	var removed []uint64
	for _, id := range slices.Concat(o.NewReplicas, o.OldReplicas) {
		if !to.has(id) {
			removed = append(removed, id)
		}
	}
	s := placement.ShardByID(e.in.Map, t.shard)
	for _, id := range o.NewReplicas {
		if !to.has(id) {
			target := planner.Target{Shard: t.shard, Node: placement.ReplicaByID(s, id).GetNode()}
			e.history.LastFailed[target] = e.in.Now
		}
	}
	e.reportEnd(&t.poller, o.CancelReason)
	e.propose(&placementv1.EndMoveCommand{Operator: o.Id, Removed: removed}, proposal{shard: t.shard})
	t.due = e.in.Now + slowPollInterval
}

// sendSetMembers sends SetMembers to the presumed leader; nil members only query the group. An identical request is
// repeated at most once per interval.
func (e *Executor) sendSetMembers(t *task, desired []*placementv1.Replica, interval time.Duration) {
	same := t.sentAt != 0 && slices.EqualFunc(desired, t.requested, func(a, b *placementv1.Replica) bool {
		return a.Id == b.Id && a.Learner == b.Learner
	})
	if same && e.in.Now < t.sentAt+interval {
		t.due = t.sentAt + interval
		e.wake(t.due)
		return
	}
	t.requested, t.sentAt = desired, e.in.Now
	t.inFlight = e.effect(Effect{Node: e.pickNode(&t.poller), SetMembers: &nodev1.SetMembersRequest{
		ClusterId: e.in.Map.ClusterId, Shard: t.shard, Members: desired, Configuration: t.group.GetConfiguration(),
	}})
	e.wake(t.sentAt + ResponseTimeout)
}

// retryTask discards the cached group state and schedules a retry.
func (e *Executor) retryTask(t *task, leader uint64) {
	t.group, t.transferee = nil, 0
	e.backOff(&t.poller, leader)
}

func (e *Executor) handleTaskResponse(t *task, a Response) {
	if transferee := t.transferee; transferee != 0 {
		if a.Err != "" {
			e.history.LastFailed[planner.Target{Shard: t.shard, Node: transferee}] = e.in.Now
			e.reportStatus(&t.poller, "leadership transfer failed: "+a.Err)
			transferee = a.Leader
		}
		e.retryTask(t, transferee)
		t.failures, t.due = 0, e.in.Now
		return
	}
	if a.Err != "" || a.Group == nil {
		e.retryTask(t, a.Leader)
		return
	}
	t.inFlight, t.failures, t.due = 0, 0, e.in.Now
	t.group, t.leader = a.Group, a.Group.LeaderNode
	t.noteProgress(e.in.Now, placement.OperatorByID(e.in.Map, t.operator).GetNewReplicas())
	was := t.rejected
	t.rejected = a.Group.RejectReason != "" && len(t.requested) > 0
	if t.rejected {
		if !was {
			t.progressed = e.in.Now // the stall timer starts at the first rejection
		}
		e.reportStatus(&t.poller, StepBlocked+": "+a.Group.RejectReason)
	}
}

// noteProgress resets the stall timer if a new replica has received more of its snapshot, or the one furthest behind
// has advanced. The others advance with every write to the shard, whatever the operator is waiting for.
func (t *task) noteProgress(now time.Duration, newReplicas []uint64) {
	started, sent := 0, uint64(0)
	var behind []uint64
	for _, id := range newReplicas {
		m := memberOf(t.group, id)
		sent += m.GetSnapshotBytes()
		if m.GetMatch() > 0 {
			started++
		}
		if m != nil && !m.Voter && !caughtUp(m) {
			behind = append(behind, m.Match)
		}
	}
	if t.sender != t.leader { // each node has its own count
		t.sender, t.snapshotBytes = t.leader, sent
	}
	if sent > t.snapshotBytes {
		t.snapshotBytes, t.progressed = sent, now
	}
	if started > t.started {
		t.started, t.progressed = started, now
	}
	if len(behind) > 0 && slices.Min(behind) > t.match {
		t.match, t.progressed = slices.Min(behind), now
	}
}

// transferLeader transfers leadership away from a replica that is being removed.
func (e *Executor) transferLeader(t *task, o *placementv1.Operator, to targetConfig) {
	// A draining or decommissioning node is the last resort, needed when all of a shard's nodes leave at
	// once.
	g := t.group
	best, bestStays := -1, false
	for i, m := range g.Members {
		if !m.Voter || !to.voter(m.Replica) || !m.Active || !m.Replicating || m.Node == g.LeaderNode {
			continue
		}
		if at, ok := e.history.LastFailed[planner.Target{Shard: t.shard, Node: m.Node}]; ok &&
			e.in.Now-at < planner.FailureBackoff {
			continue
		}
		stays := placement.Active(placement.NodeByID(e.in.Map, m.Node))
		if best < 0 || stays && !bestStays || stays == bestStays && m.LagEntries < g.Members[best].LagEntries {
			best, bestStays = i, stays
		}
	}
	if best < 0 {
		e.reportStatus(&t.poller, "cannot remove the leader's replica: no other voter is eligible for leadership")
		if !e.cancelStalledOperator(t, o) {
			t.group, t.due = nil, e.in.Now+slowPollInterval
		}
		return
	}
	t.transferee, t.sentAt = g.Members[best].Node, e.in.Now
	t.inFlight = e.requestTransfer(t.shard, g.LeaderNode, t.transferee)
	e.wake(t.sentAt + ResponseTimeout)
}

// cancelStalledOperator cancels o if it has stalled or timed out, and reports whether it did.
func (e *Executor) cancelStalledOperator(t *task, o *placementv1.Operator) bool {
	return o != nil && o.CancelReason == "" && e.cancelIfStalled(&t.poller)
}
