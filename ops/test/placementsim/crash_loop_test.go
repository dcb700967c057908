//go:build system

package placementsim

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// TestCrashLoop restarts node 3, whose zone is c, while a spare is running. Each outage is too short for a repair.
func TestCrashLoop(t *testing.T) {
	for _, tc := range []struct {
		name      string
		nodes     int
		spareZone string
		restarts  int
		uptime    time.Duration
		successor bool
		replaced  bool
	}{
		{"no tolerance left", 3, "c", 8, 4 * time.Second, false, true},
		{"spare in another zone", 3, "a", 30, 4 * time.Second, false, true},
		{"four of five, briefly", 5, "c", 8, 4 * time.Second, false, false},
		{"four of five, with a successor", 5, "c", 8, 4 * time.Second, true, true},
		{"four of five, for long", 5, "c", 100, 4 * time.Second, false, true},
		{"two restarts", 3, "a", 2, 20 * time.Second, false, false},
		{"occasional restarts", 3, "a", 8, time.Minute, false, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c, err := New(Config{Nodes: map[string]int{"eu": tc.nodes}, Shards: 4, Seed: 1, Load: new(scenario).load})
			if err != nil {
				t.Fatal(err)
			}
			if err := c.Join("eu", tc.spareZone); err != nil {
				t.Fatal(err)
			}
			c.Run(15 * time.Minute)
			if !tc.successor { // the controller, which this simulator omits, ends the surplus after ten minutes
				err := c.Apply(&placementv1.ClearSurplusCommand{Region: "eu", Surplus: 1})
				if err != nil || len(c.Map().Surplus) > 0 {
					t.Fatalf("the surplus is %v: %v", c.Map().Surplus, err)
				}
			}
			before, moves := int(placement.ReplicaCounts(c.Map())[3]), c.Result.Moves
			for range tc.restarts {
				c.Kill(3)
				c.Run(3 * time.Second)
				c.Start(3)
				c.Run(tc.uptime)
			}
			want := 0
			if tc.replaced {
				want = before
			}
			lost, moves := before-int(placement.ReplicaCounts(c.Map())[3]), c.Result.Moves-moves
			if before == 0 || lost != want || moves != want || len(c.Result.Violations) > 0 {
				t.Errorf("the node lost %d of %d replicas in %d moves, want %d; violations: %v",
					lost, before, moves, want, c.Result.Violations)
			}
		})
	}
}
