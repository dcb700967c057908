package driver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// If the destination's region is lost during a migration, the source keeps its span frozen. A promotion ends
// the migration.
func TestDestinationRegionLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 2)
		ctx, cancel := context.WithCancel(t.Context())
		e, stuck := c.env(), false
		moves := e.DriveMigration
		e.DriveMigration = func(ctx context.Context, node uint64,
			q *nodev1.DriveMigrationRequest) (*nodev1.DriveMigrationResponse, error) {
			if stuck { // the span stays frozen and nothing moves
				return &nodev1.DriveMigrationResponse{LeaderNode: node, BlockedOn: "import into shard 3 timed out"}, nil
			}
			return moves(ctx, node, q)
		}
		d := New(e)
		done := make(chan struct{})
		go func() { defer close(done); d.Run(ctx, 1) }()
		advance(time.Millisecond)
		if _, err := c.propose(ctx, &placementv1.AddNodeCommand{
			Node: &placementv1.Node{JoinNonce: 1, Name: "u1", Address: "u1:1", Region: "u"},
		}); err != nil {
			t.Fatal(err)
		}
		advance(2 * time.Second)
		set := func(prefix string) {
			if _, err := d.SetPin(ctx, &placementv1.SetPinRequest{Prefix: prefix, Region: "u", Actor: "ann",
				Fallbacks: &placementv1.Fallbacks{Regions: []string{"eu"}}}); err != nil {
				t.Fatal(err)
			}
		}
		set("old/") // creates a shard in region u
		advance(time.Minute)
		stuck = true
		set("pay/")
		advance(1500 * time.Millisecond)
		if len(c.currentMap().Migrations) == 0 {
			t.Fatal("no migration")
		}
		c.mu.Lock()
		c.down[4] = true
		c.mu.Unlock()
		advance(time.Minute)
		if _, err := d.PromotePin(ctx, &placementv1.PromotePinRequest{Prefix: "pay/", Region: "eu", Actor: "ann",
			Reason: "flood"}); err != nil {
			t.Error(err)
		}
		advance(time.Second)
		for _, h := range c.currentMap().Migrations {
			t.Errorf("still in progress: %v", h)
		}
		if _, err := d.PromotePin(ctx, &placementv1.PromotePinRequest{Prefix: "old/", Actor: "ann"}); err != nil {
			t.Error(err)
		}
		removal := newRequest(ctx)
		for attempt := range 2 {
			_, err := d.RemoveRegion(removal, &placementv1.RemoveRegionRequest{Region: "u", Actor: "ann"})
			if err != nil {
				t.Errorf("attempt %d of the region's removal: %v", attempt, err)
			}
			c.nextTerm() // a new driver does not know for how long the region has been down
		}
		cancel()
		<-done
	})
}
