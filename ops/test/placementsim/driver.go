package placementsim

import (
	"fmt"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/executor"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/placement/load"
)

// driver models the placement driver for one term of the meta shard.
type driver struct {
	node, term uint64
	loads      *load.Tracker
	executor   *executor.Executor
	responses  []executor.Response
	next       time.Duration
}

func (c *Cluster) drive(second bool) {
	meta := c.groups[0]
	if meta.leader == 0 {
		c.driver = nil
		return
	}
	d := c.driver
	if d == nil || d.node != meta.leader || d.term != meta.term {
		d = &driver{node: meta.leader, term: meta.term, loads: load.NewTracker(c.now), executor: executor.New()}
		c.driver = d
	}
	var plan planner.Plan
	if second {
		c.report(d.loads)
		plan = c.cfg.Plan(d.executor.ClusterState(c.now, c.Map(), d.loads))
	}
	if !second && len(d.responses) == 0 && c.now < d.next {
		return
	}
	out := d.executor.Step(executor.Input{Now: c.now, Map: c.Map(), Loads: d.loads, Responses: d.responses, Plan: plan})
	d.responses, d.next = nil, out.Next
	for _, e := range out.Events {
		c.Events = append(c.Events, fmt.Sprintf("%v shard %d: %s", c.now, e.GetShard(), e.Text))
	}
	for _, e := range out.Effects {
		c.later(networkDelay, func() { c.execute(d, e) })
	}
}

// execute performs a map proposal or shard request for the executor and delivers the response, unless that is
// dropped. Requests to shards are applied even if the placement driver has since been deposed.
func (c *Cluster) execute(d *driver, e executor.Effect) {
	a := executor.Response{}
	switch {
	case e.Propose != nil:
		if c.driver != d {
			return // a deposed placement driver cannot propose
		}
		if err := c.Apply(e.Propose); err != nil {
			a.Err = err.Error()
			c.Result.Rejected = append(c.Result.Rejected, a.Err)
		} else if _, ok := e.Propose.(*placementv1.BeginMoveCommand); ok {
			c.Result.Moves++
		} else if _, ok := e.Propose.(*placementv1.BeginMigrationCommand); ok {
			c.Result.Migrations++
		}
	case e.SetMembers != nil:
		if !c.up(e.Node) {
			return
		}
		a = c.setMembers(e.Node, e.SetMembers)
	case e.DriveMigration != nil:
		if !c.up(e.Node) {
			return
		}
		a = c.driveMigration(e.Node, e.DriveMigration)
	case e.Transfer != nil:
		if !c.up(e.Node) {
			return
		}
		a.Err = c.transfer(e.Node, e.Transfer)
		if a.Err == "" {
			c.Result.Transfers++
		}
	}
	a.ID = e.ID
	if c.rand(100) >= c.cfg.ResponseLossPercent {
		c.later(networkDelay, func() { d.responses = append(d.responses, a) })
	}
}

// report delivers a load report from every node that is up and not muted.
func (c *Cluster) report(t *load.Tracker) {
	leads := make(map[uint64][]*nodev1.ShardLoadReport, len(c.nodes))
	for _, g := range c.groups {
		if g.leader == 0 {
			continue
		}
		r := &nodev1.ShardLoadReport{Shard: g.id, Term: g.term}
		g.fillReport(r, c.now)
		listed := placement.ShardByID(c.Map(), g.id).Replicas
		r.ConfChangePending = g.changing || len(g.members) != len(listed)
		for _, m := range g.members {
			if m.voter && (!c.up(m.node) || m.caughtUpAt > c.now) && !g.hideIneligible {
				r.IneligibleNodes = append(r.IneligibleNodes, m.node)
			}
			r.ConfChangePending = r.ConfChangePending || !m.voter
		}
		leads[g.leader] = append(leads[g.leader], r)
	}
	for _, n := range c.Map().Nodes {
		if m := c.nodes[n.Id]; m.up && !m.mute {
			t.Add(c.now, &nodev1.LoadResponse{
				Node: n.Id, Process: m.process, ClockUs: uint64((c.now - m.since).Microseconds()),
				MapGeneration: c.Map().Generation,
				LedShards:     leads[n.Id],
				CpuUs:         uint64(m.cpu.Microseconds()), Cores: 1,
				WorkerBusyUs: []uint64{uint64(m.workerBusy.Microseconds())},
			})
		}
	}
}
