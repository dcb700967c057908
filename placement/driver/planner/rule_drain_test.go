package planner

import (
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// A transfer has failed because its target crashed. The drain must continue when that node is back (B5).
func TestDrainRetriesRestartedTarget(t *testing.T) {
	c := cluster{nodes: 3, shards: 1, unfit: map[uint64]bool{2: true}}
	c.lead = func(*placementv1.Shard) uint64 { return 1 }
	p := c.state(t, 10*time.Second,
		&placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DRAINING})
	p.LastFailed = map[Target]time.Duration{{0, 3}: time.Second, {1, 3}: time.Second}
	if got := Make(p).Transfers; len(got) != 0 {
		t.Errorf("before the restart: got %v", got)
	}
	p.Loads.Add(p.Now, &nodev1.LoadResponse{Node: 3, Process: 1})
	if got := Make(p).Transfers; len(got) != 2 {
		t.Errorf("after the restart: got %v, want two transfers", got)
	}
}
