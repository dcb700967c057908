package health

import (
	"cmp"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// The states of a node, other than "draining" and "decommissioning". The CLI and the console use no other words.
const (
	Up       = "up"
	Down     = "down"     // does not respond to the node that evaluates the cluster
	Full     = "full"     // low on disk space
	Stopping = "stopping" // has been asked to stop
	Unready  = "unready"  // responds, but clients cannot rely on it; see Verdict.NotReady
)

// Verdict is the judgement of a node.
type Verdict struct {
	// State is one word.
	State string
	// NotReady is the reason why clients cannot rely on a node that responds, or "". It can accompany the states
	// Stopping and Full too. It covers more than the node's readiness check, which decides only where clients are sent.
	NotReady string
}

// Judge is the only judgement of a node, on which the cluster's health, the CLI and the console rest.
func (c *Cluster) Judge(n *placementv1.Node) Verdict {
	s := c.nodes[n.Id]
	if !s.GetReachable() {
		return Verdict{State: Down}
	}
	v := Verdict{State: placement.StateName(n), NotReady: s.NotReady}
	if s.WriteError != "" {
		v.NotReady = cmp.Or(v.NotReady, "writes to its data directory fail")
	}
	if host := c.MissingHost(n); host != "" {
		v.NotReady = cmp.Or(v.NotReady, "its certificate is not valid for "+host)
	}
	switch {
	case s.Stopping:
		v.State = Stopping
	case s.LowOnSpace:
		v.State = Full
	case v.NotReady != "":
		v.State = Unready
	}
	return v
}

// AllShardsService is the name under which a gateway's gRPC health service reports whether it reaches the leader of
// every shard in its region. The other names, which load balancers check, require only one leader.
const AllShardsService = "all-shards"

// OtherNodeAtAddress is the NodeStatus.error of a node at whose address another one responds.
const OtherNodeAtAddress = "a different node is running at its address"

// OtherHistory is the NodeStatus.error of a node that responds, but whose placement map has another history.
const OtherHistory = "it follows another history of the cluster"

// gatewaySilenceMS allows a gateway to miss a few reports while it changes nodes.
const gatewaySilenceMS = 10_000

// GatewayState returns Up, Down or Unready.
func GatewayState(g *placementv1.GatewayStatus) string {
	switch {
	case g.AgeMs >= gatewaySilenceMS:
		return Down
	case g.NotReady != "":
		return Unready
	}
	return Up
}

// StartingGateway describes a gateway that has just started and is not ready yet, or returns "" if there is none.
func StartingGateway(st *placementv1.ClusterStatusResponse) string {
	for _, g := range st.Gateways {
		if GatewayState(g) == Unready && g.UptimeMs < uint64(SettleTime.Milliseconds()) {
			return "gateway " + g.Name + " is starting"
		}
	}
	return ""
}

// AwaitsInit explains why there is no cluster yet. Most servers cannot tell the two cases apart, and must not call for
// an init: a second one without the flags of the first would not wait for the leases.
const AwaitsInit = "mortise server init has yet to run, or is waiting for the leases of an earlier cluster"
