//go:build system

package placementsim

import (
	"testing"
	"time"
)

// TestQuietShardsStay checks that alternating hot shards do not make nodes trade their quiet shards back and
// forth.
func TestQuietShardsStay(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"eu": 10}, Shards: 50,
		Load: func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
			return 100 + 5000*indicator((s == 1 || s == 2) && uint32(now/(20*time.Second))%2 == s-1)
		}})
	c.Run(time.Hour)
	if r := c.Result; r.Migrations == 0 || r.Transfers > 50 {
		t.Errorf("%d migrations and %d transfers in the first hour", r.Migrations, r.Transfers)
	}
	c.Result.Reset()
	c.Run(time.Hour)
	if r := c.Result; r.Migrations+r.Transfers+r.Moves > 0 {
		t.Errorf("%d migrations, %d transfers and %d moves in the second hour: %v",
			r.Migrations, r.Transfers, r.Moves, c.Events)
	}
}

// TestNoShardWithoutReplicas checks that no shard is split while too few nodes are up to host a new one.
func TestNoShardWithoutReplicas(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"eu": 3}, Shards: 10,
		Load: func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
			return 100 + 5000*indicator(s == 1)
		}})
	c.Kill(3)
	c.Run(20 * time.Minute)
	if c.Result.Migrations > 0 {
		t.Errorf("got %d migrations while a node was down, want 0", c.Result.Migrations)
	}
	c.Start(3)
	c.Run(20 * time.Minute)
	if c.Result.Migrations == 0 {
		t.Error("the hot shard was not split after the node returned")
	}
}
