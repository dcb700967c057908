package planner

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// overtaken cancels what the cluster itself began and would not begin any more,
// because the node that was to get a replica will not stay or is gone, or because the
// shard has no leader that could go on with it. What people
// asked for is theirs to cancel; the executor gives it up if it gets nowhere.
func (b *board) overtaken() {
	for _, o := range b.Map.Operators {
		if o.Actor != "" || o.CancelReason != "" {
			continue
		}
		if alone := b.Now - max(b.Loads.Shard(o.Shard).Heard, b.Loads.Since()); alone >= 6*load.Absence {
			b.plan.Cancels = append(b.plan.Cancels, placement.CancelOperator{Operator: o.Id, Reason: "no leader was heard for " + words(alone)})
			continue
		}
		s := placement.ShardByID(b.Map, o.Shard)
		for _, id := range o.NewReplicas {
			n := &b.nodes[b.at[placement.ReplicaByID(s, id).GetNode()]]
			reason := ""
			switch {
			case !placement.Active(n.Node):
				reason = fmt.Sprintf("%s is about to leave", n.Name)
			case n.silent >= 6*load.Absence:
				reason = fmt.Sprintf("%s has not been heard for %s", n.Name, words(n.silent))
			default:
				continue
			}
			b.plan.Cancels = append(b.plan.Cancels, placement.CancelOperator{Operator: o.Id, Reason: reason})
			break
		}
	}
}

// gone says whether a node has been dead for so long that its replicas are to be
// replaced.
func (b *board) gone(n *node) bool {
	after := b.settings.ReplaceAfter
	if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
		after *= AwayFactor
	}
	return n.silent >= after
}

// repair replaces the replicas of dead nodes. Silence towards the driver is not
// enough: the shard's leader has to miss the replica, too.
func (b *board) repair() {
	b.replace("repair", func(n *node) bool { return b.gone(n) }, func(s *shard, n *node) bool { return !s.load.Fit(n.Id) },
		func(n *node) string { return fmt.Sprintf("%s has been dead for %s", n.Name, words(n.silent)) })
}

// leave empties nodes that are being decommissioned.
func (b *board) leave() {
	b.replace("leave", func(n *node) bool { return n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING }, nil,
		func(n *node) string { return n.Name + " is being decommissioned" })
}

// replace moves replicas off the nodes that from picks, shards with the fewest fit
// replicas first.
func (b *board) replace(rule string, from func(*node) bool, only func(*shard, *node) bool, reason func(*node) string) {
	type wish struct {
		shard, fit int
		replica    uint64
		node       *node
	}
	var wishes []wish
	for i := range b.nodes {
		n := &b.nodes[i]
		if !from(n) {
			continue
		}
		for _, j := range n.hosted {
			s := &b.shards[j]
			if s.busy || s.leader < 0 || (only != nil && !only(s, n)) {
				continue
			}
			for _, r := range s.Replicas {
				if r.Node == n.Id {
					wishes = append(wishes, wish{j, len(s.Replicas) - len(s.load.Unfit), r.Id, n})
				}
			}
		}
	}
	slices.SortStableFunc(wishes, func(a, b wish) int {
		return cmp.Or(cmp.Compare(a.fit, b.fit), cmp.Compare(a.shard, b.shard))
	})
	stuck := make(map[*node]int)
	for _, w := range wishes {
		s := &b.shards[w.shard]
		if !b.room(true) {
			return
		}
		if want := b.spreadOf(s).Replicas; s.busy || (want != 0 && want < len(s.Replicas)) {
			continue // the shard is to have fewer replicas: resize takes this one
		}
		if s.even() {
			b.move(s, []uint64{w.replica}, nil, Why{Rule: rule, Reason: reason(w.node)})
			continue
		}
		spread := b.spreadOf(s)
		to := b.target(s, b.members(s, w.replica), spread.Excess(b.members(s)), math.MaxFloat64, nil)
		if to < 0 {
			stuck[w.node]++
			continue
		}
		b.move(s, []uint64{w.replica}, []int{to}, Why{Rule: rule, Reason: reason(w.node)})
	}
	for i := range b.nodes {
		if n := &b.nodes[i]; stuck[n] > 0 {
			b.note("%s: %s, and %d of its replicas have nowhere to go now: no other node that is ready is in a zone where they may be", rule, reason(n), stuck[n])
		}
	}
}

