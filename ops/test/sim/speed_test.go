//go:build system

package sim

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
)

// BenchmarkSpeed measures the ratio of virtual to real time for five nodes, 16 shards and 20 clients without
// faults.
func BenchmarkSpeed(b *testing.B) {
	var simulated time.Duration
	var events uint64
	for b.Loop() {
		// The configuration is fixed rather than drawn by Swarm, to keep results comparable across versions.
		c := Config{Seed: 7, Nodes: 5, Workers: 2, Shards: 16, Gateways: 5, Clients: 20, Names: 32, Driver: true,
			ReplaceAfter: 30 * second,
			Sync:         4750 * us, StepTime: 244 * us, SnapshotTime: 1884 * ms,
			Snapshots: worker.SnapshotPolicy{Entries: 218, KeepEntries: 1},
			Load: &Load{OpInterval: 2 * second, HoldFor: 1639 * ms, Unary: 0.225, Describe: 0.12, Cancel: 0.114,
				LockDelay: 0.046, MaxHold: 0.019, LongHold: 0.057, TTLs: []Time{20 * second}},
			Faults: &FaultMix{Length: 300 * second}}
		r := Run(c)
		if len(r.Problems) > 0 {
			b.Fatal(r.Problems[0])
		}
		simulated += time.Duration(r.Elapsed)
		events += uint64(r.Stats.Events)
	}
	b.ReportMetric(simulated.Seconds()/b.Elapsed().Seconds(), "x-real-time")
	b.ReportMetric(float64(events)/b.Elapsed().Seconds(), "events/s")
}
