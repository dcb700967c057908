package startup

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/relay"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/reason"
)

// predecessorTimeout bounds an init's wait for the lease files of the other nodes.
const predecessorTimeout = 10 * time.Second

// predecessorCheckTimeout bounds each of the two steps with which an init checks a node of the exported cluster.
const predecessorCheckTimeout = 2 * time.Second

// checkStopped returns ABORTED if a node of the exported cluster may be running. Clients do not retry that code,
// because the wait for the leases must start over. Silence proves nothing, so this check only catches mistakes.
func (in *Initializer) checkStopped(ctx context.Context, e *placementv1.ClusterExport) error {
	if len(e.NodeAddresses) > placement.MaxNodes {
		return status.Errorf(codes.InvalidArgument, "node_addresses must be at most %d", placement.MaxNodes)
	}
	conns := directory.NewPool(in.Proc, e.NodeAddresses...)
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

// checkPredecessors returns a number above the fencing tokens of the clusters in the lease files of the given nodes,
// and the time by the clocks of those nodes. Unless this is a dry run, it fails while the leases can be valid.
func (in *Initializer) checkPredecessors(
	ctx context.Context, nodes []*placementv1.Node, dry bool,
) (bound uint64, now time.Time, _ error) {
	ctx, cancel := context.WithTimeout(ctx, predecessorTimeout)
	defer cancel()
	conns := directory.NewPool(in.Proc)
	defer conns.Close()
	responses, errs := make([]*nodev1.PredecessorResponse, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			peer := nodev1.NewPeerServiceClient(conns.Conn(n.Address))
			responses[i], errs[i] = peer.Predecessor(ctx, &nodev1.PredecessorRequest{})
		})
	}
	wg.Wait()
	clocks := []time.Time{in.Proc.Config.Wall()}
	for i, r := range responses {
		if r.GetUnixMs() != 0 && nodes[i].Address != in.Proc.Address {
			clocks = append(clocks, time.UnixMilli(r.UnixMs))
		}
		switch bound = max(bound, r.GetTokenBound()); {
		case errs[i] != nil && in.Proc.Config.LeaseFile != "":
			return 0, now, status.Errorf(codes.Unavailable,
				"node %s (%s) does not respond; fix that and rerun the init: %s",
				nodes[i].Name, nodes[i].Address, status.Convert(errs[i]).Message())
		case r.GetLiveLeases() != "" && !dry:
			return 0, now, reason.Error(codes.FailedPrecondition, reason.EarlierLeases, r.LiveLeases)
		}
	}
	return bound, placement.ClusterTime(clocks), nil
}
