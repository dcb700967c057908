package mapsync

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver"
)

// Proposer proposes map changes to the local replica of the meta shard.
type Proposer struct {
	// Process is the random ID of this process.
	Process uint64
	Log     *slog.Logger
	Maps    *storage.Maps
	Peers   *directory.Directory
	Leaders *workerpool.Leaders
	Workers *workerpool.Pool
}

// Propose commits c and returns the resulting map. It returns driver.ErrNotLeader, INVALID_ARGUMENT if c violates a
// placement rule, ABORTED if it conflicts with another admin's change, and UNAVAILABLE after overload or an ambiguous
// result.
func (p *Proposer) Propose(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
	if !p.Leaders.Get(0).Ready {
		return nil, driver.ErrNotLeader
	}
	switch c := c.(type) {
	case *placementv1.AddNodeCommand:
		if placement.NodeByNonce(p.Maps.Get(), c.Node.JoinNonce) == nil { // not a retried join
			p.reclaimAddress(ctx, c.Node.Address, 0)
		}
	case *placementv1.UpdateNodeCommand:
		// A node that cannot be polled would leave and return for ever.
		if placement.AbsentNode(p.Maps.Get(), c.Node) != nil && !p.respondsAt(ctx, c.GetAddress(), c.Node) {
			return nil, status.Errorf(codes.FailedPrecondition, "the meta shard's leader cannot reach this node at "+
				"%s, so it cannot return to the cluster: check its advertised address and the firewall", c.GetAddress())
		}
		p.reclaimAddress(ctx, c.GetAddress(), c.Node)
	}
	entry := driver.RequestOf(ctx).Entry(c)
	entry.Proposer = p.Process
	if placement.VersionOf(p.Maps.Get()) >= placement.TeamsVersion {
		entry.UnixMs = time.Now().UnixMilli()
	}
	done, err := p.Workers.Call(ctx, worker.Call{Propose: entry})
	switch {
	case err != nil:
		return nil, err
	case done.Err == nil:
		return done.Map, nil
	case errors.Is(done.Err, worker.ErrNotLeader):
		return nil, driver.ErrNotLeader
	case errors.Is(done.Err, worker.ErrOutcomeUnknown), errors.Is(done.Err, worker.ErrOverloaded):
		return nil, status.Error(codes.Unavailable, done.Err.Error())
	}
	return nil, driver.ErrorOf(done.Err)
}

// UpdateNode proposes the change of a node's entry. Its errors are those of Propose.
func (p *Proposer) UpdateNode(ctx context.Context, q *nodev1.UpdateNodeRequest) (*nodev1.UpdateNodeResponse, error) {
	_, err := p.Propose(ctx, cmp.Or(q.Update, new(placementv1.UpdateNodeCommand)))
	return &nodev1.UpdateNodeResponse{}, err
}

// respondsAt reports whether the node with the given ID listens on address.
func (p *Proposer) respondsAt(ctx context.Context, address string, node uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := nodev1.NewPeerServiceClient(p.Peers.Conns.Conn(address)).Status(ctx, &nodev1.StatusRequest{})
	return err == nil && r.Status.GetNode() == node
}

// reclaimAddress removes an address from the node that the map lists there, if a call confirms that another node now
// listens on the address. The last argument is the ID of that other node, or 0 for a joining node. An address changes
// hands when a wiped machine rejoins or container addresses are reused. The previous owner gets a placeholder until it
// reports its new address.
func (p *Proposer) reclaimAddress(ctx context.Context, address string, claimant uint64) {
	m := p.Maps.Get()
	i := slices.IndexFunc(m.GetNodes(), func(o *placementv1.Node) bool {
		return o.Address == address && o.Id != claimant
	})
	if i < 0 {
		return
	}
	old := m.Nodes[i]
	if !p.respondsAt(ctx, address, claimant) {
		return // the proposal will be rejected as a duplicate address
	}
	_, err := p.Propose(ctx, &placementv1.UpdateNodeCommand{
		Node: old.Id, Address: new(placement.PlaceholderAddress(old.Id)), HttpAddress: new(""), GatewayAddress: new(""),
	})
	p.Log.Info("clearing a node's address because another node now uses it",
		"node", old.Name, "address", address, "error", err)
}
