package peerservice

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/member"
	"github.com/mortise-lock/mortise/node/internal/nodestatus"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/rollback"
	"github.com/mortise-lock/mortise/node/internal/startup"
	"github.com/mortise-lock/mortise/node/internal/stopwait"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/placement"
)

// Service implements PeerService, the calls between nodes. Its exported fields must be set before it serves.
type Service struct {
	nodev1.UnimplementedPeerServiceServer
	Proc     *process.Process
	Storage  *storage.Dir
	Maps     *storage.Maps
	Peers    *directory.Directory
	Refusals *directory.Refusals
	Witness  *rollback.Witness
	Leases   *rollback.LeaseFile
	Boot     *startup.Bootstrapper
	Reporter *nodestatus.Reporter
	Stop     *stopwait.Waiter
	Member   func() *member.Member
	// Admit adds a node to the cluster, on the meta shard's leader.
	Admit func(context.Context, *nodev1.JoinRequest) (*nodev1.JoinResponse, error)

	// hashing limits the hashing of states to one core.
	hashing sync.Mutex
}

// Authorize returns the node's member state, or PERMISSION_DENIED if it belongs to another cluster than the caller.
func (s *Service) Authorize(clusterID string) (*member.Member, error) {
	mb := s.Member()
	switch {
	case mb == nil:
		return nil, process.ErrNoCluster
	case mb.ClusterID != clusterID:
		return nil, otherClusterError(mb.ClusterID, clusterID)
	}
	return mb, nil
}

func otherClusterError(own, caller string) error {
	return status.Errorf(codes.PermissionDenied, "this node belongs to cluster %q, not %q", own, caller)
}

// Raft implements PeerService.
func (s *Service) Raft(g grpc.BidiStreamingServer[nodev1.RaftRequest, nodev1.RaftResponse]) error {
	if mb := s.Member(); mb != nil {
		return mb.Transport.ServeRaft(g)
	}
	if id := s.Proc.Identity.Load(); id != nil {
		return transport.ServeLastSeen(g, id.ClusterID, id.NodeID, s.Witness)
	}
	return process.ErrNoCluster
}

// Snapshot implements PeerService.
func (s *Service) Snapshot(g grpc.ClientStreamingServer[nodev1.SnapshotRequest, nodev1.SnapshotResponse]) error {
	if s.Member() == nil {
		return process.ErrNoCluster
	}
	return s.Member().Transport.ServeSnapshot(g)
}

// Bootstrap implements PeerService.
func (s *Service) Bootstrap(ctx context.Context, q *nodev1.BootstrapRequest) (*nodev1.BootstrapResponse, error) {
	return &nodev1.BootstrapResponse{}, s.Boot.Bootstrap(q)
}

// Join implements PeerService.
func (s *Service) Join(ctx context.Context, q *nodev1.JoinRequest) (*nodev1.JoinResponse, error) {
	if _, err := s.Authorize(q.ClusterId); err != nil {
		return nil, err
	}
	if q.Node == nil {
		return nil, status.Error(codes.InvalidArgument, "node must be set")
	}
	if !s.Proc.Config.ClusterKeys.Keys().Compatible(q.KeyCheck) {
		return nil, status.Errorf(codes.PermissionDenied, "the cluster_key of node %s differs from the cluster's",
			q.Node.Name)
	}
	return s.Admit(ctx, q)
}

// Identify implements PeerService.
func (s *Service) Identify(context.Context, *nodev1.IdentifyRequest) (*nodev1.IdentifyResponse, error) {
	id, _ := s.Storage.Log.Identity()
	return &nodev1.IdentifyResponse{
		ClusterId: id.ClusterID, Node: id.NodeID, Process: s.Proc.ID, UptimeMs: s.Proc.UptimeMS(),
		GossipAddress: s.Peers.Gossip.Addr(), Lineage: s.Maps.Newest().GetLineage(),
		UnixMs: s.Proc.Config.Wall().UnixMilli(), MetaLeaderlessMs: s.Peers.LastLeaders.MetaLeaderlessMS(),
	}, nil
}

// Status implements PeerService.
func (s *Service) Status(_ context.Context, q *nodev1.StatusRequest) (*nodev1.StatusResponse, error) {
	s.Stop.SawStopping(q.GetStoppingNode())
	return &nodev1.StatusResponse{
		ClusterId: s.Member().Cluster(), Status: s.Reporter.Status(),
		KeyCheck: s.Proc.Config.ClusterKeys.Keys().Check(),
	}, nil
}

// UpdateNode implements PeerService.
func (s *Service) UpdateNode(ctx context.Context, q *nodev1.UpdateNodeRequest) (*nodev1.UpdateNodeResponse, error) {
	mb, err := s.Authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	return mb.Proposer.UpdateNode(ctx, q)
}

// Load implements PeerService.
func (s *Service) Load(_ context.Context, q *nodev1.LoadRequest) (*nodev1.LoadResponse, error) {
	if _, err := s.Authorize(q.ClusterId); err != nil {
		return nil, err
	}
	return s.Reporter.LoadReport(), nil
}

// ReportExit implements PeerService. A starting node serves it too, because it already gives the evidence for which a
// peer exits.
func (s *Service) ReportExit(_ context.Context, q *nodev1.ReportExitRequest) (*nodev1.ReportExitResponse, error) {
	m := s.Maps.Get()
	if m == nil {
		var err error
		if m, err = s.Maps.Load(); err != nil {
			return nil, process.ErrNoCluster
		}
	}
	if m.ClusterId != q.ClusterId {
		return nil, otherClusterError(m.ClusterId, q.ClusterId)
	}
	if len(q.Reason) <= directory.MaxExitReason && placement.NodeByID(m, q.Node) != nil {
		s.Witness.RecordExit(q)
	}
	return &nodev1.ReportExitResponse{}, nil
}

// ReportRefusal implements PeerService.
func (s *Service) ReportRefusal(
	_ context.Context, q *nodev1.ReportRefusalRequest,
) (*nodev1.ReportRefusalResponse, error) {
	if c := s.Reporter.Condition(); c.NoCluster != "" || c.Removed { // diagnosis asks only members
		return nil, process.ErrNoCluster
	}
	if q.Refusal.GetName() == "" {
		return nil, status.Error(codes.InvalidArgument, "refusal.name must be set")
	}
	s.Refusals.Record(q.Refusal)
	return &nodev1.ReportRefusalResponse{}, nil
}

// Predecessor implements PeerService.
func (s *Service) Predecessor(context.Context, *nodev1.PredecessorRequest) (*nodev1.PredecessorResponse, error) {
	r := s.Leases.Predecessor()
	r.UnixMs = s.Proc.Config.Wall().UnixMilli()
	return r, nil
}
