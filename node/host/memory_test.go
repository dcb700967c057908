package host

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/mortise-lock/mortise/internal/await"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
)

// fakeMemory stands in for the memory monitor of one node.
type fakeMemory struct {
	pressure atomic.Int32
	measured chan struct{}
}

func newFakeMemory(cfg *Config) *fakeMemory {
	m := &fakeMemory{measured: make(chan struct{}, 1)}
	cfg.MemoryMeasured = m.measured
	cfg.Memory = func() *placementv1.MemoryStatus {
		return &placementv1.MemoryStatus{LimitBytes: 1 << 30, Pressure: placementv1.MemoryPressure(m.pressure.Load())}
	}
	return m
}

func (m *fakeMemory) measure(pressure placementv1.MemoryPressure) {
	m.pressure.Store(int32(pressure))
	await.Notify(m.measured)
}

func TestWorkersLearnStartAndEndOfMemoryPressure(t *testing.T) {
	var memory *fakeMemory
	c := newTestClusterOf(t, 1, func(_ int, cfg *Config) { memory = newFakeMemory(cfg) })
	c.holdLocks(c.init(1))
	for _, pressure := range []placementv1.MemoryPressure{placementv1.MemoryPressure_MEMORY_PRESSURE_HIGH, 0} {
		memory.measure(pressure)
		c.eventually(fmt.Sprint("the workers' input to reflect ", pressure), func() bool {
			var in worker.Input
			c.nodes[0].watch.Prepare(&in)
			return in.Peers.LowOnMemory() == (pressure != 0)
		})
	}
}

// Replicas run short of memory one after another, so handovers would only circulate the leaders.
func TestMemoryPressureCausesNoHandover(t *testing.T) {
	const shards = 2
	var memories [3]*fakeMemory
	c := newTestClusterOf(t, len(memories), func(i int, cfg *Config) { memories[i] = newFakeMemory(cfg) })
	check := c.holdLocks(c.init(shards))
	for _, m := range memories {
		m.measure(placementv1.MemoryPressure_MEMORY_PRESSURE_HIGH)
	}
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
