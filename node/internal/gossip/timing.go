package gossip

import (
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	// maxRTT is the longest round trip at which gossip works reliably. A cluster can span continents.
	maxRTT = time.Second
	// fanout is the number of members to which each member passes an announcement. Memberlist's default of 4, with
	// repetitions, can omit a member. If the announcement refutes a suspicion, that member declares a live node dead.
	fanout = 6
)

// timing returns a memberlist configuration with the intervals and timeouts for a network, or for a single machine.
func timing(loopback bool) *memberlist.Config {
	mc := memberlist.DefaultLocalConfig()
	mc.ProbeTimeout, mc.TCPTimeout = mc.ProbeInterval/2, 5*time.Second // a busy machine delays its own packets too
	if !loopback {
		mc = memberlist.DefaultLANConfig()
		// The indirect probes start after the timeout of the direct one, and must return within the interval.
		// Otherwise one lost datagram makes a member suspect.
		mc.ProbeTimeout, mc.ProbeInterval = maxRTT, 2*maxRTT
		// A suspect is declared dead after 8 to 24 s, depending on how many members agree.
		mc.SuspicionMaxTimeoutMult = 3
	}
	mc.GossipNodes, mc.RetransmitMult = fanout, fanout
	return mc
}
