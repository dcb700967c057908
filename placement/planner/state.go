package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// board is the working state of one planning pass. It counts changes that are in flight or already planned as
// completed.
type board struct {
	Picture
	settings placement.Balance
	plan     Plan
	// rule is the name of the rule being run. It labels the changes and notes that the rule adds.
	rule string

	nodes  []node
	at     map[uint64]int // index of a node by id
	shards []shard
	zones  []zone
	// spreads caches the spread constraints by region, and the meta shard's under "".
	spreads map[string]placement.Spread
	// begun counts uncanceled operators, and migrations counts uncanceled automatic migrations.
	begun, migrations int
}

type node struct {
	*placementv1.Node
	silent time.Duration
	// A ready node may receive replicas and leaders. A steady node has also passed its probation and takes
	// part in balancing.
	ready, steady bool
	// overloaded nodes recently rejected requests for a capacity limit.
	overloaded bool
	zone       int
	// incoming counts replicas being added. hosted and led are shard indexes as of the start of the pass.
	incoming    int
	hosted, led []int
	// stored and leaderLoad sum the load of the shards that the node hosts and leads.
	stored, leading scores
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
	// work is the shard's load. replicaLoad is the same capped at twice the average: followers do little of a
	// hot shard's work, so moving other replicas away from them would gain little.
	work, size scores
	// busy is set if an operator or leadership transfer is in flight or planned, and migrating if a migration
	// or assignment is.
	busy, handed bool
}

// even reports whether a canceled operator left an even number of replicas. The map rejects a one-for-one
// swap in that state.
func (s *shard) even() bool { return len(s.Replicas)%2 == 0 }

func newBoard(p Picture) *board {
	b := &board{
		Picture: p, settings: placement.BalanceOf(p.Map),
		nodes: make([]node, len(p.Map.Nodes)), at: make(map[uint64]int, len(p.Map.Nodes)), shards: make([]shard, len(p.Map.Shards)),
		spreads: make(map[string]placement.Spread), begun: placement.Running(p.Map), migrations: placement.OwnMigrations(p.Map),
	}
	zones := make(map[[2]string]int)
	for i, n := range p.Map.Nodes {
		key := [2]string{n.Region, n.Zone}
		z, ok := zones[key]
		if !ok {
			z = len(b.zones)
			zones[key] = z
			b.zones = append(b.zones, zone{region: n.Region, name: n.Zone})
		}
		l := p.Loads.Node(n.Id)
		silent := p.Loads.Silent(n.Id, p.Now)
		ready := placement.Active(n) && l.Ever && silent < load.Absence && l.NotReady == ""
		b.nodes[i] = node{Node: n, silent: silent, ready: ready, steady: ready && p.Now-l.Since >= l.Trust, zone: z}
		b.nodes[i].overloaded = p.Now < l.OverloadedUntil
		b.zones[z].nodes = append(b.zones[z].nodes, i)
		b.at[n.Id] = i
	}
	b.layOut()
	for i := range b.zones {
		b.sortZone(i)
	}
	return b
}

// layOut computes each shard's load and adds it to the nodes that host and lead the shard.
func (b *board) layOut() {
	operators := make(map[uint32]*placementv1.Operator, len(b.Map.Operators))
	for _, o := range b.Map.Operators {
		operators[o.Shard] = o
	}
	transfers := make(map[uint32]uint64, len(b.Transfers))
	for _, t := range b.Transfers {
		transfers[t.Shard] = t.To
	}
	var most scores
	for i, ms := range b.Map.Shards {
		s := &b.shards[i]
		*s = shard{Shard: ms, load: b.Loads.Shard(ms.Id), leader: -1}
		s.work = scores{idle + s.load.Fast.Cost(), idle + s.load.Slow.Cost(), idle + s.load.Long.Cost()}
		most = most.plus(s.work)
	}
	most = most.times(2 / float64(len(b.shards)))
	for _, h := range b.Map.Migrations {
		b.shards[b.index(h.FromShard)].handed, b.shards[b.index(h.ToShard)].handed = true, true
	}
	for i, ms := range b.Map.Shards {
		s := &b.shards[i]
		s.handed = s.handed || ms.Assignment != nil
		s.size = s.work.atMost(most)
		if ms.BootstrapReplica != 0 && len(ms.Owns) == 0 {
			s.work = scores{} // a spare shard puts no load on its leader
		}
		leader := s.load.Leader
		if to, ok := transfers[ms.Id]; ok {
			leader, s.busy = to, true
		}
		o := operators[ms.Id]
		for _, r := range ms.Replicas {
			n := &b.nodes[b.at[r.Node]]
			if o != nil {
				s.busy = true
				if o.CancelReason == "" && slices.Contains(o.NewReplicas, r.Id) {
					n.incoming++
				}
				if slices.Contains(o.OldReplicas, r.Id) {
					continue
				}
			}
			n.stored = n.stored.plus(s.size)
			n.hosted = append(n.hosted, i)
			if r.Node == leader && n.silent < load.Absence {
				s.leader = b.at[r.Node]
				n.leading = n.leading.plus(s.work)
				n.led = append(n.led, i)
			}
		}
	}
}

// index returns the index of a shard, which must be in the map.
func (b *board) index(id uint32) int {
	i, _ := slices.BinarySearchFunc(b.Map.Shards, id, func(s *placementv1.Shard, id uint32) int { return cmp.Compare(s.Id, id) })
	return i
}

func (b *board) sortZone(z int) {
	slices.SortFunc(b.zones[z].nodes, func(i, j int) int {
		return cmp.Or(cmp.Compare(b.nodes[i].stored.slow, b.nodes[j].stored.slow), cmp.Compare(i, j))
	})
}

// cancel plans the cancellation of an operator or migration.
func (b *board) cancel(id uint64, reason string) {
	b.plan.Cancels = append(b.plan.Cancels, placement.CancelOperator{Operator: id, Reason: reason})
}

// note records why the current rule cannot make a change.
func (b *board) note(format string, args ...any) {
	b.plan.Notes = append(b.plan.Notes, b.rule+": "+fmt.Sprintf(format, args...))
}

// strangers lists the names of the nodes that have not reported to a new driver. It returns "" after
// FirstReportTimeout.
func (b *board) strangers() string {
	if b.Now-b.Loads.Since() >= Introduction {
		return ""
	}
	var names []string
	for _, n := range b.nodes {
		if !b.Loads.Node(n.Id).Ever {
			names = append(names, n.Name)
		}
	}
	if len(names) > 5 {
		names = append(names[:5], fmt.Sprintf("%d more", len(names)-5))
	}
	return strings.Join(names, ", ")
}

func (b *board) avoids(shard uint32, node uint64) bool {
	at, ok := b.Failed[Target{shard, node}]
	return ok && b.Now-at < Avoid
}

// rests reports whether the shard is migrating or its time in balanced is within BalanceCooldown.
func (b *board) rests(s *shard, balanced map[uint32]time.Duration) bool {
	at, ok := balanced[s.Id]
	return s.handed || (ok && b.Now-at < Rest)
}
