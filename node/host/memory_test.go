package host

import (
	"sync/atomic"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestMemoryPressureMovesLeaders(t *testing.T) {
	const shards = 2
	var short [3]atomic.Bool
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		cfg.Memory = func() *placementv1.MemoryStatus {
			s := &placementv1.MemoryStatus{LimitBytes: 1 << 30}
			if short[i].Load() {
				s.Pressure = placementv1.MemoryPressure_MEMORY_PRESSURE_HIGH
			}
			return s
		}
	})
	check := c.holdLocks(c.init(shards))
	leads := func(i int) (n int) {
		for id := range uint32(shards + 1) {
			if c.nodes[i].leaders.Get(shardID(id)).Ready {
				n++
			}
		}
		return n
	}
	spared := 0
	for i := range c.nodes {
		if leads(i) < leads(spared) {
			spared = i
		}
	}
	for i := range short {
		short[i].Store(i != spared)
	}
	c.eventually("all leaders on the node with enough memory", func() bool { return leads(spared) == shards+1 })
	check()
}
