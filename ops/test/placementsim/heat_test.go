package placementsim

import (
	"testing"
	"time"
)

// TestQuietShardsStay is T17 as well: nodes whose hot shards take turns don't hand their
// quiet ones to each other.
func TestQuietShardsStay(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"eu": 10}, Shards: 50, Load: func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
		return 100 + 5000*truth((s == 1 || s == 2) && uint32(now/(20*time.Second))%2 == s-1)
	}})
	c.Run(time.Hour)
	if r := c.Result; r.Handoffs == 0 || r.Transfers > 50 {
		t.Errorf("%d handoffs and %d transfers in the first hour", r.Handoffs, r.Transfers)
	}
	c.Result.Reset()
	c.Run(time.Hour)
	if r := c.Result; r.Handoffs+r.Transfers+r.Moves > 0 {
		t.Errorf("%d handoffs, %d transfers and %d moves in the second hour", r.Handoffs, r.Transfers, r.Moves)
	}
}

// TestNoShardWithoutReplicas: while a node is missing whose place no other can take, the
// cluster makes no shards that would get no replicas.
func TestNoShardWithoutReplicas(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"eu": 3}, Shards: 10, Load: func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
		return 100 + 5000*truth(s == 1)
	}})
	c.Kill(3)
	c.Run(20 * time.Minute)
	if c.Result.Handoffs > 0 {
		t.Errorf("%d handoffs were begun while a node was dead", c.Result.Handoffs)
	}
	c.Start(3)
	c.Run(20 * time.Minute)
	if c.Result.Handoffs == 0 {
		t.Error("the hot shard was not divided when all nodes were there")
	}
}
