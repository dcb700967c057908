package planner

import (
	"fmt"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

func TestCheckRejoin(t *testing.T) {
	const same, other = "n2:1", "elsewhere:1"
	drain := &placementv1.SetNodeStateRequest{Node: 2, State: placementv1.NodeState_NODE_STATE_DRAINING}
	reclaim := &placementv1.UpdateNodeCommand{Node: 2, Address: new(placement.PlaceholderAddress(2))}
	for _, c := range []struct {
		name, address string
		down          time.Duration
		leaderless    bool
		before        []placement.Command
		want          string // part of the error, or "" if node 2 is replaced
	}{
		{"alive", same, 0, false, nil, "down for 10s"},
		{"same address", same, 11 * time.Second, false, nil, ""},
		{"drained, same address", same, 11 * time.Second, false, []placement.Command{drain}, ""},
		{"retry after the address was reclaimed", same, 11 * time.Second, false, []placement.Command{reclaim}, ""},
		{"other address", other, 15 * time.Second, false, nil, "down for 10m"},
		{"other address, no tolerance left", other, 21 * time.Second, false, nil, ""},
		{"other address, dead", other, 11 * time.Minute, false, nil, ""},
		{"drained, other address", other, 11 * time.Minute, false, []placement.Command{drain}, "down for"},
		{"needed for a quorum", same, time.Minute, true, nil, "shard 1 has no quorum"},
	} {
		const start = 20 * time.Second
		p := cluster{
			nodes: 3, shards: 2, silent: map[uint64]time.Duration{2: start},
			lead: func(s *placementv1.Shard) uint64 {
				if c.leaderless && s.Id == 1 {
					return 2
				}
				return 1
			},
		}.state(t, start+c.down, c.before...)
		id, err := CheckRejoin(p, &placementv1.Node{JoinNonce: 1, Name: "n02", Address: c.address})
		if c.want == "" && (id != 2 || err != nil) || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %d, %v; want %q", c.name, id, err, c.want)
		}
	}
}

// A promotion leaves the shards of a lost region without names. Its nodes must not rejoin until the region is removed.
func TestRejoinWaitsForShardWithoutNames(t *testing.T) {
	var nodes []*placementv1.Node
	for i, region := range []string{"ap", "eu", "us"} {
		for j := range 3 {
			name := fmt.Sprint("n", 3*i+j+1)
			nodes = append(nodes, &placementv1.Node{Name: name, Address: name + ":1", Region: region})
		}
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", nodes, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	c := cluster{
		silent: map[uint64]time.Duration{1: 0, 2: 0, 3: 0},
		lead:   func(s *placementv1.Shard) uint64 { return []uint64{4, 1, 4, 7}[s.Id] },
	}
	rejoinAfter := func(cmd placement.Command) (uint64, error) {
		if m, err = placement.Preview(m, cmd); err != nil {
			t.Fatal(err)
		}
		return CheckRejoin(c.watch(t, m, time.Minute), &placementv1.Node{JoinNonce: 1, Name: "n1", Address: "n1:1"})
	}
	promote := &placementv1.PromotePinCommand{
		Request: &placementv1.PromotePinRequest{Region: "eu", Actor: "ann"}, FromShards: []uint32{1},
	}
	if id, err := rejoinAfter(promote); !strings.Contains(fmt.Sprint(err), "shard 1 has no quorum") {
		t.Errorf("after the promotion: got %d, %v; want a rejection", id, err)
	}
	if id, err := rejoinAfter(&placementv1.RemoveRegionRequest{Region: "ap"}); id != 1 || err != nil {
		t.Errorf("after the removal: got %d, %v; want node 1", id, err)
	}
}

// A new placement driver must not wait for the first report of a replaced node before it moves that node's replicas.
func TestReplacedNodeIsRebuiltAtOnce(t *testing.T) {
	rejoin := &placementv1.AddNodeCommand{
		Node: &placementv1.Node{JoinNonce: 1, Name: "n02", Address: "new:1", Region: "eu", Zone: "b"}, Replaces: 2,
	}
	p := cluster{
		nodes: 3, shards: 1, silent: map[uint64]time.Duration{2: 0},
		lead: func(*placementv1.Shard) uint64 { return 1 },
	}.state(t, 2*time.Second, rejoin)
	if id, err := CheckRejoin(p, rejoin.Node); id != 0 || err != nil {
		t.Errorf("retried join: got %d, %v", id, err)
	}
	if plan := Make(p); len(plan.Moves) == 0 || plan.Moves[0].Join[0] != 4 {
		t.Errorf("got %+v, want a move to node 4", plan)
	}
}
