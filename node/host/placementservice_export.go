package host

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/network/relay"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// predecessorCheckTimeout bounds each of the two steps with which an init checks a node of the exported cluster.
const predecessorCheckTimeout = 2 * time.Second

// ExportCluster implements PlacementService.
func (a placementService) ExportCluster(
	ctx context.Context, _ *placementv1.ExportClusterRequest,
) (*placementv1.ExportClusterResponse, error) {
	latest, err := a.GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
	if err != nil {
		return nil, err
	}
	m := latest.Map
	if latest.PossiblyStale {
		m = a.n.peers.newestMap(m)
	}
	if err := placement.CheckVersion(m); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	nodes := make([]*placementv1.NodeStatus, len(m.Nodes))
	a.refreshStatus(ctx, m, nodes)
	return &placementv1.ExportClusterResponse{
		Export: placement.Export(m, nodes, time.Now()), PossiblyStale: latest.PossiblyStale,
	}, nil
}

// checkStopped returns ABORTED if a node of the exported cluster may be running. Clients do not retry that code,
// because the wait for the leases must start over. Silence proves nothing, so this check only catches mistakes.
func (in *initializer) checkStopped(ctx context.Context, e *placementv1.ClusterExport) error {
	if len(e.NodeAddresses) > placement.MaxNodes {
		return status.Errorf(codes.InvalidArgument, "node_addresses must be at most %d", placement.MaxNodes)
	}
	conns := newPool(in.proc, e.NodeAddresses...)
	defer conns.Close()
	errs := make([]error, len(e.NodeAddresses))
	var wg sync.WaitGroup
	for i, address := range e.NodeAddresses {
		wg.Go(func() { errs[i] = checkPredecessor(ctx, conns, address, e.ClusterId) })
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return status.Errorf(codes.Aborted, "cluster %s must be stopped first, but %v", e.ClusterId, err)
		}
	}
	return status.FromContextError(ctx.Err()).Err()
}

// checkPredecessor returns an error if a process accepts connections at address, unless it proves to be outside the
// given cluster. A node that is paused, or has certificates of another CA, accepts connections but does not respond.
func checkPredecessor(ctx context.Context, conns *relay.Pool, address, cluster string) error {
	c, err := (&net.Dialer{Timeout: predecessorCheckTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil
	}
	_ = c.Close()
	ctx, cancel := context.WithTimeout(ctx, predecessorCheckTimeout)
	defer cancel()
	switch r, err := nodev1.NewPeerServiceClient(conns.Conn(address)).Identify(ctx, &nodev1.IdentifyRequest{}); {
	case err != nil:
		return errors.New("an unidentified process listens at its node address " + address +
			"; if that is another program, delete the address from the export")
	case r.ClusterId == cluster:
		return errors.New("its node at " + address + " is running")
	}
	return nil
}
