package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/rpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestAdminRequests repeats changes at every gateway, as a client does whose responses are lost, and makes one from an
// outdated map.
func TestAdminRequests(t *testing.T) {
	c := startStorageCluster(t)
	var gateways []placementv1.PlacementServiceClient
	for _, address := range c.Endpoints() {
		cc := must(rpc.DialGateway(address, nil))(t)
		defer cc.Close()
		gateways = append(gateways, placementv1.NewPlacementServiceClient(cc))
	}
	m := c.Status().Map
	c.await("pin set pay/ "+m.Pins[0].Region+" --yes", "pay/")
	remove := rpc.NewRequest(t.Context(), 0)
	for _, g := range gateways {
		must(g.RemovePin(remove, &placementv1.RemovePinRequest{Prefix: "pay/", Actor: "ann"}))(t)
	}

	// Each of these would violate its own precondition if it ran again.
	rename, split := rpc.NewRequest(t.Context(), 0), rpc.NewRequest(t.Context(), 0)
	m = c.Status().Map
	for _, g := range gateways {
		r := must(g.UpdateSettings(rename, &placementv1.UpdateSettingsRequest{
			Settings: &placementv1.Settings{Display: &placementv1.Display{Name: "prod"}}, Actor: "ann",
			ExpectedVersion: new(m.Settings.GetVersion()),
		}))(t)
		if r.Settings.Version != m.Settings.GetVersion()+1 {
			t.Errorf("the settings went from version %d to %d", m.Settings.GetVersion(), r.Settings.Version)
		}
	}
	for range 2 { // during the migration, and after it
		for _, g := range gateways {
			_, err := g.StartMigration(split, &placementv1.StartMigrationRequest{Actor: "ann",
				Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: 1}}})
			if err != nil && !strings.Contains(err.Error(), "started and has already ended") {
				t.Errorf("repeating a split: %v", err)
			}
		}
		cluster.Eventually(t, time.Minute, "the end of the split", func() error {
			if m = c.Status().Map; len(m.Migrations) > 0 || len(m.Shards) != 3 {
				return fmt.Errorf("%d migrations, %d shards", len(m.Migrations), len(m.Shards))
			}
			return nil
		})
	}

	c.await("node drain n2 --yes", "n2")
	for _, g := range gateways {
		_, err := g.SetNodeState(rpc.NewRequest(t.Context(), m.Generation),
			&placementv1.SetNodeStateRequest{Node: 2, State: placementv1.NodeState_NODE_STATE_ACTIVE})
		if status.Code(err) != codes.Aborted {
			t.Errorf("undraining a node that another admin has just drained: got %v, want ABORTED", err)
		}
	}
}
