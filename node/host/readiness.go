package host

import (
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/mortise-lock/mortise/node/logstore/disk"
)

// Ready reports whether the node is a healthy cluster member and, unless it has a gateway, any lock shard that it hosts
// has a leader. The meta shard is ignored, because a partitioned region keeps serving locks without it. A node that
// replaces a lost one is ready once that node has been removed.
func (n *Node) Ready() bool { return n.Unready() == "" }

// Unready returns the reason why the node is not ready, or "". It does not block.
func (n *Node) Unready() string { return n.reporter.Unready() }

// updateHealth publishes the node's readiness through the gRPC health service.
func (n *Node) updateHealth() {
	s := healthpb.HealthCheckResponse_NOT_SERVING
	if n.Ready() {
		s = healthpb.HealthCheckResponse_SERVING
	}
	n.health.SetServingStatus("", s)
}

// onDiskStall is the log store's callback for a stalled file operation. A zero duration means that the stall has ended.
func (n *Node) onDiskStall(s disk.Stall) {
	if s.Duration == 0 {
		n.proc.DiskStall.Store(nil)
	} else {
		n.proc.DiskStall.Store(&s)
	}
	n.updateHealth()
}
