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

// TestBacklogOfAGatewayDrains pauses the only gateway, which is slow, while scripts keep repeating the calls that time
// out. Afterwards the gateway must not spend its time on calls for which nobody waits any longer.
func TestBacklogOfAGatewayDrains(t *testing.T) {
	c := Config{Seed: 1, Shards: 1, Gateways: 1, Clients: 15, Names: 9, CPUCost: 128}
	c.Limits.StepRequests = productionStepRequests / int(c.CPUCost)
	c.Load = &Load{
		OpInterval: 250 * ms, HoldFor: second, Unary: 0.4, Describe: 0.2, Cancel: 0.2, TTLs: []Time{defaultTTL},
	}
	w := scenario(t, c)
	for _, client := range w.Clients {
		client.runWorkload(c.Load)
	}
	w.Run(10 * second)
	w.gws[0].p.pause(false)
	w.Run(30 * second)
	w.gws[0].p.resume()
	w.Run(90 * second)
	end(t, w)
}
