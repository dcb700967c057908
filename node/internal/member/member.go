package member

import (
	"github.com/mortise-lock/mortise/node/internal/mapsync"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
)

// Member has the components that exist only once the node belongs to a cluster. It is immutable.
type Member struct {
	ClusterID string
	Node      worker.NodeID
	Replicas  *lifecycle.Manager
	Workers   *workerpool.Pool
	Transport *transport.Transport
	Relay     *workerpool.StepRelay
	Proposer  *mapsync.Proposer
}

// Cluster returns the cluster's ID, or "" if m is nil.
func (m *Member) Cluster() string {
	if m == nil {
		return ""
	}
	return m.ClusterID
}

// Loops returns the loops of the workers, or none if m is nil.
func (m *Member) Loops() []*workerpool.Loop {
	if m == nil {
		return nil
	}
	return m.Workers.Loops
}
