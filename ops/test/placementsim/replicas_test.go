//go:build system

package placementsim

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestReplicaSettingResizesLockShards(t *testing.T) {
	c := start(t, Config{Nodes: map[string]int{"eu": 5}, Shards: 10})
	for _, step := range []struct{ setting, want uint64 }{{3, 3}, {0, 5}} {
		if err := c.Apply(c.EditBalance(func(b *placementv1.Balance) {
			b.Replicas = uint32(step.setting)
		})); err != nil {
			t.Fatal(err)
		}
		c.Run(10 * time.Minute)
		if n := len(c.groups[0].members); n != 5 {
			t.Errorf("replicas=%d: the meta shard has %d members, want 5", step.setting, n)
		}
		for i, g := range c.groups[1:] {
			if len(g.members) != int(step.want) {
				t.Errorf("replicas=%d: shard %d has %d members, want %d", step.setting, i+1, len(g.members), step.want)
			}
		}
	}
}
