//go:build system

package sim

import "testing"

// TestCPUCostLimitsThroughput checks that slow simulated CPUs lower the throughput, and that an overloaded
// run is reproducible and keeps the safety promises.
func TestCPUCostLimitsThroughput(t *testing.T) {
	const rate = 2000
	run := func(cost float64) (goodput int, hash uint64) {
		w := scenario(t, Config{Seed: 300, Shards: 2, CPUCost: cost})
		_, goodput = newFleet(t, w, 10, 2).offer(rate, second)
		end(t, w)
		w.final.checkHistory()
		if len(w.problems) > 0 {
			t.Fatal(w.problems[0])
		}
		return goodput, w.Hash()
	}
	if goodput, _ := run(1); goodput < rate*3/4 { // a slow sync can delay the last operations
		t.Errorf("fast CPUs completed %d of %d pairs/s", goodput, rate)
	}
	goodput, hash := run(50)
	if goodput > rate/2 {
		t.Errorf("slow CPUs completed %d of %d pairs/s", goodput, rate)
	}
	if _, again := run(50); again != hash {
		t.Error("the same seed gave two different runs")
	}
}

func TestRestartDuringCostlyStep(t *testing.T) {
	w := scenario(t, Config{Seed: 301, Nodes: 1, Embedded: true, CPUCost: 10})
	s := w.AddClient().Open(10 * second)
	g := s.Acquire(exclusive("x", Wait))
	if !w.Until(second, func() bool { return w.gws[0].cpu.busy && len(w.gws[0].out.Streams) > 0 }) {
		t.Fatal("the gateway never withheld a response")
	}
	w.Crash(1)
	w.Restart(1)
	if !w.Until(10*second, func() bool { return g.State == Held }) {
		t.Fatal("the lock was not granted after the restart")
	}
	end(t, w)
}

func TestOnlyFailoversCountAsUnplanned(t *testing.T) {
	w := scenario(t, Config{Seed: 302})
	w.Run(second)
	before, target := unplannedLeaderChanges(w), w.Leader(1)%3+1
	if !w.Transfer(0, target) || !w.Transfer(1, target) {
		t.Fatal("a transfer failed")
	}
	if n := unplannedLeaderChanges(w) - before; n != 0 {
		t.Errorf("%d unplanned leader changes after transfers, want 0", n)
	}
	w.Pause(target)
	w.Run(10 * second)
	if n := unplannedLeaderChanges(w) - before; n != 2 {
		t.Errorf("%d unplanned leader changes after the leader of two shards stopped, want 2", n)
	}
}
