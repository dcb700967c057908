package host

import (
	"fmt"
	"sync"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// bootstrapper gives an empty data directory its identity, either in a new cluster (bootstrap) or in an existing one
// (join), and then starts the node.
type bootstrapper struct {
	proc    *process
	storage *storage
	maps    *mapStore
	peers   *peerDirectory
	// started reports whether Start has succeeded.
	started func() bool
	start   func(disk.Identity, []logstore.ReplicaState) error
	// nonce identifies a data directory that was empty at startup. It is set before the listener serves.
	nonce uint64

	// mu serializes bootstrap and join.
	mu sync.Mutex
}

// bootstrap creates this node's replicas of a new cluster and starts them. It is idempotent. The identity is written
// last: if the node crashes before that, it still counts as empty, no replica has voted, and a retry overwrites the
// partial state.
//
// It returns DATA_LOSS unless the data directory is the one for which the init was planned. The lost directory may have
// been bootstrapped and have voted, although the init never received its response.
func (b *bootstrapper) bootstrap(q *nodev1.BootstrapRequest) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := q.Map
	if err := placement.CheckVersion(m); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	if err := placement.Validate(m); err != nil {
		return status.Errorf(codes.InvalidArgument, "the new cluster's placement map is invalid: %v", err)
	}
	self := placement.NodeByID(m, q.Node)
	if self == nil || self.Name != b.proc.cfg.Name {
		return status.Errorf(codes.InvalidArgument,
			"the new cluster's placement map lists node %d as %q, but this node is named %q",
			q.Node, self.GetName(), b.proc.cfg.Name)
	}
	want := disk.Identity{ClusterID: m.ClusterId, NodeID: q.Node}
	switch have, known := b.storage.log.Identity(); {
	case known && have.ClusterID != want.ClusterID:
		return status.Errorf(codes.FailedPrecondition, "node %s already belongs to cluster %s (as node %d): restart "+
			"it with an empty data directory to use it in another cluster",
			b.proc.cfg.Name, have.ClusterID, have.NodeID)
	case known && have.NodeID == want.NodeID:
		return b.checkRunning()
	case known || self.JoinNonce != b.nonce:
		return status.Errorf(codes.DataLoss, "node %s has lost its data directory during the init", b.proc.cfg.Name)
	}
	states, err := b.storage.replicaManager(q.Node).Bootstrap(m, q.TokenFloor)
	if err == nil {
		err = b.maps.save(m)
	}
	if err != nil {
		return status.Errorf(codes.Internal, "node %s failed to write its initial state: %v", b.proc.cfg.Name, err)
	}
	b.proc.log.Info("bootstrapped", "cluster", m.ClusterId, "node_id", q.Node, "replicas", len(states))
	return b.commitIdentity(want, states)
}

// commitIdentity writes the node's permanent identity and starts it. The map and the replicas must be durable.
func (b *bootstrapper) commitIdentity(id disk.Identity, states []logstore.ReplicaState) error {
	if err := b.storage.log.PutIdentity(id); err != nil {
		return status.Errorf(codes.Internal, "node %s failed to write its identity: %v", b.proc.cfg.Name, err)
	}
	if err := b.start(id, states); err != nil {
		// The identity is durable, so only a restart of the process can retry.
		b.proc.fatal(fmt.Errorf("node %s became a member of cluster %s but failed to start: %w",
			b.proc.cfg.Name, id.ClusterID, err))
		return status.Errorf(codes.Internal, "node %s failed to start: %v", b.proc.cfg.Name, err)
	}
	return nil
}

// checkRunning returns UNAVAILABLE unless the node's replicas are running. A retried bootstrap must not succeed merely
// because the identity is on disk.
func (b *bootstrapper) checkRunning() error {
	switch {
	case b.proc.failed.Load():
		return status.Errorf(codes.Unavailable, "node %s is bootstrapped but has failed; see its log", b.proc.cfg.Name)
	case b.proc.draining.Load():
		return status.Errorf(codes.Unavailable, "node %s is bootstrapped but is stopping", b.proc.cfg.Name)
	case !b.started():
		return status.Errorf(codes.Unavailable, "node %s is bootstrapped but is starting", b.proc.cfg.Name)
	}
	return nil
}
