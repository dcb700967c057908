package driver

import (
	"context"
	"time"

	"github.com/mortise-lock/mortise/placement/executor"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/sketch"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc/status"
)

func message(err error) string { return status.Convert(err).Message() }

// answer hands an answer to the executor's next step.
func (o *office) answer(a executor.Answer) {
	o.d.mu.Lock()
	o.answers = append(o.answers, a)
	o.d.mu.Unlock()
	o.d.Wake()
}

// carryOut does what the executor asks for.
func (o *office) carryOut(e executor.Effect) executor.Answer {
	ctx, cancel := context.WithTimeout(o.ctx, executor.AnswerTimeout)
	defer cancel()
	a := executor.Answer{ID: e.ID}
	var err error
	switch {
	case e.Propose != nil:
		_, err = o.d.env.Propose(ctx, e.Propose)
	case e.Transfer != nil:
		err = o.d.env.Transfer(ctx, e.Transfer.Node, e.Transfer.Shard, e.Transfer.To)
	case e.SetMembers != nil:
		var r *nodev1.SetMembersResponse
		q := &nodev1.SetMembersRequest{ClusterId: o.clusterID(), Shard: e.SetMembers.Shard, Members: e.SetMembers.Members, Configuration: e.SetMembers.Configuration}
		if r, err = o.d.env.SetMembers(ctx, e.SetMembers.Node, q); err == nil {
			a.Group = groupOf(r)
		}
	case e.DriveMigration != nil:
		var r *nodev1.DriveMigrationResponse
		if r, err = o.d.env.DriveMigration(ctx, e.DriveMigration.Node, &nodev1.DriveMigrationRequest{ClusterId: o.clusterID(), Migration: e.DriveMigration.Migration}); err == nil {
			a.Moved = &executor.Moved{Leader: r.LeaderNode, Names: r.Moved, Over: r.Completed, Moved: r.NamesMoved, Found: r.Names, Waits: r.BlockedOn}
		}
	}
	if err != nil {
		a.Err, a.Leader = message(err), leaderNamed(err)
	}
	return a
}

// leaderNamed is the node that a rejection names as the shard's leader; 0: none.
func leaderNamed(err error) uint64 {
	for _, d := range status.Convert(err).Details() {
		if hint, ok := d.(*nodev1.LeaderHint); ok {
			return hint.Node
		}
	}
	return 0
}

func (o *office) clusterID() string {
	m, _ := o.d.env.Map()
	return m.GetClusterId()
}

func groupOf(r *nodev1.SetMembersResponse) *executor.Group {
	g := &executor.Group{Leader: r.LeaderNode, Joint: r.Joint, Settled: r.Converged, Rejected: r.RejectReason, Configuration: r.Configuration}
	for _, m := range r.Members {
		g.Members = append(g.Members, executor.Member{Replica: m.Replica, Node: m.Node, Voter: m.Voter,
			Replicating: m.Replicating, Active: m.Active, Match: m.Match, Lag: m.LagEntries})
	}
	return g
}

func countersOf(c *nodev1.LoadCounters) load.Counters {
	return load.Counters{Commands: c.GetCommands(), Acquires: c.GetAcquires(), Waits: c.GetWaits(), Bytes: c.GetBytes()}
}

func reportOf(r *nodev1.LoadResponse) load.Report {
	out := load.Report{Node: r.Node, Process: r.Process, Clock: time.Duration(r.ClockUs) * time.Microsecond,
		MapGeneration: r.MapGeneration, NotReady: r.NotReady, Total: countersOf(r.Total), Leads: make([]load.ShardReport, len(r.LedShards))}
	for i, s := range r.LedShards {
		out.Leads[i] = load.ShardReport{Shard: s.Shard, Term: s.Term, Counters: countersOf(s.Counters), Histogram: s.Histogram,
			Unfit: s.IneligibleNodes, Unsettled: s.ConfChangePending, OverBelow: s.CompletedBelow, Holds: s.Holds,
			Busy: load.Busy{Window: time.Duration(s.WindowMs) * time.Millisecond, Counted: s.WindowAcquires}}
		for _, b := range s.HotNames {
			out.Leads[i].Busiest = append(out.Leads[i].Busiest, sketch.Item{Name: b.Name, Count: b.Count, Error: b.ErrorBound})
		}
	}
	out.Overloaded = r.Overloaded
	decodeCallers(&out, r)
	return out
}

func loadCounters(c load.Counters) *nodev1.LoadCounters {
	return &nodev1.LoadCounters{Commands: c.Commands, Acquires: c.Acquires, Waits: c.Waits, Bytes: c.Bytes}
}

// Encode writes a node's report for the wire. replicas is how many it has on its
// disk.
func Encode(r load.Report, replicas int) *nodev1.LoadResponse {
	out := &nodev1.LoadResponse{Node: r.Node, Process: r.Process, ClockUs: uint64(r.Clock / time.Microsecond), MapGeneration: r.MapGeneration,
		NotReady: r.NotReady, Replicas: uint32(replicas), Total: loadCounters(r.Total), LedShards: make([]*nodev1.ShardLoadReport, len(r.Leads))}
	out.Overloaded = r.Overloaded
	for i, s := range r.Leads {
		out.LedShards[i] = &nodev1.ShardLoadReport{Shard: s.Shard, Term: s.Term, Counters: loadCounters(s.Counters), Histogram: s.Histogram,
			WindowMs: uint64(s.Window / time.Millisecond), WindowAcquires: s.Counted, IneligibleNodes: s.Unfit, ConfChangePending: s.Unsettled, CompletedBelow: s.OverBelow,
			Holds: s.Holds}
		for _, b := range s.Busiest {
			out.LedShards[i].HotNames = append(out.LedShards[i].HotNames, &nodev1.HotName{Name: b.Name, Count: b.Count, ErrorBound: b.Error})
		}
	}
	encodeCallers(out, &r)
	return out
}
