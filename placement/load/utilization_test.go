package load

import (
	"math"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

// TestUtilizationIsDividedByWork checks LD4. Shard 2 only renews, and shard 3 has a worker to itself.
func TestUtilizationIsDividedByWork(t *testing.T) {
	tr := NewTracker(0)
	for second := range uint64(3) {
		shard := func(id, worker uint32, commands, unlogged uint64) *nodev1.ShardLoadReport {
			return &nodev1.ShardLoadReport{Shard: id, Term: 1, Worker: worker,
				Counters: &nodev1.LoadCounters{Commands: commands * second, Unlogged: unlogged * second}}
		}
		tr.Add(time.Duration(second)*time.Second, &nodev1.LoadResponse{
			Node: 1, ClockUs: second * 1e6, Cores: 4, CpuUs: second * 2e6,
			WorkerBusyUs: []uint64{second * 800_000, second * 200_000},
			LedShards: []*nodev1.ShardLoadReport{
				shard(0, 0, 0, 0), shard(1, 0, 3000-IdleCost, 0), shard(2, 0, 0, 1000-IdleCost),
				shard(3, 1, 1000-IdleCost, 0),
			},
		})
	}
	check := func(subject string, got Rates, cpu, worker, utilization float64) {
		t.Helper()
		if math.Abs(got.CPU-cpu)+math.Abs(got.Worker-worker)+math.Abs(got.Utilization-utilization) > 1e-6 {
			t.Errorf("%s: got %+v, want CPU %v, worker %v and utilization %v", subject, got, cpu, worker, utilization)
		}
	}
	check("node", tr.Node(1).Fast, 0.5, 0.8, 0.8)
	check("meta shard", tr.Shard(0).Fast, 0, 0, 0)
	check("shard 1", tr.Shard(1).Fast, 0, 0.6, 0.48)
	check("shard 2", tr.Shard(2).Fast, 0, 0.2, 0.16)
	check("shard 3", tr.Shard(3).Fast, 0, 0.2, 0.16)
}
