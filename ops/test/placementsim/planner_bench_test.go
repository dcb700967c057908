//go:build system

package placementsim

import (
	"fmt"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/driver/planner"
)

// large returns the largest supported cluster: 498 nodes and 10,000 shards.
func large(t testing.TB) *Cluster {
	c, err := New(Config{
		Nodes: map[string]int{"ap": 166, "eu": 166, "us": 166}, Shards: 3333,
		Load: func(shard uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
			return float64(shard * 7919 % 100)
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// BenchmarkPass measures one planning pass over the largest cluster: in steady state, with 100 new pins, with
// a dead zone, and with random leaders.
func BenchmarkPass(b *testing.B) {
	c := large(b)
	pass := func(name string) {
		state := c.driver.executor.ClusterState(c.now, c.Map(), c.driver.loads)
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				planner.Make(state)
			}
		})
	}
	c.Run(2 * time.Minute)
	pass("steady")
	for i := range 100 { // each pin matches names in every shard of one region
		if err := c.Apply(&placementv1.SetPinRequest{Prefix: fmt.Sprintf("team-%d/", i),
			Region: []string{"eu", "us"}[i%2]}); err != nil {
			b.Fatal(err)
		}
	}
	pass("pins")
	for i := range 100 {
		if err := c.Apply(&placementv1.RemovePinRequest{Prefix: fmt.Sprintf("team-%d/", i)}); err != nil {
			b.Fatal(err)
		}
	}
	var zone []uint64
	for _, n := range c.Map().Nodes {
		if n.Region == "eu" && n.Zone == "b" {
			zone = append(zone, n.Id)
		}
	}
	c.Kill(zone...)
	c.Run(2 * time.Second)
	c.now += 11 * time.Minute // skip past ReplaceAfter; live nodes report again in the next second
	c.Run(time.Second)
	pass("zone")
	c.Start(zone...)
	for _, g := range c.groups {
		c.lead(g, g.members[c.rand(2)].node)
	}
	c.Run(time.Second)
	pass("leaders")
}
