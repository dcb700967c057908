//go:build system

package sim

import (
	"flag"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

var (
	scaleSeedFlag   = flag.Uint64("seed", 1, "seed of the TestScale scenarios")
	durationFlag    = flag.Duration("duration", 120*second, "virtual length of the overload in TestScaleOverload")
	cpuCostFlag     = flag.Float64("cpu-cost", 8, "Config.CPUCost of TestScaleOverload")
	sustainableFlag = flag.Int("sustainable", 0, "pairs/s that TestScaleOverload triples; 0: search for the rate")
)

func scaleScenario(t *testing.T, c Config) *World {
	t.Helper()
	previous := debug.SetGCPercent(200) // TestMain's higher setting would use too much memory here
	t.Cleanup(func() { debug.SetGCPercent(previous) })
	c.Seed, c.Embedded, c.NoHistory = *scaleSeedFlag, true, true
	return scenario(t, c)
}

var _ = sample.Add(TestScaleOverload)

// TestScaleOverload offers three times the sustainable rate while 1,200 sessions hold 60,000 locks. No hold may be
// lost, goodput must stay above 70% of its peak, memory must level off, and no leader may change unplanned.
func TestScaleOverload(t *testing.T) {
	w := scaleScenario(t, Config{Shards: 6, Driver: true, CPUCost: *cpuCostFlag})
	elections := unplannedLeaderChanges(w)
	f := newFleet(t, w, 1200, 50)
	sustainable, peak := *sustainableFlag, *sustainableFlag
	if sustainable == 0 {
		sustainable = loadgen.SustainableRate(2000, func(rate int) bool {
			counts, goodput := f.offer(rate, 5*second)
			f.checkDrained()
			peak = max(peak, goodput)
			return counts.Sustained()
		})
	}
	if sustainable == 0 {
		t.Fatal("the cluster sustains no load")
	}

	// Without a history, the live heap is the state of the simulated processes and disks, every queue included.
	const samples = 12
	var heapMiB [samples]uint64
	for i := range samples {
		w.after(*durationFlag*Time(i+1)/samples, func() {
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			heapMiB[i] = m.HeapAlloc >> 20
			holds, backlog := f.state()
			t.Logf("%v: %d grants so far, %d holds, %d requests queued, heap %d MiB",
				w.now.Round(second), w.stats.Grants, holds, backlog, heapMiB[i])
		})
	}
	_, goodput := f.offer(3*sustainable, *durationFlag)
	t.Logf("sustainable %d pairs/s, peak goodput %d, under overload %d", sustainable, peak, goodput)
	if goodput*100 <= peak*70 {
		t.Errorf("goodput fell to %d%% of the peak, want more than 70%%", goodput*100/peak)
	}
	if early, late := slices.Max(heapMiB[:samples*2/3]), slices.Max(heapMiB[:]); late > early+early/10 {
		t.Errorf("the peak heap grew from %d to %d MiB in the last third", early, late)
	}
	if n := unplannedLeaderChanges(w) - elections; n > 0 {
		t.Errorf("%d unplanned leader changes", n)
	}
	f.checkDrained()
	w.Run(3 * second) // with pairTimeout, the longest retry delay of a rejected client
	if counts, _ := f.offer(sustainable/2, 2*second); !counts.Sustained() {
		t.Errorf("the cluster has not recovered: %+v", counts)
	}
}

// TestScaleIdleTraffic counts all traffic between idle clients, gateways and nodes, whatever its type. Only the bytes
// may grow with the shards, and nothing with the locks.
func TestScaleIdleTraffic(t *testing.T) {
	const (
		sessions, rounds, interval = 100, 36, 10 * second / 3
		// The limits are per session and renewal. The session's token takes 104 of the fixed bytes. Registration
		// numbers follow the clock, and take about 28 bytes per tag.
		maxFrames, maxFixedBytes, maxTagBytes = 7.5, 324, 68
	)
	// Each session has locks in nearly every shard.
	for _, size := range []struct{ shards, locks int }{{6, 50}, {16, 100}, {16, 2000}, {256, 2000}} {
		w := scaleScenario(t, Config{Shards: size.shards})
		f := newFleet(t, w, sessions, size.locks)
		w.Run(30 * second)
		var frames, bytes float64
		w.onFrame = func(frame any) {
			frames += 1.0 / (sessions * rounds)
			bytes += float64(proto.Size(frame.(proto.Message))) / (sessions * rounds)
		}
		w.Run(rounds * interval)
		t.Logf("%3d shards, %4d locks per session: %.1f frames and %.0f bytes per session and renewal",
			size.shards, size.locks, frames, bytes)
		maxBytes := float64(maxFixedBytes + maxTagBytes*size.shards)
		if frames == 0 || frames > maxFrames || bytes > maxBytes {
			t.Errorf("want at most %v frames and %v bytes, and more than 0", maxFrames, maxBytes)
		}
		f.checkDrained()
	}
}

// TestScaleNodes applies the same load to clusters of 3 to 15 nodes. The busiest node's commands and replication bytes
// must fall at least threefold.
func TestScaleNodes(t *testing.T) {
	var curve []nodeLoad
	for nodes := 3; nodes <= 15; nodes += 3 {
		l := busiestNodeLoad(t, nodes)
		curve = append(curve, l)
		t.Logf("busiest of %d nodes, per second: %d commands, %d replication bytes, %d Raft messages, %d renewals",
			nodes, l.commands, l.bytes, l.messages, l.renewals)
	}
	first, last := curve[0], curve[len(curve)-1]
	if last.commands == 0 || last.bytes == 0 || first.commands < 3*last.commands || first.bytes < 3*last.bytes {
		t.Error("applied commands and replication bytes must fall at least threefold from 3 to 15 nodes")
	}
}

// nodeLoad is the work of one node. It counts the bytes of Raft appends and the number of Raft messages of
// any type, in both directions.
type nodeLoad struct{ commands, bytes, messages, renewals int }

// busiestNodeLoad returns the maximum over the nodes of each quantity, per second.
func busiestNodeLoad(t *testing.T, nodes int) (busiest nodeLoad) {
	const shards, seconds = 60, 4
	w := scaleScenario(t, Config{Nodes: nodes, Shards: shards, Replicas: 3, Driver: true})
	w.Run(40 * second) // the balancer gathers no leaders within the first minute
	f := newFleet(t, w, 100, 100)
	loads := make([]nodeLoad, nodes)
	addCounters := func(sign int) {
		for i, n := range w.nodes {
			loads[i].commands += sign * sumCounter(func(c worker.Counters) uint64 { return c.AppliedCommands }, n)
			loads[i].renewals += sign * sumCounter(func(c worker.Counters) uint64 { return c.Renewals }, n)
		}
	}
	addCounters(-1)
	w.onRaftMessage = func(from, to *node, m *raftpb.Message) {
		for _, l := range []*nodeLoad{&loads[from.idx], &loads[to.idx]} {
			l.messages++
			if m.GetType() == raftpb.MsgApp {
				l.bytes += proto.Size(m)
			}
		}
	}
	w.after(seconds*second, func() {
		addCounters(1)
		w.onRaftMessage = nil
	})
	if counts, _ := f.offer(loadgen.FleetRate, seconds*second); !counts.Sustained() || len(w.lockShards()) != shards {
		t.Fatalf("%d nodes: the load is not comparable: %d shards, %+v", nodes, len(w.lockShards()), counts)
	}
	f.checkDrained()
	for _, l := range loads {
		busiest.commands = max(busiest.commands, l.commands/seconds)
		busiest.bytes = max(busiest.bytes, l.bytes/seconds)
		busiest.messages = max(busiest.messages, l.messages/seconds)
		busiest.renewals = max(busiest.renewals, l.renewals/seconds)
	}
	return busiest
}
