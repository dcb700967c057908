package console

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

type shardsData struct {
	Problem *problem
	Filter  string
	ByLoad  bool
	Rows    []shardRow
	Pager   pager
}

type shardRow struct {
	Shard  *placementv1.Shard
	Health *placementv1.ShardHealth
	// Leader and Load are nil if they are unknown.
	Leader *placementv1.ReplicaStatus
	Load   *placementv1.Rates

	cluster   *placementv1.Map
	reachable map[uint64]bool // by node
}

func (v *visit) shards() {
	loads, status := v.fetchLoads(1), v.status()
	v.calls.Wait()
	d := shardsData{Problem: status.Problem, Filter: v.param("filter"), ByLoad: v.param("sort") == "load"}
	rows := slices.DeleteFunc(shardRows(status.Value, loads.Value), func(s shardRow) bool {
		return !s.matches(d.Filter)
	})
	if d.ByLoad {
		slices.SortStableFunc(rows, func(a, b shardRow) int {
			return cmp.Compare(b.Load.GetAcquires(), a.Load.GetAcquires())
		})
	}
	d.Rows, d.Pager = paginate(v, rows)
	v.render(page{Template: "shards", Section: "topology", Title: "Shards", Data: d})
}

// shardRows returns all shards, the least healthy first. Either argument may be nil.
func shardRows(st *placementv1.ClusterStatusResponse, loads *placementv1.LoadsResponse) (rows []shardRow) {
	type replicaKey struct {
		shard uint32
		node  uint64
	}
	replicas, rates := map[replicaKey]*placementv1.ReplicaStatus{}, map[uint32]*placementv1.Rates{}
	reachable := map[uint64]bool{}
	for _, n := range st.GetNodes() {
		reachable[n.Node] = n.Reachable
		for _, r := range n.Replicas {
			replicas[replicaKey{r.Shard, n.Node}] = r
		}
	}
	for _, l := range loads.GetShards() {
		rates[l.Shard] = l.Recent
	}
	for i, h := range st.GetShards() {
		row := shardRow{Shard: st.Map.Shards[i], Health: h, cluster: st.Map, reachable: reachable}
		if isAvailable(h) {
			row.Leader, row.Load = replicas[replicaKey{h.Shard, h.LeaderNode}], rates[h.Shard]
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(a, b shardRow) int { return cmp.Compare(b.Health.State, a.Health.State) })
	return rows
}

// matches reports whether the filter is empty, or is the shard's ID, its region, the name of one of its nodes or one
// of its prefixes.
func (s shardRow) matches(filter string) bool {
	return filter == "" || filter == fmt.Sprint(s.Shard.Id) || filter == s.Shard.Region ||
		slices.ContainsFunc(s.Replicas(), func(r replicaChip) bool { return r.Node == filter }) ||
		slices.ContainsFunc(s.Shard.Owns, func(o *placementv1.Selector) bool { return o.Prefix == filter })
}

// Level returns the severity of the shard's state, as in nodeCard.
func (s shardRow) Level() string {
	switch state := s.Health.State; {
	case !isAvailable(s.Health):
		return "critical"
	case state > placementv1.ShardState_SHARD_STATE_HEALTHY:
		return "warning"
	}
	return "ok"
}

// replicaChip is one replica. Role is "leader", "follower", "learner", "lagging" or "down".
type replicaChip struct{ Node, Role string }

// Replicas returns the shard's replicas, sorted by node name.
func (s shardRow) Replicas() (chips []replicaChip) {
	for _, r := range s.Shard.Replicas {
		role := "follower"
		switch {
		case r.Node == s.Health.LeaderNode:
			role = "leader"
		case !s.reachable[r.Node] || slices.Contains(s.Health.DownNodes, r.Node):
			role = "down"
		case slices.Contains(s.Health.LaggingNodes, r.Node):
			role = "lagging"
		case r.Learner:
			role = "learner"
		}
		chips = append(chips, replicaChip{placement.NodeName(s.cluster, r.Node), role})
	}
	slices.SortFunc(chips, func(a, b replicaChip) int { return cmp.Compare(a.Node, b.Node) })
	return chips
}

// Names summarizes the lock names that the shard owns, as its share of each prefix's hash range. It always
// includes the given prefix if the shard has it.
func (s shardRow) Names(wanted string) string {
	const maxPrefixes = 3
	switch owns := s.Shard.Owns; {
	case s.Shard.Id == 0:
		return "placement map"
	case len(owns) == 0:
		return "none"
	case len(owns) == 1 && owns[0].HashFirst == owns[0].HashLast:
		return "one isolated name"
	}
	shares, rest := map[string]float64{}, "all names"
	for _, o := range s.Shard.Owns {
		shares[o.Prefix] += float64(o.HashLast-o.HashFirst) / math.MaxUint64
		if o.Prefix == "" && len(o.Excluded) > 0 {
			rest = "all other names"
		}
	}
	var parts []string
	for i, prefix := range slices.Sorted(maps.Keys(shares)) {
		if i < maxPrefixes || prefix == wanted {
			parts = append(parts, formatNumber(100*shares[prefix])+"% of "+cmp.Or(prefix, rest))
		}
	}
	if more := len(shares) - len(parts); more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(parts, ", "), more)
	}
	return strings.Join(parts, ", ")
}
