package lifecycle

import (
	"time"

	"github.com/mortise-lock/mortise/placement/load"
)

// DrainTimeout bounds how long a graceful shutdown waits for leadership transfers.
const DrainTimeout = 5 * time.Second

// Condition describes the state of a node's process. The zero value is a healthy cluster member.
type Condition struct {
	Failed    bool   // a fatal error occurred
	DiskStall string // the stalled file operation, if any
	Draining  bool   // shutting down
	NoCluster string // why the node is not a member, if it is none
	Absent    bool   // removed while it was down, and not yet readmitted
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
	case c.NoCluster != "":
		return c.NoCluster
	case c.Absent:
		return "the node was removed while it was down, and is returning to the cluster"
	case c.Removed:
		return "the node has left the cluster and can be shut down"
	}
	return ""
}

// Resources describes the shortages that a node can survive. The zero value has none.
//
// Memory is not among them. Replicas fill up together, and a handover takes more of it, because the gateways repeat
// every wait. A node that spends its time on garbage collection is slow.
type Resources struct {
	Slow, LowOnSpace, CertificateExpired bool
}

// Impairment returns the most severe shortage and its description, which is empty if there is none.
func (r Resources) Impairment() (load.Impairment, string) {
	switch {
	case r.LowOnSpace:
		return load.Rejecting, "the disk is nearly full"
	case r.CertificateExpired:
		return load.Rejecting, "the certificate has expired"
	case r.Slow:
		return load.Slowed, "it is slow"
	}
	return load.Unimpaired, ""
}
