package executor

import (
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// task brings one group to where it should be: for an operator, or because its
// configuration is not what the map lists.
type task struct {
	inquiry
	// group is the last answer; nil: not asked yet, or it means nothing any more.
	group *Group
	// wish is what was asked for last.
	wish []*placementv1.Replica
	// heir is the node to which the leadership is being handed.
	heir uint64
	// match is how far learners had come when they last made progress.
	match uint64
	// rejected: the leader would not do what it was asked for last.
	rejected bool
}

// driveTasks goes through groups in order of shard.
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

// committed: a voter changed, so that the operator goes to its end.
func committed(o *placementv1.Operator, g *Group) bool {
	return slices.ContainsFunc(o.NewReplicas, g.voter) || slices.ContainsFunc(o.OldReplicas, func(id uint64) bool { return !g.voter(id) })
}

// destination is where the group should come to: without an operator, what the map
// lists; with one, the same with or without what comes and leaves.
func destination(s *placementv1.Shard, o *placementv1.Operator, g *Group) goal {
	if o == nil {
		return s.Replicas
	}
	back := o.CancelReason != "" && !committed(o, g)
	var to goal
	for _, r := range s.Replicas {
		switch {
		case slices.Contains(o.NewReplicas, r.Id):
			// What became a voter stays one, also of an operator that is called off.
			if o.CancelReason == "" || g.voter(r.Id) {
				to = append(to, &placementv1.Replica{Id: r.Id, Node: r.Node})
			}
		case slices.Contains(o.OldReplicas, r.Id):
			if back {
				to = append(to, r)
			}
		default:
			// A late wish may have taken a vote away that the map knows of. Whoever can't
			// have it back now is not waited for: it may be dead, and no other operator
			// can replace it before this one ends.
			if m := g.member(r.Id); m != nil && !m.Voter && !r.Learner && !m.caughtUp() {
				r = &placementv1.Replica{Id: r.Id, Node: r.Node, Learner: true}
			}
			to = append(to, r)
		}
	}
	return to
}

// end drops from the map what the group is rid of.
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
	if o.CancelReason != "" {
		e.event(t.shard, o.Id, "ended after it was called off: %s", o.CancelReason)
	} else {
		e.event(t.shard, o.Id, "done after %s", (e.in.Now - t.began).Round(100*time.Millisecond))
	}
	e.propose(placement.EndMove{Operator: o.Id, Gone: gone}, proposal{shard: t.shard})
	t.due = e.in.Now + pollSlow
}

// ask sends a wish, or a question, to the node that leads as far as is known. The
// same wish is repeated once per interval; the leader answers with how far it is.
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

// failed forgets what was known of the group, and lets it be asked again.
func (e *Executor) failed(t *task, leader uint64) {
	t.group, t.heir = nil, 0
	e.again(&t.inquiry, leader)
}

func (e *Executor) taskAnswered(t *task, a Answer) {
	if heir := t.heir; heir != 0 {
		if a.Err != "" {
			e.memory.Failed[planner.Target{Shard: t.shard, Node: heir}] = e.in.Now
			e.tell(&t.inquiry, "leadership was not handed over: "+a.Err)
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
			t.progressed = e.in.Now // it came as far as this
		}
		e.tell(&t.inquiry, "its leader waits: "+a.Group.Rejected)
	}
}

// handOver lets another voter lead, because the leader is to leave.
func (e *Executor) handOver(t *task, o *placementv1.Operator, to goal) {
	// A node that is about to leave, too, leads only if nobody else can: where all of
	// a shard's nodes go at once, one of them has to.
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
		e.tell(&t.inquiry, "its leader is to leave, and no other voter can lead now")
		if !e.stuck(t, o) {
			t.group, t.due = nil, e.in.Now+pollSlow
		}
		return
	}
	t.heir, t.askedAt = g.Members[best].Node, e.in.Now
	t.asked = e.effect(Effect{Transfer: &Transfer{Node: g.Leader, Shard: t.shard, To: t.heir}})
	e.wake(t.askedAt + AnswerTimeout)
}

// stuck says whether an operator was called off because it gets nowhere.
func (e *Executor) stuck(t *task, o *placementv1.Operator) bool {
	return o != nil && o.CancelReason == "" && e.hopeless(&t.inquiry)
}
