package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// planState is the working state of one planning pass. It counts changes that are in flight or already planned as
// completed.
type planState struct {
	ClusterState
	settings *placementv1.Balance
	plan     Plan
	// rule is the name of the rule being run. It labels the changes and notes that the rule adds.
	rule string

	nodes     []node
	nodeIndex map[uint64]int // index of a node by id
	shards    []shard
	zones     []zone
	// spreads caches the spread constraints of the shards that are confined to a region, by region.
	spreads map[string]placement.Spread
	// regionsUp counts the regions that have a node that is up.
	regionsUp int
	// operators counts uncanceled operators, and migrations counts uncanceled automatic migrations.
	operators, migrations int
}

type node struct {
	*placementv1.Node
	// downtime exceeds reportAge during a crash loop.
	reportAge, downtime time.Duration
	// A ready node may receive replicas and leaders. A steady node is also unimpaired and has passed its
	// probation, and takes part in balancing.
	ready, steady bool
	impairment    load.Impairment
	// A node that is low on memory receives no replicas.
	lowOnMemory bool
	// overloaded is true if the node recently rejected requests because of a capacity limit.
	overloaded bool
	zone       int
	// incoming counts the replicas being added to the node.
	incoming int
	// hosted and led hold the indexes of the shards that the node hosts and leads at the start of the pass.
	hosted, led []int
	// replicaLoad sums the load of the shards that the node hosts.
	replicaLoad scores
	// lockLeaders counts the lock shards that the node leads. leaderCost sums their cost, and leaderLoad their
	// utilization.
	lockLeaders            int
	leaderCost, leaderLoad scores
	// measured is the node's own utilization, and cpu the fraction of its cores that it uses. Unlike leaderLoad, they
	// follow a transfer with a delay.
	measured, cpu scores
	// peakUtilization is as in load.Node.
	peakUtilization float64
}

type zone struct {
	region, name string
	// nodes holds node indexes in ascending order of replica load.
	nodes []int
}

type shard struct {
	*placementv1.Shard
	load load.Shard
	// leader is the index of the leader's node, or -1.
	leader int
	// leaderCost is the shard's cost at its leader, in commands/s, and leaderLoad its part of that node's utilization.
	leaderCost, leaderLoad scores
	// replicaLoad is the shard's cost in commands/s, capped at twice the average of all shards: followers do little of
	// a hot shard's work, so moving other replicas off their nodes would gain little.
	replicaLoad scores
	// busy is true if an operator or leadership transfer is in flight or planned. migrating is true if the
	// shard is part of a running or planned migration, or has a pending assignment.
	busy, migrating bool
}

// evenReplicas reports whether a canceled operator left an even number of replicas. The map rejects a one-for-one
// swap in that state.
func (s *shard) evenReplicas() bool { return len(s.Replicas)%2 == 0 }

func newPlanState(p ClusterState) *planState {
	ps := &planState{
		ClusterState: p, settings: placement.BalanceOf(p.Map),
		nodes: make([]node, len(p.Map.Nodes)), nodeIndex: make(map[uint64]int, len(p.Map.Nodes)),
		shards:  make([]shard, len(p.Map.Shards)),
		spreads: make(map[string]placement.Spread), operators: placement.RunningOperators(p.Map),
		migrations: placement.AutoMigrations(p.Map),
	}
	zones := make(map[[2]string]int)
	var up []*placementv1.Node
	for i, n := range p.Map.Nodes {
		key := [2]string{n.Region, n.Zone}
		z, ok := zones[key]
		if !ok {
			z = len(ps.zones)
			zones[key] = z
			ps.zones = append(ps.zones, zone{region: n.Region, name: n.Zone})
		}
		l := p.Loads.Node(n.Id)
		age := p.Loads.ReportAge(n.Id, p.Now)
		ready := placement.Active(n) && p.Loads.Up(n.Id, p.Now) && l.Report.NotReady == ""
		impairment := load.Impairment(l.Report.GetImpairment())
		if l.Report.GetLowOnMemory() { // the node keeps its leaders, but should receive no more
			impairment = max(impairment, load.Slowed)
		}
		ps.nodes[i] = node{
			Node: n, reportAge: age, downtime: p.Loads.Downtime(n.Id, p.Now),
			ready: ready, impairment: impairment, zone: z,
			steady:   ready && impairment == load.Unimpaired && p.Now-l.Since >= l.Probation,
			measured: scores{l.Fast.Utilization, l.Slow.Utilization, l.Long.Utilization},
			cpu:      scores{l.Fast.CPU, l.Slow.CPU, l.Long.CPU}, peakUtilization: l.PeakUtilization,
		}
		ps.nodes[i].overloaded, ps.nodes[i].lowOnMemory = p.Now < l.OverloadedUntil, l.Report.GetLowOnMemory()
		ps.zones[z].nodes = append(ps.zones[z].nodes, i)
		ps.nodeIndex[n.Id] = i
		if p.Loads.Up(n.Id, p.Now) {
			up = append(up, n)
		}
	}
	ps.regionsUp = placement.CountRegions(up)
	ps.computeLoads()
	for i := range ps.zones {
		ps.sortZone(i)
	}
	return ps
}

