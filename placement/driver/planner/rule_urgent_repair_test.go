package planner

import (
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// TestUrgentRepair silences node 1, in zone a, of a cluster with three shards. A node receives two replicas at a time.
func TestUrgentRepair(t *testing.T) {
	spare := func(region, zone string) placement.Command {
		return &placementv1.AddNodeCommand{Node: &placementv1.Node{
			JoinNonce: uint64(zone[0]), Name: zone, Address: zone + ":1", Region: region, Zone: zone,
		}}
	}
	near, far := spare("eu", "a"), spare("eu", "b")
	drain := &placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DRAINING}
	pause := balanceUpdate(&placementv1.Balance{PausedBy: "ann"})
	aged := &placementv1.ClearSurplusCommand{Region: "eu", Surplus: 1}
	const late = 21 * time.Second
	for _, tc := range []struct {
		name    string
		cluster cluster
		down    time.Duration
		before  []placement.Command
		want    string // the zones of the new replicas
	}{
		{"spare", cluster{nodes: 3}, late, []placement.Command{near}, "aa"},
		{"spare in another zone", cluster{nodes: 3}, late, []placement.Command{far}, "bb"},
		{"spares in both zones", cluster{nodes: 3}, late, []placement.Command{far, near}, "aa"},
		{"spare in another region", cluster{nodes: 3}, late, []placement.Command{spare("us", "a")}, ""},
		{"restart", cluster{nodes: 3}, 18 * time.Second, []placement.Command{near}, ""},
		{"announced restart", cluster{nodes: 3}, 30 * time.Minute, []placement.Command{near, drain}, ""},
		{"paused", cluster{nodes: 3}, late, []placement.Command{near, pause}, ""},
		{"leaders reach the node", cluster{nodes: 3, silentReplicate: true}, late, []placement.Command{near}, ""},
		{"four of five", cluster{nodes: 5}, late, []placement.Command{near, aged}, ""},
		{"four of five, and a successor", cluster{nodes: 5}, late, []placement.Command{near}, "aa"},
		{"four of five, and a new node in another zone", cluster{nodes: 5}, late, []placement.Command{far}, ""},
		{"three of five", cluster{nodes: 5, unfit: map[uint64]bool{2: true}}, late, []placement.Command{near}, "aa"},
	} {
		c := tc.cluster
		c.shards, c.silent = 2, map[uint64]time.Duration{1: 0}
		c.lead = func(*placementv1.Shard) uint64 { return 3 }
		p, got := c.state(t, tc.down, tc.before...), ""
		for _, m := range Make(p).Moves {
			_, err := placement.Preview(p.Map, m.BeginMoveCommand)
			if err != nil || !slices.Equal(placement.NodesOf(p.Map.Shards[m.Shard], m.Leave), []uint64{1}) {
				t.Fatalf("%s: got %v: %v", tc.name, m.BeginMoveCommand, err)
			}
			got += placement.NodeByID(p.Map, m.Join[0]).Zone
		}
		if got != tc.want {
			t.Errorf("%s: replicas move to the zones %q, want %q", tc.name, got, tc.want)
		}
	}
}
