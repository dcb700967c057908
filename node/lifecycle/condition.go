package lifecycle

import "time"

// DrainTimeout bounds how long a graceful shutdown waits for leadership transfers.
const DrainTimeout = 5 * time.Second

// Condition describes the state of a node's process. The zero value is a healthy cluster member.
type Condition struct {
	Failed    bool   // a fatal error occurred
	DiskStall string // the stalled file operation, if any
	Draining  bool   // shutting down
	NoCluster bool   // neither bootstrapped nor joined
	Removed   bool   // no longer in the placement map
}

// Ineligible returns the reason why the node cannot accept replicas or leaderships, or "" if it can. Hosting a shard
// without a quorum is no such reason: the surviving nodes are needed to repair the other shards.
func (c Condition) Ineligible() string {
	switch {
	case c.Failed:
		return "the node has failed; see its log"
	case c.DiskStall != "":
		return "the disk is stalled: " + c.DiskStall
	case c.Draining:
		return "the node is stopping"
	case c.NoCluster:
		return "the node belongs to no cluster yet; run mortise server init"
	case c.Removed:
		return "the node has left the cluster and can be shut down"
	}
	return ""
}
