package host

import (
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
)

// member has the components that exist only once the node belongs to a cluster. It is immutable.
type member struct {
	clusterID string
	node      worker.NodeID
	replicas  *lifecycle.Manager
	workers   *workerPool
	transport *transport.Transport
	relay     *stepRelay
	proposer  *mapProposer
}

// cluster returns the cluster's ID, or "" if m is nil.
func (m *member) cluster() string {
	if m == nil {
		return ""
	}
	return m.clusterID
}

// loops returns the loops of the workers, or none if m is nil.
func (m *member) loops() []*loop {
	if m == nil {
		return nil
	}
	return m.workers.loops
}
