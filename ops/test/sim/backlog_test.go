//go:build system

package sim

import "testing"

// TestBacklogOfAnOutageDrains lets slow nodes lose their quorum while clients keep abandoning acquires.
// Afterwards the repeats of those calls must leave the leader the capacity to answer them.
func TestBacklogOfAnOutageDrains(t *testing.T) {
	c := Config{Seed: 1, Shards: 1, Gateways: 4, Clients: 17, Names: 9, CPUCost: 128}
	c.Limits.StepRequests = productionStepRequests / int(c.CPUCost)
	c.Load = &Load{OpInterval: 700 * ms, HoldFor: second, Cancel: 0.2, TTLs: []Time{10 * second}}
	w := scenario(t, c)
	for _, client := range w.Clients {
		client.runWorkload(c.Load)
	}
	w.Run(10 * second)
	w.Crash(1)
	w.Crash(2)
	w.Run(60 * second)
	w.faults.heal()
	w.Run(30 * second)
	end(t, w)
}
