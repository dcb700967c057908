package executor

import (
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// task changes the membership of one Raft group, either for an operator or because the group differs from the
// map.
type task struct {
	inquiry
	// group is the leader's latest response, or nil if it must be queried.
	group *Group
	// wish is the membership last requested.
	wish []*placementv1.Replica
	// heir is the target node of the leadership transfer in flight, or 0.
	heir uint64
	// match is the highest sum of the learners' match indexes seen, used to detect progress.
	match uint64
	// rejected is set if the leader rejected the last requested change.
	rejected bool
}

// driveTasks creates, drops and advances membership tasks, in order of shard ID.
func (e *Executor) driveTasks() {
	wanted := make(map[uint32]uint64, len(e.in.Map.Operators))
	for _, o := range e.in.Map.Operators {
		wanted[o.Shard] = o.Id
	}
	strays := 0
	for _, s := range e.in.Map.Shards {
		_, busy := wanted[s.Id]
		if !busy && strays < maxStrays && e.in.Loads.Shard(s.Id).Unsettled {
			wanted[s.Id] = 0
			strays++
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
			t = &task{inquiry: inquiry{shard: shard, operator: wanted[shard], began: e.in.Now, progressed: e.in.Now}}
			e.tasks[shard] = t
		}
		e.drive(t)
	}
}

func (e *Executor) drive(t *task) {
	if e.lost(&t.inquiry, AnswerTimeout) {
		e.failed(t, 0)
	}
	if !e.free(&t.inquiry, AnswerTimeout) {
		return
	}
	if t.group == nil || t.group.Joint {
		e.ask(t, nil, pollFast)
		return
	}
	o := operator(e.in.Map, t.operator)
	if o != nil && o.Actor == "" && o.CancelReason == "" && placement.BalanceOf(e.in.Map).PausedBy != "" && !committed(o, t.group) {
		t.progressed, t.began = e.in.Now, e.in.Now
		return
	}
	to := destination(placement.ShardByID(e.in.Map, t.shard), o, t.group)
	switch next := next(t.group, to); {
	case next.done && t.group.Settled && o != nil:
		e.end(t, o, to)
	case next.transfer:
		e.handOver(t, o, to)
	case next.waits != "":
		e.tell(&t.inquiry, next.waits)
		if !e.stuck(t, o) {
			e.ask(t, next.wish, pollSlow)
		}
	case next.done:
		e.ask(t, next.wish, pollSlow)
	case t.rejected && e.stuck(t, o):
	default:
		e.ask(t, next.wish, pollFast)
	}
}

// committed reports whether o has changed a voter, after which it cannot be rolled back.
func committed(o *placementv1.Operator, g *Group) bool {
	return slices.ContainsFunc(o.NewReplicas, g.voter) || slices.ContainsFunc(o.OldReplicas, func(id uint64) bool { return !g.voter(id) })
}

// destination returns the group's target configuration: the map's replicas with o, if any, either completed
// or rolled back.
func destination(s *placementv1.Shard, o *placementv1.Operator, g *Group) goal {
	if o == nil {
		return s.Replicas
	}
	back := o.CancelReason != "" && !committed(o, g)
	var to goal
	for _, r := range s.Replicas {
		switch {
		case slices.Contains(o.NewReplicas, r.Id):
			// A promoted replica stays a voter even if the operator is canceled.
			if o.CancelReason == "" || g.voter(r.Id) {
				to = append(to, &placementv1.Replica{Id: r.Id, Node: r.Node})
			}
		case slices.Contains(o.OldReplicas, r.Id):
			if back {
				to = append(to, r)
			}
		default:
			// A delayed request may have demoted a replica that the map lists as a voter. Do not wait for it
			// to catch up: it may be down, and no operator can replace it until this one ends.
			if m := g.member(r.Id); m != nil && !m.Voter && !r.Learner && !m.caughtUp() {
				r = &placementv1.Replica{Id: r.Id, Node: r.Node, Learner: true}
			}
			to = append(to, r)
		}
	}
	return to
}

// end proposes EndMove with the replicas that the group has removed.
func (e *Executor) end(t *task, o *placementv1.Operator, to goal) {
	if e.proposing(t.shard) {
		return
	}
	var gone []uint64
	for _, id := range slices.Concat(o.NewReplicas, o.OldReplicas) {
		if !to.has(id) {
			gone = append(gone, id)
		}
	}
	s := placement.ShardByID(e.in.Map, t.shard)
	for _, id := range o.NewReplicas {
		if !to.has(id) {
			e.memory.Failed[planner.Target{Shard: t.shard, Node: placement.ReplicaByID(s, id).GetNode()}] = e.in.Now
		}
	}
	e.reportEnd(&t.inquiry, o.CancelReason)
	e.propose(placement.EndMove{Operator: o.Id, Gone: gone}, proposal{shard: t.shard})
	t.due = e.in.Now + pollSlow
}

// ask sends SetMembers to the presumed leader; nil members only query the group. An identical request is
// repeated at most once per interval.
func (e *Executor) ask(t *task, wish []*placementv1.Replica, interval time.Duration) {
	same := t.askedAt != 0 && slices.EqualFunc(wish, t.wish, func(a, b *placementv1.Replica) bool { return a.Id == b.Id && a.Learner == b.Learner })
	if same && e.in.Now < t.askedAt+interval {
		t.due = t.askedAt + interval
		e.wake(t.due)
		return
	}
	t.wish, t.askedAt = wish, e.in.Now
	s := &SetMembers{Node: e.whom(&t.inquiry), Shard: t.shard, Members: wish}
	if t.group != nil {
		s.Configuration = t.group.Configuration
	}
	t.asked = e.effect(Effect{SetMembers: s})
	e.wake(t.askedAt + AnswerTimeout)
}

// failed discards the cached group state and schedules a retry.
func (e *Executor) failed(t *task, leader uint64) {
	t.group, t.heir = nil, 0
	e.again(&t.inquiry, leader)
}

func (e *Executor) taskAnswered(t *task, a Answer) {
	if heir := t.heir; heir != 0 {
		if a.Err != "" {
			e.memory.Failed[planner.Target{Shard: t.shard, Node: heir}] = e.in.Now
			e.tell(&t.inquiry, "leadership transfer failed: "+a.Err)
			heir = a.Leader
		}
		e.failed(t, heir)
		t.failures, t.due = 0, e.in.Now
		return
	}
	if a.Err != "" || a.Group == nil {
		e.failed(t, a.Leader)
		return
	}
	t.asked, t.failures, t.due = 0, 0, e.in.Now
	t.group, t.leader = a.Group, a.Group.Leader
	match := uint64(0)
	for _, m := range a.Group.Members {
		if !m.Voter {
			match += m.Match
		}
	}
	if match > t.match {
		t.match, t.progressed = match, e.in.Now
	}
	was := t.rejected
	if t.rejected = a.Group.Rejected != "" && len(t.wish) > 0; t.rejected {
		if !was {
			t.progressed = e.in.Now // the stall timer starts at the first rejection
		}
		e.tell(&t.inquiry, StepBlocked+": "+a.Group.Rejected)
	}
}

// handOver transfers leadership away from a replica that is being removed.
func (e *Executor) handOver(t *task, o *placementv1.Operator, to goal) {
	// A draining or decommissioning node is the last resort, needed when all of a shard's nodes leave at
	// once.
	g := t.group
	best, bestStays := -1, false
	for i, m := range g.Members {
		if !m.Voter || !to.voter(m.Replica) || !m.Active || !m.Replicating || m.Node == g.Leader {
			continue
		}
		if at, ok := e.memory.Failed[planner.Target{Shard: t.shard, Node: m.Node}]; ok && e.in.Now-at < planner.Avoid {
			continue
		}
		stays := placement.Active(placement.NodeByID(e.in.Map, m.Node))
		if best < 0 || stays && !bestStays || stays == bestStays && m.Lag < g.Members[best].Lag {
			best, bestStays = i, stays
		}
	}
	if best < 0 {
		e.tell(&t.inquiry, "cannot remove the leader's replica: no other voter is eligible for leadership")
		if !e.stuck(t, o) {
			t.group, t.due = nil, e.in.Now+pollSlow
		}
		return
	}
	t.heir, t.askedAt = g.Members[best].Node, e.in.Now
	t.asked = e.effect(Effect{Transfer: &Transfer{Node: g.Leader, Shard: t.shard, To: t.heir}})
	e.wake(t.askedAt + AnswerTimeout)
}

// stuck cancels o if it has stalled or timed out, and reports whether it did.
func (e *Executor) stuck(t *task, o *placementv1.Operator) bool {
	return o != nil && o.CancelReason == "" && e.hopeless(&t.inquiry)
}