// computeLoads computes each shard's load and adds it to the nodes that host and lead the shard.
func (ps *planState) computeLoads() {
	operators := make(map[uint32]*placementv1.Operator, len(ps.Map.Operators))
	for _, o := range ps.Map.Operators {
		operators[o.Shard] = o
	}
	transfers := make(map[uint32]uint64, len(ps.Transfers))
	for _, t := range ps.Transfers {
		transfers[t.Shard] = t.To
	}
	var most scores
	for i, ms := range ps.Map.Shards {
		s := &ps.shards[i]
		*s = shard{Shard: ms, load: ps.Loads.Shard(ms.Id), leader: -1}
		l := &s.load
		s.leaderLoad = scores{l.Fast.Utilization, l.Slow.Utilization, l.Long.Utilization}
		s.leaderCost = scores{l.Fast.LeaderCost(), l.Slow.LeaderCost(), l.Long.LeaderCost()}
		s.replicaLoad = scores{
			load.IdleCost + l.Fast.Cost(), load.IdleCost + l.Slow.Cost(), load.IdleCost + l.Long.Cost(),
		}
		most = most.plus(s.replicaLoad)
	}
	most = most.times(2 / float64(len(ps.shards)))
	for _, mig := range ps.Map.Migrations {
		ps.shards[ps.index(mig.FromShard)].migrating, ps.shards[ps.index(mig.ToShard)].migrating = true, true
	}
	for i, ms := range ps.Map.Shards {
		s := &ps.shards[i]
		s.migrating = s.migrating || ms.Assignment != nil
		s.replicaLoad = s.replicaLoad.atMost(most)
		leader := s.load.Leader
		if to, ok := transfers[ms.Id]; ok {
			leader, s.busy = to, true
		}
		o := operators[ms.Id]
		for _, r := range ms.Replicas {
			n := &ps.nodes[ps.nodeIndex[r.Node]]
			if o != nil {
				s.busy = true
				if o.CancelReason == "" && slices.Contains(o.NewReplicas, r.Id) {
					n.incoming++
				}
				if slices.Contains(o.OldReplicas, r.Id) {
					continue
				}
			}
			n.replicaLoad = n.replicaLoad.plus(s.replicaLoad)
			n.hosted = append(n.hosted, i)
			if r.Node == leader && n.reportAge < load.ReportTimeout {
				s.leader = ps.nodeIndex[r.Node]
				n.countLeader(s, 1)
				n.led = append(n.led, i)
			}
		}
	}
}

// index returns the index of a shard, which must be in the map.
func (ps *planState) index(id uint32) int {
	i, _ := slices.BinarySearchFunc(ps.Map.Shards, id, func(s *placementv1.Shard, id uint32) int {
		return cmp.Compare(s.Id, id)
	})
	return i
}

func (ps *planState) sortZone(z int) {
	slices.SortFunc(ps.zones[z].nodes, func(i, j int) int {
		return cmp.Or(cmp.Compare(ps.nodes[i].replicaLoad.slow, ps.nodes[j].replicaLoad.slow), cmp.Compare(i, j))
	})
}

// cancel plans the cancellation of an operator or migration.
func (ps *planState) cancel(id uint64, reason string) {
	ps.plan.Cancels = append(ps.plan.Cancels, &placementv1.CancelOperatorRequest{Operator: id, Reason: reason})
}

// note records why the current rule cannot make a change.
func (ps *planState) note(format string, args ...any) {
	if text := ps.rule + ": " + fmt.Sprintf(format, args...); !slices.Contains(ps.plan.Notes, text) {
		ps.plan.Notes = append(ps.plan.Notes, text)
	}
}

// unreportedNodes lists the names of the nodes that have not reported to a new placement driver, except those
// that are dead or have been replaced. It returns "" after FirstReportTimeout.
func (ps *planState) unreportedNodes() string {
	if ps.Now-ps.Loads.Since() >= FirstReportTimeout {
		return ""
	}
	var names []string
	for _, n := range ps.nodes {
		if ps.Loads.Node(n.Id).Report == nil && n.ReplacedBy == 0 && !ps.dead(&n) {
			names = append(names, n.Name)
		}
	}
	if len(names) > 5 {
		names = append(names[:5], fmt.Sprintf("%d more", len(names)-5))
	}
	return strings.Join(names, ", ")
}

func (ps *planState) recentlyFailed(shard uint32, node uint64) bool {
	at, ok := ps.LastFailed[Target{shard, node}]
	return ok && ps.Now-at < FailureBackoff
}

// inBalanceCooldown reports whether the shard is migrating, or has had a balancing move within BalanceCooldown.
func (ps *planState) inBalanceCooldown(s *shard) bool {
	at, ok := ps.LastBalanced[s.Id]
	return s.migrating || (ok && ps.Now-at < BalanceCooldown)
}
