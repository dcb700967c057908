package sim

import (
	"math/rand/v2"
	"time"

	"github.com/mortise-lock/mortise/placement"
)

// lowTokenFloor is a floor far below the clock, with which a cluster of version 1 can have been initialized.
const lowTokenFloor = 1000

// swarmTokens draws the token floor, the cluster version, the wall clocks and a restore. The seeds with disasters are
// few, so most of them get either a restore or wrong clocks.
func swarmTokens(r *rand.Rand, c *Config) {
	if clock := placement.TokenClock(time.UnixMilli(startUnixMS)); r.IntN(3) == 0 {
		c.TokenFloor = clock + 1 + r.Uint64N((placement.MaxTokenFloor-clock-1)>>(8*r.IntN(4)))
	}
	if r.IntN(6) == 0 {
		c.ClusterVersion = 1
		if r.IntN(3) > 0 {
			c.FinalizeAfter = 1 + Time(r.Int64N(int64(c.Faults.Length/2)))
		}
		if c.TokenFloor == 0 && r.IntN(2) == 0 {
			c.TokenFloor = lowTokenFloor
		}
	}
	staysAtVersion1 := c.ClusterVersion == 1 && c.FinalizeAfter == 0
	disasters, jumps := c.Faults.Weights[FaultQuorumLoss] > 0, c.Faults.Weights[FaultWallClock] > 0
	switch x := r.Float64(); {
	case !staysAtVersion1 && (x < 0.1 || disasters && x < 0.5):
		c.Clocks, c.Restore = RightClocks, true
	case x > 0.6 && !(disasters && c.ClusterVersion == 1): // at version 1, the proposer's clock alone sets the mark
		c.Clocks = MinorityWrong
	case !jumps:
		c.Clocks = RightClocks
	case disasters && !staysAtVersion1: // P2 across a disaster needs a majority of right clocks
		c.Clocks = MinorityJumps
	}
}
