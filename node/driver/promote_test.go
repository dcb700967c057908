package driver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// TestRegionBurnsWhileNamesGoThere: the source lives and keeps a slice frozen until the
// destination says what became of it. A promotion ends that.
func TestRegionBurnsWhileNamesGoThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 2)
		ctx, cancel := context.WithCancel(t.Context())
		e, stuck := c.env(), false
		moves := e.DriveMigration
		e.DriveMigration = func(ctx context.Context, node uint64, q *nodev1.DriveMigrationRequest) (*nodev1.DriveMigrationResponse, error) {
			if stuck { // as source.go answers: nothing has gone, the slice is frozen
				return &nodev1.DriveMigrationResponse{LeaderNode: node, BlockedOn: "shard 3 did not take names in in time"}, nil
			}
			return moves(ctx, node, q)
		}
		d := New(e)
		done := make(chan struct{})
		go func() { defer close(done); d.Run(ctx) }()
		pass(time.Millisecond)
		if _, err := c.propose(ctx, placement.AddNode{Nonce: 1, Name: "u1", Address: "u1:1", Region: "u"}); err != nil {
			t.Fatal(err)
		}
		pass(2 * time.Second)
		set := func(prefix string) {
			if _, err := d.SetPin(ctx, &placementv1.SetPinRequest{Prefix: prefix, Region: "u", Actor: "ann", Fallbacks: &placementv1.Fallbacks{Regions: []string{"eu"}}}); err != nil {
				t.Fatal(err)
			}
		}
		set("old/") // so that u has a shard
		pass(time.Minute)
		stuck = true
		set("pay/")
		pass(1500 * time.Millisecond)
		if len(c.placed().Migrations) == 0 {
			t.Fatal("no migration")
		}
		c.mu.Lock()
		c.down[4] = true
		c.mu.Unlock()
		pass(time.Minute)
		if _, err := d.PromotePin(ctx, &placementv1.PromotePinRequest{Prefix: "pay/", Region: "eu", Actor: "ann", Reason: "flood"}); err != nil {
			t.Error(err)
		}
		pass(time.Second)
		for _, h := range c.placed().Migrations {
			t.Errorf("still in progress: %v", h)
		}
		cancel()
		<-done
	})
}
