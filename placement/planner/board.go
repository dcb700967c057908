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

// board is the picture laid out for planning: everything by index, with what is in
// flight, and what was planned so far, counted as done.
type board struct {
	Picture
	settings placement.Balance
	plan     Plan

	nodes  []node
	at     map[uint64]int // index of a node by id
	shards []shard
	zones  []zone
	// spreads by region; that of the meta shard under "".
	spreads map[string]placement.Spread
	// begun counts the operators in progress that were not called off, migrations the
	// cluster's own migrations.
	begun, migrations int
}

// scores are work per node on the time scales of load.
type scores struct{ fast, slow, long float64 }

func (s scores) plus(o scores) scores {
	return scores{s.fast + o.fast, s.slow + o.slow, s.long + o.long}
}

func (s scores) minus(o scores) scores {
	return scores{s.fast - o.fast, s.slow - o.slow, s.long - o.long}
}

func (s scores) times(x float64) scores { return scores{s.fast * x, s.slow * x, s.long * x} }

func (s scores) atMost(o scores) scores {
	return scores{min(s.fast, o.fast), min(s.slow, o.slow), min(s.long, o.long)}
}

func (s scores) atLeast(x float64) scores {
	return scores{max(s.fast, x), max(s.slow, x), max(s.long, x)}
}

// most is the larger one: what rises shows on the fast scale first.
func (s scores) most() float64 { return max(s.fast, s.slow) }

type node struct {
	*placementv1.Node
	silent time.Duration
	// ready nodes may get replicas and leaderships, and steady ones, which have been
	// there for a while, take part in balancing.
	ready, steady bool
	// overloaded nodes recently rejected requests for a capacity limit.
	overloaded bool
	zone       int
	// incoming replicas; hosted and led shards by index, as the map and the reports
	// have them.
	incoming    int
	hosted, led []int
	// stored and leading are the work of replicas and of leaderships.
	stored, leading scores
}

type zone struct {
	region, name string
	// nodes by index, the one with the least stored work first.
	nodes []int
}

type shard struct {
	*placementv1.Shard
	load load.Shard
	// leader is the index of the node that leads, or -1.
	leader int
	// work is what leading it takes, size what a replica of it counts: the same, but
	// no more than twice the average, because followers do little of a hot
	// shard's work, and carrying others away from it would be many moves for little.
	work, size scores
	// busy: an operator or a transfer is in progress, or was planned. handed: a migration,
	// or an assignment.
	busy, handed bool
}

// even: an operator that was called off halfway left one replica too many, or too
// few. One for one is no legal change then.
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

// layOut counts shards at their nodes.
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
			s.work = scores{} // it is kept for names to come, and does not matter to who leads it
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

// index finds a shard of the map.
func (b *board) index(id uint32) int {
	i, _ := slices.BinarySearchFunc(b.Map.Shards, id, func(s *placementv1.Shard, id uint32) int { return cmp.Compare(s.Id, id) })
	return i
}

func (b *board) sortZone(z int) {
	slices.SortFunc(b.zones[z].nodes, func(i, j int) int {
		return cmp.Or(cmp.Compare(b.nodes[i].stored.slow, b.nodes[j].stored.slow), cmp.Compare(i, j))
	})
}

func (b *board) note(format string, args ...any) {
	b.plan.Notes = append(b.plan.Notes, fmt.Sprintf(format, args...))
}

// strangers names the nodes that a new driver still has to hear from.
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

func (b *board) spreadOf(s *shard) placement.Spread {
	key := s.Region
	if s.Id == 0 {
		key = ""
	}
	spread, ok := b.spreads[key]
	if !ok {
		spread = placement.SpreadOf(b.Map, s.Region, s.Id == 0)
		b.spreads[key] = spread
	}
	return spread
}

// members are the nodes that have a replica of the shard, less those that leave.
func (b *board) members(s *shard, leave ...uint64) []*placementv1.Node {
	members := make([]*placementv1.Node, 0, 8)
	for _, r := range s.Replicas {
		if !slices.Contains(leave, r.Id) {
			members = append(members, b.nodes[b.at[r.Node]].Node)
		}
	}
	return members
}

// target finds the node that should get a replica of the shard beside members: in
// the zone that leaves the fewest replicas out of place, and no more than
// worst, the one that stores the least, and no more than most, and for which
// suits holds. -1 if there is none.
func (b *board) target(s *shard, members []*placementv1.Node, worst int, most float64, suits func(*node) bool) int {
	spread, best, least := b.spreadOf(s), -1, worst+1
	for z := range b.zones {
		zone := &b.zones[z]
		if s.Id != 0 && zone.region != s.Region {
			continue
		}
		excess := spread.Excess(append(members, b.nodes[zone.nodes[0]].Node))
		if excess > least || excess > worst {
			continue
		}
		for _, i := range zone.nodes {
			n := &b.nodes[i]
			if n.stored.slow > most {
				break
			}
			if !n.ready || n.incoming >= b.settings.IncomingPerNode || slices.Contains(members, n.Node) || b.avoids(s.Id, n.Id) ||
				slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id }) || (suits != nil && !suits(n)) {
				continue
			}
			if excess < least || n.stored.slow < b.nodes[best].stored.slow {
				best, least = i, excess
			}
			break
		}
	}
	return best
}

func (b *board) avoids(shard uint32, node uint64) bool {
	at, ok := b.Failed[Target{shard, node}]
	return ok && b.Now-at < Avoid
}

// rests says whether the shard was balanced lately, by one of the two memories of
// that, or takes part in a migration.
func (b *board) rests(s *shard, balanced map[uint32]time.Duration) bool {
	at, ok := balanced[s.Id]
	return s.handed || (ok && b.Now-at < Rest)
}

// move plans an operator and counts it as done. join are indexes of nodes.
func (b *board) move(s *shard, leave []uint64, join []int, why Why) {
	m := Move{BeginMove: placement.BeginMove{Shard: s.Id, Leave: leave, Reason: why.short()}, Why: why}
	for _, id := range leave {
		n := &b.nodes[b.at[placement.ReplicaByID(s.Shard, id).GetNode()]]
		n.stored = n.stored.minus(s.size)
		b.sortZone(n.zone)
	}
	for _, i := range join {
		n := &b.nodes[i]
		m.Join = append(m.Join, n.Id)
		n.stored = n.stored.plus(s.size)
		n.incoming++
		b.sortZone(n.zone)
	}
	s.busy = true
	b.begun++
	b.plan.Moves = append(b.plan.Moves, m)
}

// room says whether another operator may begin. What merely evens out may take
// half of the places only, so that what is urgent never waits for it.
func (b *board) room(urgent bool) bool {
	if urgent {
		return b.begun < b.settings.OperatorsInAll
	}
	return b.begun < max(1, b.settings.OperatorsInAll/2)
}