// found gives shards that are to get names their replicas, on behalf of whoever
// asked for the migration: a pause of the cluster does not hold up what people want.
func (b *board) found() {
	for _, h := range b.Map.Migrations {
		s := &b.shards[b.index(h.ToShard)]
		if h.CancelReason != "" || s.busy || s.leader < 0 || (h.Actor == "" && (b.settings.PausedBy != "" || !b.room(true))) {
			continue
		}
		has, wants := placement.DestinationVoters(b.Map, h)
		if has >= wants {
			continue
		}
		if !b.grow(s, wants, Why{"found", fmt.Sprintf("names of shard %d are to go there", h.FromShard), "they are as safe there as they were", nil}) {
			b.note("found: shard %d needs %d replicas before it gets names, and there is no good place for more than %d now", s.Id, wants, has)
			continue
		}
		b.plan.Moves[len(b.plan.Moves)-1].By = h.Actor
	}
}

// resize brings shards to the number of replicas that the cluster allows.
func (b *board) resize() {
	for i := range b.shards {
		s := &b.shards[i]
		want := b.spreadOf(s).Replicas
		if want == 0 || want == len(s.Replicas) || s.busy || s.handed || s.leader < 0 {
			continue
		}
		if !b.room(false) {
			return
		}
		if want < len(s.Replicas) {
			b.shrink(s, want)
		} else if !b.grow(s, want, Why{"resize", fmt.Sprintf("the nodes allow %d replicas instead of %d", want, len(s.Replicas)), "more of them can be lost", nil}) && len(s.Replicas)%2 == 0 {
			// An operator that was called off halfway left an even number, which survives
			// less than one below it.
			b.shrink(s, len(s.Replicas)-1)
		}
	}
}

// grow says whether there are good places for more replicas, and lets them come.
func (b *board) grow(s *shard, want int, why Why) bool {
	join, ok := b.places(s, min(want, len(s.Replicas)+1+len(s.Replicas)%2))
	if ok {
		b.move(s, nil, join, why)
	}
	return ok
}

// places finds the nodes that should get replicas of the shard for it to have so many.
func (b *board) places(s *shard, want int) (join []int, ok bool) {
	members := b.members(s)
	for len(members) < want {
		// Where the last one leads is what counts, so each takes the best place.
		to := b.target(s, members, len(members)+1, math.MaxFloat64, nil)
		if to < 0 {
			return nil, false
		}
		join = append(join, to)
		members = append(members, b.nodes[to].Node)
	}
	return join, b.spreadOf(s).Excess(members) == 0
}

func (b *board) shrink(s *shard, want int) {
	members := b.members(s)
	var leave []uint64
	for len(leave) < min(2, len(s.Replicas)-want) {
		best, rank := uint64(0), [6]float64{}
		for _, r := range s.Replicas {
			if slices.Contains(leave, r.Id) {
				continue
			}
			i := b.at[r.Node]
			n := &b.nodes[i]
			// Who leaves first: the decommissioned, the dead, who is one too many in its
			// zone, who is not well, whose node has the most to do; the leader last.
			now := [...]float64{
				-truth(n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING), -truth(b.gone(n)),
				float64(b.spreadOf(s).Excess(b.members(s, append(leave, r.Id)...))), -truth(!s.load.Fit(n.Id)), truth(i == s.leader), -n.stored.slow,
			}
			if best == 0 || slices.Compare(now[:], rank[:]) < 0 {
				best, rank = r.Id, now
			}
		}
		leave = append(leave, best)
	}
	spread, after := b.spreadOf(s), b.members(s, leave...)
	if e := spread.Excess(after); e > 0 && e > spread.Excess(members) {
		return
	}
	for _, n := range after {
		if !s.load.Fit(n.Id) || b.nodes[b.at[n.Id]].silent >= load.Absence {
			return // not now: those that stay have to be well
		}
	}
	b.move(s, leave, nil, Why{"resize", fmt.Sprintf("the target is %d replicas, not %d", want, len(s.Replicas)), "", nil})
}

// spread moves replicas out of zones that hold more than can be lost.
func (b *board) spread() {
	for i := range b.shards {
		s := &b.shards[i]
		if s.busy || s.handed || s.leader < 0 || s.even() {
			continue
		}
		spread := b.spreadOf(s)
		excess := spread.Excess(b.members(s))
		if excess == 0 {
			continue
		}
		if !b.room(true) {
			return
		}
		for _, r := range s.Replicas {
			if to := b.target(s, b.members(s, r.Id), excess-1, math.MaxFloat64, nil); to >= 0 {
				b.move(s, []uint64{r.Id}, []int{to}, Why{"spread", "one zone holds more of its replicas than can be lost", "any zone can be lost", nil})
				break
			}
		}
	}
}

func truth(is bool) float64 {
	if is {
		return 1
	}
	return 0
}

// words writes a duration for people.
func words(d time.Duration) string {
	if d < time.Minute {
		return d.Round(time.Second).String()
	}
	return fmt.Sprintf("%dm", int(d.Minutes()))
}
