package host

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/placement"
)

// peerService implements PeerService, the calls between nodes. Its exported fields must be set before it serves.
type peerService struct {
	nodev1.UnimplementedPeerServiceServer
	proc     *process
	storage  *storage
	maps     *mapStore
	peers    *peerDirectory
	refusals *refusals
	witness  *witness
	leases   *leaseFile
	boot     *bootstrapper
	reporter *statusReporter
	stop     *stopState
	member   func() *member
	// admit adds a node to the cluster, on the meta shard's leader.
	admit func(context.Context, *nodev1.JoinRequest) (*nodev1.JoinResponse, error)

	// hashing limits the hashing of states to one core.
	hashing sync.Mutex
}

// authorize returns the node's member state, or PERMISSION_DENIED if it belongs to another cluster than the caller.
func (s *peerService) authorize(clusterID string) (*member, error) {
	mb := s.member()
	switch {
	case mb == nil:
		return nil, errNoCluster
	case mb.clusterID != clusterID:
		return nil, otherClusterError(mb.clusterID, clusterID)
	}
	return mb, nil
}

func otherClusterError(own, caller string) error {
	return status.Errorf(codes.PermissionDenied, "this node belongs to cluster %q, not %q", own, caller)
}

// Raft implements PeerService.
func (s *peerService) Raft(g grpc.BidiStreamingServer[nodev1.RaftRequest, nodev1.RaftResponse]) error {
	if mb := s.member(); mb != nil {
		return mb.transport.ServeRaft(g)
	}
	if id := s.proc.identity.Load(); id != nil {
		return transport.ServeLastSeen(g, id.ClusterID, id.NodeID, s.witness)
	}
	return errNoCluster
}

// Snapshot implements PeerService.
func (s *peerService) Snapshot(g grpc.ClientStreamingServer[nodev1.SnapshotRequest, nodev1.SnapshotResponse]) error {
	if s.member() == nil {
		return errNoCluster
	}
	return s.member().transport.ServeSnapshot(g)
}

// Bootstrap implements PeerService.
func (s *peerService) Bootstrap(ctx context.Context, q *nodev1.BootstrapRequest) (*nodev1.BootstrapResponse, error) {
	return &nodev1.BootstrapResponse{}, s.boot.bootstrap(q)
}

// Join implements PeerService.
func (s *peerService) Join(ctx context.Context, q *nodev1.JoinRequest) (*nodev1.JoinResponse, error) {
	if _, err := s.authorize(q.ClusterId); err != nil {
		return nil, err
	}
	if q.Node == nil {
		return nil, status.Error(codes.InvalidArgument, "node must be set")
	}
	if !s.proc.cfg.ClusterKeys.Keys().Compatible(q.KeyCheck) {
		return nil, status.Errorf(codes.PermissionDenied, "the cluster_key of node %s differs from the cluster's",
			q.Node.Name)
	}
	return s.admit(ctx, q)
}

// Identify implements PeerService.
func (s *peerService) Identify(context.Context, *nodev1.IdentifyRequest) (*nodev1.IdentifyResponse, error) {
	id, _ := s.storage.log.Identity()
	return &nodev1.IdentifyResponse{
		ClusterId: id.ClusterID, Node: id.NodeID, Process: s.proc.id, UptimeMs: s.proc.uptimeMS(),
		GossipAddress: s.peers.gossip.Addr()}, nil
}

// Status implements PeerService.
func (s *peerService) Status(_ context.Context, q *nodev1.StatusRequest) (*nodev1.StatusResponse, error) {
	s.stop.sawStopping(q.GetStoppingNode())
	return &nodev1.StatusResponse{
		ClusterId: s.member().cluster(), Status: s.reporter.status(), KeyCheck: s.proc.cfg.ClusterKeys.Keys().Check(),
	}, nil
}

// UpdateNode implements PeerService.
func (s *peerService) UpdateNode(ctx context.Context, q *nodev1.UpdateNodeRequest) (*nodev1.UpdateNodeResponse, error) {
	mb, err := s.authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	return mb.proposer.updateNode(ctx, q)
}

// Load implements PeerService.
func (s *peerService) Load(_ context.Context, q *nodev1.LoadRequest) (*nodev1.LoadResponse, error) {
	if _, err := s.authorize(q.ClusterId); err != nil {
		return nil, err
	}
	return s.reporter.loadReport(), nil
}

// ReportExit implements PeerService. A starting node serves it too, because it already gives the evidence for which a
// peer exits.
func (s *peerService) ReportExit(_ context.Context, q *nodev1.ReportExitRequest) (*nodev1.ReportExitResponse, error) {
	m := s.maps.get()
	if m == nil {
		var err error
		if m, err = s.maps.load(); err != nil {
			return nil, errNoCluster
		}
	}
	if m.ClusterId != q.ClusterId {
		return nil, otherClusterError(m.ClusterId, q.ClusterId)
	}
	if len(q.Reason) <= maxExitReason && placement.NodeByID(m, q.Node) != nil {
		s.witness.recordExit(q)
	}
	return &nodev1.ReportExitResponse{}, nil
}

// ReportRefusal implements PeerService.
func (s *peerService) ReportRefusal(
	_ context.Context, q *nodev1.ReportRefusalRequest,
) (*nodev1.ReportRefusalResponse, error) {
	if c := s.reporter.condition(); c.NoCluster != "" || c.Removed { // diagnosis asks only members
		return nil, errNoCluster
	}
	if q.Refusal.GetName() == "" {
		return nil, status.Error(codes.InvalidArgument, "refusal.name must be set")
	}
	s.refusals.record(q.Refusal)
	return &nodev1.ReportRefusalResponse{}, nil
}

// Predecessor implements PeerService.
func (s *peerService) Predecessor(context.Context, *nodev1.PredecessorRequest) (*nodev1.PredecessorResponse, error) {
	return s.leases.predecessor(), nil
}
