package host

import (
	"slices"
	"sync/atomic"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
)

// Replicas run short of memory one after another, so handovers would only circulate the leaders.
func TestMemoryPressureCausesNoHandover(t *testing.T) {
	const shards = 2
	var short atomic.Bool
	c := newTestClusterOf(t, 3, func(_ int, cfg *Config) {
		cfg.Memory = func() *placementv1.MemoryStatus {
			s := &placementv1.MemoryStatus{LimitBytes: 1 << 30}
			if short.Load() {
				s.Pressure = placementv1.MemoryPressure_MEMORY_PRESSURE_HIGH
			}
			return s
		}
	})
	check := c.holdLocks(c.init(shards))
	short.Store(true)
	c.eventually("a peer that is short of memory but unimpaired", func() bool {
		var in worker.Input
		c.nodes[0].watch.Prepare(&in)
		return slices.ContainsFunc([]uint64{1, 2, 3}, func(node uint64) bool {
			s := in.Peers.State(node)
			return s.GetMemory() != nil && s.GetImpairment() == 0
		})
	})
	check()
}
