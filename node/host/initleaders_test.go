package host

import (
	"testing"

	"github.com/mortise-lock/mortise/placement"
)

func TestInitSpreadsLeaders(t *testing.T) {
	c := newTestCluster(t, 3)
	for _, s := range c.init(6).Shards[1:] {
		c.eventually("the preferred leader", func() bool {
			return uint64(c.nodes[0].leaders.get(shardID(s.Id)).Leader) == placement.PreferredLeader(s)
		})
	}
}
