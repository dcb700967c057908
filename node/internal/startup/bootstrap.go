package startup

import (
	"fmt"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/placement"
)

// Bootstrapper gives an empty data directory its identity, either in a new cluster (bootstrap) or in an existing one
// (join), and then starts the node.
type Bootstrapper struct {
	Proc    *process.Process
	Storage *storage.Dir
	Maps    *storage.Maps
	Peers   *directory.Directory
	// Started reports whether Start has succeeded.
	Started func() bool
	Start   func(disk.Identity, []logstore.ReplicaState) error
	// Nonce identifies a data directory that was empty at startup. It is set before the listener serves.
	Nonce uint64

	// mu serializes bootstrap and join.
	mu sync.Mutex
}

// Bootstrap creates this node's replicas of a new cluster and starts them. It is idempotent. The identity is written
// last: if the node crashes before that, it still counts as empty, no replica has voted, and a retry overwrites the
// partial state.
//
// It returns DATA_LOSS unless the data directory is the one for which the init was planned. The lost directory may have
// been bootstrapped and have voted, although the init never received its response.
func (b *Bootstrapper) Bootstrap(q *nodev1.BootstrapRequest) error {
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
	if self == nil || self.Name != b.Proc.Config.Name {
		return status.Errorf(codes.InvalidArgument,
			"the new cluster's placement map lists node %d as %q, but this node is named %q",
			q.Node, self.GetName(), b.Proc.Config.Name)
	}
	want := disk.Identity{ClusterID: m.ClusterId, NodeID: q.Node}
	switch have, known := b.Storage.Log.Identity(); {
	case known && have.ClusterID != want.ClusterID:
		return status.Errorf(codes.FailedPrecondition, "node %s already belongs to cluster %s (as node %d): restart "+
			"it with an empty data directory to use it in another cluster",
			b.Proc.Config.Name, have.ClusterID, have.NodeID)
	case known && have.NodeID == want.NodeID:
		return b.checkRunning()
	case known || self.JoinNonce != b.Nonce:
		return status.Errorf(codes.DataLoss, "node %s has lost its data directory during the init", b.Proc.Config.Name)
	}
	states, err := b.Storage.ReplicaManager(q.Node).Bootstrap(m, q.TokenFloor)
	if err == nil {
		err = b.Maps.Save(m)
	}
	if err != nil {
		return status.Errorf(codes.Internal, "node %s failed to write its initial state: %v", b.Proc.Config.Name, err)
	}
	b.Proc.Log.Info("bootstrapped", "cluster", m.ClusterId, "node_id", q.Node, "replicas", len(states))
	return b.commitIdentity(want, states)
}

// commitIdentity writes the node's permanent identity and starts it. The map and the replicas must be durable.
func (b *Bootstrapper) commitIdentity(id disk.Identity, states []logstore.ReplicaState) error {
	if err := b.Storage.Log.PutIdentity(id); err != nil {
		return status.Errorf(codes.Internal, "node %s failed to write its identity: %v", b.Proc.Config.Name, err)
	}
	if err := b.Start(id, states); err != nil {
		// The identity is durable, so only a restart of the process can retry.
		b.Proc.Fatal(fmt.Errorf("node %s became a member of cluster %s but failed to start: %w",
			b.Proc.Config.Name, id.ClusterID, err))
		return status.Errorf(codes.Internal, "node %s failed to start: %v", b.Proc.Config.Name, err)
	}
	return nil
}

// checkRunning returns UNAVAILABLE unless the node's replicas are running. A retried bootstrap must not succeed merely
// because the identity is on disk.
func (b *Bootstrapper) checkRunning() error {
	switch {
	case b.Proc.Failed.Load():
		return status.Errorf(codes.Unavailable, "node %s is bootstrapped but has failed; see its log",
			b.Proc.Config.Name)
	case b.Proc.Draining.Load():
		return status.Errorf(codes.Unavailable, "node %s is bootstrapped but is stopping", b.Proc.Config.Name)
	case !b.Started():
		return status.Errorf(codes.Unavailable, "node %s is bootstrapped but is starting", b.Proc.Config.Name)
	}
	return nil
}
