package host

import (
	"context"

	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var (
	errNoCluster = reason.Error(codes.Unavailable, reason.NotInitialized,
		"this node belongs to no cluster yet: run mortise server init")
	errStopping = status.Error(codes.Unavailable, "this node is stopping")
)

// peerService implements PeerService, the calls between nodes.
type peerService struct {
	nodev1.UnimplementedPeerServiceServer
	n *Node
}

// authorize returns the node's member state, or PERMISSION_DENIED unless it belongs to the caller's cluster.
func (s peerService) authorize(clusterID string) (*member, error) {
	if mb := s.n.member.Load(); mb != nil && mb.clusterID == clusterID {
		return mb, nil
	}
	return nil, status.Errorf(codes.PermissionDenied, "this node belongs to cluster %q, not %q",
		s.n.clusterID(), clusterID)
}

// Raft implements PeerService.
func (s peerService) Raft(g grpc.BidiStreamingServer[nodev1.RaftRequest, nodev1.RaftResponse]) error {
	if s.n.member.Load() == nil {
		return errNoCluster
	}
	return s.n.member.Load().transport.ServeRaft(g)
}

// Snapshot implements PeerService.
func (s peerService) Snapshot(g grpc.ClientStreamingServer[nodev1.SnapshotRequest, nodev1.SnapshotResponse]) error {
	if s.n.member.Load() == nil {
		return errNoCluster
	}
	return s.n.member.Load().transport.ServeSnapshot(g)
}

// Bootstrap implements PeerService.
func (s peerService) Bootstrap(ctx context.Context, q *nodev1.BootstrapRequest) (*nodev1.BootstrapResponse, error) {
	if err := s.n.boot.bootstrap(q); err != nil {
		return nil, err
	}
	return &nodev1.BootstrapResponse{}, nil
}

// ReportFastNames implements PeerService.
func (s peerService) ReportFastNames(
	ctx context.Context, q *nodev1.ReportFastNamesRequest,
) (*nodev1.ReportFastNamesResponse, error) {
	if _, err := s.authorize(q.ClusterId); err != nil {
		return nil, err
	}
	return callMetaLeader(ctx, s.n, q, (*driver.Driver).ReportFastNames, nodev1.NewPeerServiceClient,
		nodev1.PeerServiceClient.ReportFastNames)
}

// Join implements PeerService.
func (s peerService) Join(ctx context.Context, q *nodev1.JoinRequest) (*nodev1.JoinResponse, error) {
	if s.n.member.Load() == nil {
		return nil, errNoCluster
	}
	if _, err := s.authorize(q.ClusterId); err != nil {
		return nil, err
	}
	if !s.n.proc.cfg.ClusterKeys.Keys().Compatible(q.KeyCheck) {
		return nil, status.Errorf(codes.PermissionDenied, "the cluster_key of node %s differs from the cluster's",
			q.Name)
	}
	return callMetaLeader(ctx, s.n, q, (*driver.Driver).Join, nodev1.NewPeerServiceClient,
		nodev1.PeerServiceClient.Join)
}

// Identify implements PeerService.
func (s peerService) Identify(context.Context, *nodev1.IdentifyRequest) (*nodev1.IdentifyResponse, error) {
	id, _ := s.n.storage.log.Identity()
	return &nodev1.IdentifyResponse{
		ClusterId: id.ClusterID, Node: id.NodeID, Process: s.n.proc.id, UptimeMs: s.n.proc.uptimeMS()}, nil
}

// Status implements PeerService.
func (s peerService) Status(context.Context, *nodev1.StatusRequest) (*nodev1.StatusResponse, error) {
	return &nodev1.StatusResponse{ClusterId: s.n.clusterID(), Status: s.n.status()}, nil
}

// Report implements PeerService.
func (s peerService) Report(ctx context.Context, q *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	mb, err := s.authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	return mb.proposer.updateAddresses(ctx, q)
}

// Load implements PeerService.
func (s peerService) Load(_ context.Context, q *nodev1.LoadRequest) (*nodev1.LoadResponse, error) {
	if s.n.member.Load() == nil {
		return nil, errNoCluster
	}
	if _, err := s.authorize(q.ClusterId); err != nil {
		return nil, err
	}
	return s.n.loadReport(), nil
}

// SetMembers implements PeerService.
func (s peerService) SetMembers(ctx context.Context, q *nodev1.SetMembersRequest) (*nodev1.SetMembersResponse, error) {
	mb, err := s.authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	result, err := callWorker[worker.MembersSet](ctx, mb.workers, shard.ID(q.Shard), func(id uint64, in *worker.Input) {
		in.SetMembers = append(in.SetMembers, peerrpc.SetMembersInput(id, q))
	})
	if err != nil {
		return nil, err
	}
	return peerrpc.SetMembersResponse(q, result)
}

// DriveMigration implements PeerService.
func (s peerService) DriveMigration(
	ctx context.Context, q *nodev1.DriveMigrationRequest,
) (*nodev1.DriveMigrationResponse, error) {
	mb, err := s.authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	leading, _ := placement.LeadingShard(q.Migration)
	result, err := callWorker[worker.MigrationProgress](ctx, mb.workers, shard.ID(leading),
		func(id uint64, in *worker.Input) {
			in.DriveMigration = append(in.DriveMigration, peerrpc.DriveMigrationInput(id, q.Migration))
		})
	if err != nil {
		return nil, err
	}
	return peerrpc.DriveMigrationResponse(q.Migration, result)
}

// MigrationStep implements PeerService.
func (s peerService) MigrationStep(
	ctx context.Context, q *nodev1.MigrationStepRequest,
) (*nodev1.MigrationStepResponse, error) {
	mb, err := s.authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	step, err := peerrpc.DecodeStep(q)
	if err != nil {
		return nil, err
	}
	return peerrpc.EncodeStepResult(step.Shard, mb.workers.migrationStep(ctx, step))
}

// countBatchSize is the number of lock records that CountNames scans between two worker steps, in about a millisecond.
const countBatchSize = 8192

// CountNames implements PeerService.
func (s peerService) CountNames(ctx context.Context, q *nodev1.CountNamesRequest) (*nodev1.CountNamesResponse, error) {
	if s.n.member.Load() == nil {
		return nil, errNoCluster
	}
	mb, err := s.authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	id, names := shard.ID(q.Shard), placement.DecodeSelectors(q.Names)
	for _, sel := range names {
		if err := sel.Validate(); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "names: %v", err)
		}
	}
	var tally *shard.Tally
	var scanned *shard.Machine
	for done := false; !done; {
		if err := ctx.Err(); err != nil {
			return nil, status.FromContextError(err).Err()
		}
		var st worker.Status
		if !mb.workers.Inspect(id, func(w *worker.Worker) {
			m := w.Machine(id)
			if st, _ = w.Status(id); m == nil || !st.Ready {
				return
			}
			if m != scanned { // the first batch, or a snapshot has replaced the state machine
				scanned, tally = m, shard.NewTally(names)
			}
			done = m.ScanTally(tally, countBatchSize)
		}) {
			return nil, errStopping
		}
		if !st.Ready {
			return nil, peerrpc.NotLeader(&nodev1.LeaderHint{Shard: q.Shard, Term: st.Term, Node: uint64(st.Leader)})
		}
	}
	return &nodev1.CountNamesResponse{Names: tally.Names, Holds: tally.Holds, Waits: tally.Waits}, nil
}
