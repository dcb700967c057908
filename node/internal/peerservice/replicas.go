package peerservice

import (
	"cmp"
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// callWorker passes c to the local replica of its shard, for a node of the given cluster.
func (s *Service) callWorker(ctx context.Context, clusterID string, c worker.Call) (worker.CallResult, error) {
	mb, err := s.Authorize(clusterID)
	if err != nil {
		return worker.CallResult{}, err
	}
	r, err := mb.Workers.Call(ctx, c)
	return r, cmp.Or(err, peerrpc.Error(c.Shard, r))
}

// SetMembers implements PeerService.
func (s *Service) SetMembers(ctx context.Context, q *nodev1.SetMembersRequest) (*nodev1.SetMembersResponse, error) {
	r, err := s.callWorker(ctx, q.ClusterId, worker.Call{Shard: shard.ID(q.Shard), SetMembers: q})
	for _, m := range r.Members.GetMembers() {
		m.SnapshotBytes = s.Member().Transport.SnapshotBytes(worker.NodeID(m.Node))
	}
	return r.Members, err
}

// DriveMigration implements PeerService.
func (s *Service) DriveMigration(
	ctx context.Context, q *nodev1.DriveMigrationRequest,
) (*nodev1.DriveMigrationResponse, error) {
	m := cmp.Or(q.Migration, new(placementv1.Migration))
	leading, _ := placement.LeadingShard(m)
	r, err := s.callWorker(ctx, q.ClusterId, worker.Call{Shard: shard.ID(leading), DriveMigration: m})
	return r.Migration, err
}

// MigrationStep implements PeerService.
func (s *Service) MigrationStep(
	ctx context.Context, q *nodev1.MigrationStepRequest,
) (*nodev1.MigrationStepResponse, error) {
	step, err := peerrpc.DecodeStep(q)
	if err != nil {
		return nil, err
	}
	r, err := s.callWorker(ctx, q.ClusterId, step)
	if err != nil {
		return nil, err
	}
	return peerrpc.EncodeStepResult(step.Shard, r)
}

// countBatchSize is the number of lock records that CountNames scans between two worker steps, in about a millisecond.
const countBatchSize = 8192

// CountNames implements PeerService.
func (s *Service) CountNames(ctx context.Context, q *nodev1.CountNamesRequest) (*nodev1.CountNamesResponse, error) {
	mb, err := s.Authorize(q.ClusterId)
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
		if !mb.Workers.Inspect(id, func(w *worker.Worker) {
			m := w.Machine(id)
			if st, _ = w.Status(id); m == nil || !st.Ready {
				return
			}
			if m != scanned { // the first batch, or a snapshot has replaced the state machine
				scanned, tally = m, shard.NewTally(names)
			}
			done = m.ScanTally(tally, countBatchSize)
		}) {
			return nil, process.ErrStopping
		}
		if !st.Ready {
			return nil, nodev1.NotLeader(&nodev1.LeaderHint{Shard: q.Shard, Term: st.Term, Node: uint64(st.Leader)})
		}
	}
	return &nodev1.CountNamesResponse{Names: tally.Names, Holds: tally.Holds, Waits: tally.Waits}, nil
}

// HashReplica implements PeerService. The worker only takes a view of the state, which is hashed on this goroutine.
func (s *Service) HashReplica(
	ctx context.Context, q *nodev1.HashReplicaRequest,
) (*nodev1.HashReplicaResponse, error) {
	mb, err := s.Authorize(q.ClusterId)
	if err != nil {
		return nil, err
	}
	id := shard.ID(q.Shard)
	view, applied, err := mb.Workers.Capture(ctx, id, q.Replica, q.Index)
	if view == nil {
		resp := &nodev1.HashReplicaResponse{AppliedIndex: applied}
		mb.Workers.Inspect(id, func(w *worker.Worker) {
			if m := w.Machine(id); m != nil && q.Index == 0 {
				resp.AppliedIndex, resp.Owns = m.Applied(), placement.EncodeSelectors(m.Selectors())
			}
		})
		return resp, err
	}
	defer view.Close()
	if hook := s.Proc.Config.BeforeHash; hook != nil {
		hook()
	}
	s.hashing.Lock()
	defer s.hashing.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	if err := s.Storage.Verify(ctx, id); err != nil {
		return nil, status.Errorf(codes.DataLoss, "the node could not restart from its disk, so replace it: %v", err)
	}
	return &nodev1.HashReplicaResponse{Hash: new(view.Hash())}, nil
}
