package sim

import (
	"errors"
	"fmt"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/executor"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// office is what node/driver does in a term in which its node leads the meta
// shard, around the real planner and executor.
type office struct {
	n    *node
	term uint64

	m        *placementv1.Map
	stepped  uint64 // generation of the map at the last step
	loads    *load.Tracker
	executor *executor.Executor
	answers  []executor.Answer
	next     Time   // on the node's clock
	timer    uint64 // what was set before counts for nothing
	armed    bool
	acted    Time // true time of the last effect

	asking   map[uint64]Time
	stored   map[uint64]int
	removing map[uint64]Time
}

// As in node/driver.
const (
	driveEvery   = second
	loadPatience = 2 * second
)

// metaLeader begins and ends offices.
func (n *node) metaLeader(c worker.LeaderChange) {
	if !n.w.cfg.Driver {
		return
	}
	if n.office != nil && (!c.Ready || n.office.term != c.Term) {
		n.office = nil
	}
	if c.Ready && n.office == nil {
		o := &office{n: n, term: c.Term, loads: load.NewTracker(n.p.mono()), executor: executor.New(), acted: n.w.now,
			asking: map[uint64]Time{}, stored: map[uint64]int{}, removing: map[uint64]Time{}}
		n.office = o
		n.w.note(n.p, fmt.Sprintf("places shards in term %d", c.Term))
		o.round()
	}
}

func (o *office) over() bool { return o.n.office != o }

func (o *office) round() {
	if !o.over() {
		o.turn(true)
		o.n.p.later(driveEvery, o.round)
	}
}

// soon lets the office have a turn: something has happened.
func (o *office) soon() {
	if o.armed {
		return
	}
	o.armed = true
	o.n.p.later(10*us+o.n.w.upTo(o.n.w.cfg.StepTime), func() {
		if o.armed = false; !o.over() {
			o.turn(false)
		}
	})
}

func (o *office) turn(round bool) {
	n, now := o.n, o.n.p.mono()
	if n.placed.Generation > o.m.GetGeneration() {
		o.m = n.placed
		o.loads.Forget(o.m)
	}
	var plan planner.Plan
	if round {
		plan = planner.Make(o.executor.Picture(now, o.m, o.loads))
		o.retire(now)
		o.ask(now)
	}
	if round || o.stepped != o.m.Generation || len(o.answers) > 0 || now >= o.next {
		o.stepped = o.m.Generation
		out := o.executor.Step(executor.Input{Now: now, Map: o.m, Loads: o.loads, Answers: o.answers, Plan: plan, UnixMS: uint64(n.p.wallMS())})
		o.answers, o.next = nil, out.Next
		if n.w.tracing() {
			for _, e := range out.Events {
				n.w.note(n.p, fmt.Sprintf("placement: shard %d operator %d: %s", e.Shard, e.Operator, e.Text))
			}
		}
		for i := range out.Effects {
			o.carryOut(&out.Effects[i])
		}
	}
	o.timer++
	timer := o.timer
	n.p.later(o.next-now, func() {
		if o.timer == timer && !o.over() {
			o.turn(false)
		}
	})
}

// call asks a node something. Both ways may take long, and some calls are lost or
// come late, also after the office is over.
func (o *office) call(id uint64, serve func(to *node, answer func(func()))) {
	from, to, w := o.n, o.n.w.byID[worker.NodeID(id)], o.n.w
	late, lost := Time(0), false
	if w.cfg.CallLoss > 0 && w.chance(w.cfg.CallLoss) {
		w.count(FaultLostCall)
		if lost = w.rng.IntN(2) == 0; !lost {
			late = w.upTo(15 * second)
		}
	}
	w.carry(from.p, to.p, late, func() {
		serve(to, func(f func()) {
			if lost {
				return
			}
			w.carry(to.p, from.p, 0, func() {
				if !o.over() {
					f()
				}
			})
		})
	})
}

// carry brings something from one process to another, after a partition if that
// ends soon enough.
func (w *World) carry(from, to *proc, late Time, f func()) {
	until := w.now + late + 13*second
	var arrive func()
	arrive = func() {
		if !w.net.isCut(from.id, to.id) {
			to.whenAwake(false, f)
		} else if w.now < until {
			w.after(100*ms+w.upTo(200*ms), arrive)
		}
	}
	w.after(late+w.net.delay(from, to), arrive)
}

func (o *office) answer(a executor.Answer) {
	o.answers = append(o.answers, a)
	o.soon()
}

// carryOut does what the executor asks for.
func (o *office) carryOut(e *executor.Effect) {
	w := o.n.w
	if e.SetMembers == nil || !w.hasDead(placement.ShardByID(o.m, e.SetMembers.Shard)) {
		o.acted = w.now // else it may go on asking whether the dead have come back
	}
	id := e.ID
	failed := func(err error) executor.Answer { return executor.Answer{ID: id, Err: err.Error()} }
	switch {
	case e.Propose != nil:
		o.n.propose(e.Propose, func(p worker.MapProposed) {
			if o.over() {
				return
			}
			if p.Err != nil {
				o.answer(failed(p.Err))
				return
			}
			o.answer(executor.Answer{ID: id})
		})
	case e.SetMembers != nil:
		q := worker.SetMembers{Shard: shard.ID(e.SetMembers.Shard), Configuration: e.SetMembers.Configuration}
		for _, m := range e.SetMembers.Members {
			q.Members = append(q.Members, worker.Peer{Replica: m.Id, Node: worker.NodeID(m.Node), Learner: m.Learner})
		}
		o.call(e.SetMembers.Node, func(to *node, answer func(func())) {
			if !to.running() {
				answer(func() { o.answer(failed(errRejected)) })
				return
			}
			q.ID = to.begin(func(v any) { answer(func() { o.answer(groupAnswer(id, v.(worker.MembersSet))) }) })
			l := to.loopOf(q.Shard)
			l.in.SetMembers = append(l.in.SetMembers, q)
			l.wake()
		})
	case e.Transfer != nil:
		o.call(e.Transfer.Node, func(to *node, answer func(func())) {
			if !to.running() {
				answer(func() { o.answer(failed(errRejected)) })
				return
			}
			t := worker.Transfer{Shard: shard.ID(e.Transfer.Shard), To: worker.NodeID(e.Transfer.To)}
			t.ID = to.begin(func(v any) {
				a := executor.Answer{ID: id}
				if err := v.(worker.TransferDone).Err; err != nil {
					a = failed(err)
				}
				answer(func() { o.answer(a) })
			})
			l := to.loopOf(t.Shard)
			l.in.Transfers = append(l.in.Transfers, t)
			l.wake()
		})
	case e.DriveMigration != nil:
		h := e.DriveMigration.Migration
		q := worker.DriveMigration{Shard: shard.ID(h.FromShard), Migration: h.Id, To: shard.ID(h.ToShard),
			Names: placement.DecodeSelectors(h.Names), Stop: h.CancelReason != ""}
		o.call(e.DriveMigration.Node, func(to *node, answer func(func())) {
			if !to.running() {
				answer(func() { o.answer(failed(errRejected)) })
				return
			}
			q.ID = to.begin(func(v any) { answer(func() { o.answer(movedAnswer(id, v.(worker.NamesMoved))) }) })
			l := to.loopOf(q.Shard)
			l.in.DriveMigration = append(l.in.DriveMigration, q)
			l.wake()
		})
	}
}

var errRejected = errors.New("connection refused")

func groupAnswer(id uint64, s worker.MembersSet) executor.Answer {
	if s.Err != nil {
		return executor.Answer{ID: id, Err: s.Err.Error(), Leader: uint64(s.Leader)}
	}
	g := &executor.Group{Leader: uint64(s.Leader), Joint: s.Joint, Settled: s.Settled, Rejected: s.Rejected, Configuration: s.Configuration}
	for _, m := range s.Members {
		g.Members = append(g.Members, executor.Member{Replica: m.Replica, Node: uint64(m.Node), Voter: m.Voter,
			Replicating: m.Replicating, Active: m.Active, Match: m.Match, Lag: m.Lag})
	}
	return executor.Answer{ID: id, Group: g}
}

func movedAnswer(id uint64, m worker.NamesMoved) executor.Answer {
	if m.Err != nil {
		return executor.Answer{ID: id, Err: m.Err.Error(), Leader: uint64(m.Leader)}
	}
	out := &executor.Moved{Leader: uint64(m.Leader), Over: m.Over, Moved: m.NamesMoved, Found: m.Names, Waits: m.Waits, Names: placement.EncodeSelectors(m.Moved)}
	return executor.Answer{ID: id, Moved: out}
}

// ask asks every node for its load.
func (o *office) ask(now Time) {
	for _, n := range o.m.Nodes {
		if until, ok := o.asking[n.Id]; ok && now < until {
			continue
		}
		o.asking[n.Id] = now + loadPatience
		o.call(n.Id, func(to *node, answer func(func())) {
			if !to.running() {
				answer(func() { delete(o.asking, n.Id) })
				return
			}
			r, replicas := to.report()
			answer(func() {
				if delete(o.asking, n.Id); placement.NodeByID(o.m, n.Id) != nil {
					o.loads.Add(o.n.p.mono(), r)
					o.stored[n.Id] = replicas
				}
			})
		})
	}
}

// report says what a node does.
func (n *node) report() (r load.Report, replicas int) {
	r = load.Report{Node: uint64(n.id), Process: n.p.inc, Clock: n.p.local() - n.born + 1, MapGeneration: n.placed.Generation, NotReady: n.unready()}
	for _, l := range n.loops {
		replicas += len(l.w.Shards())
		l.w.AddLoad(&r)
	}
	return r, replicas
}

func (n *node) unready() string {
	switch {
	case n.disk.silence() > diskStallAfter:
		return "the disk does not answer"
	case n.draining:
		return "the node is stopping"
	}
	for _, c := range n.leaders {
		if !c.Gone && c.Leader == 0 {
			return fmt.Sprintf("shard %d has no leader", c.Shard)
		}
	}
	return ""
}

// retire removes decommissioned nodes that are empty.
func (o *office) retire(now Time) {
	listed := map[uint64]int{}
	for _, s := range o.m.Shards {
		for _, r := range s.Replicas {
			listed[r.Node]++
		}
	}
	for _, n := range o.m.Nodes {
		silent := o.loads.Silent(n.Id, now) >= load.Absence
		at, asked := o.removing[n.Id]
		if n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING || listed[n.Id] > 0 || asked && now-at < executor.AnswerTimeout ||
			!silent && (!o.loads.Node(n.Id).Ever || o.stored[n.Id] > 0) {
			continue
		}
		o.removing[n.Id], o.acted = now, o.n.w.now
		o.n.propose(placement.RemoveNode{Node: n.Id}, nil)
	}
}
