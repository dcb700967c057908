package host

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// mapProposer proposes map changes to the local replica of the meta shard.
type mapProposer struct {
	log     *slog.Logger
	maps    *mapStore
	peers   *peerDirectory
	leaders *leaderTable
	workers *workerPool
}

// propose commits c and returns the resulting map. It returns FAILED_PRECONDITION if this node is not the leader,
// INVALID_ARGUMENT if c violates a placement rule, ABORTED if it expects other settings, and UNAVAILABLE after
// overload or an ambiguous result.
func (p *mapProposer) propose(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
	if !p.leaders.get(0).Ready {
		return nil, status.Error(codes.FailedPrecondition, "this node does not lead the meta shard")
	}
	if err := placement.CheckEnabled(p.maps.get(), c); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	switch c := c.(type) {
	case placement.AddNode:
		if placement.NodeByNonce(p.maps.get(), c.Nonce) == nil { // not a retried join
			p.reclaimAddress(ctx, c.Address, 0)
		}
	case placement.UpdateNode:
		p.reclaimAddress(ctx, *cmp.Or(c.Address, new(string)), c.Node)
	}
	done, err := callWorker[worker.MapProposed](ctx, p.workers, 0, func(id uint64, in *worker.Input) {
		in.MapProposals = append(in.MapProposals, worker.MapProposal{ID: id, Data: placement.EncodeCommand(c)})
	})
	switch {
	case err != nil:
		return nil, err
	case done.Err == nil:
		return done.Map, nil
	case errors.Is(done.Err, worker.ErrNotLeader):
		return nil, status.Error(codes.FailedPrecondition, done.Err.Error())
	case errors.Is(done.Err, worker.ErrOutcomeUnknown), errors.Is(done.Err, worker.ErrOverloaded):
		return nil, status.Error(codes.Unavailable, done.Err.Error())
	case errors.Is(done.Err, placement.ErrSettingsChanged):
		return nil, status.Error(codes.Aborted, done.Err.Error())
	default:
		return nil, status.Error(codes.InvalidArgument, done.Err.Error())
	}
}

func (p *mapProposer) updateAddresses(ctx context.Context, q *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	m, err := p.propose(ctx, placement.UpdateNode{
		Node: q.Node, Address: &q.Address, HTTPAddress: &q.HttpAddress, GatewayAddress: &q.GatewayAddress,
	})
	if err != nil {
		return nil, err
	}
	return &nodev1.ReportResponse{Generation: m.Generation}, nil
}

// reclaimAddress removes an address from the node that the map lists there, if a probe confirms that the claimant now
// listens on it. The claimant is a node ID, or 0 for a joining node. This happens when a wiped machine rejoins or
// container addresses are reused. The previous owner gets a placeholder until it reports its new address.
func (p *mapProposer) reclaimAddress(ctx context.Context, address string, claimant uint64) {
	m := p.maps.get()
	i := slices.IndexFunc(m.GetNodes(), func(o *placementv1.Node) bool {
		return o.Address == address && o.Id != claimant
	})
	if i < 0 {
		return
	}
	old := m.Nodes[i]
	probeCtx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := nodev1.NewPeerServiceClient(p.peers.conns.Conn(address)).Status(probeCtx, &nodev1.StatusRequest{})
	if err != nil || r.Status.GetNode() != claimant {
		return // the proposal will be rejected as a duplicate address
	}
	_, err = p.propose(ctx, placement.UpdateNode{
		Node: old.Id, Address: new(placement.PlaceholderAddress(old.Id)), HTTPAddress: new(""), GatewayAddress: new(""),
	})
	p.log.Info("clearing a node's address because another node now uses it",
		"node", old.Name, "address", address, "error", err)
}
