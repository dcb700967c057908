package host

import (
	"context"

	"google.golang.org/grpc"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver"
)

// connectDriver creates the placement driver. Its calls to this node go to local, and bypass gRPC.
func (a *placementService) connectDriver(local nodev1.PeerServiceServer) {
	poll := peerCall(a, local.Load, nodev1.PeerServiceClient.Load)
	env := driver.Env{
		Term: a.leaders.metaTerm,
		Map:  a.maps.watch,
		Propose: func(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
			if mb := a.member(); mb != nil {
				return mb.proposer.propose(ctx, c)
			}
			return nil, driver.ErrNotLeader
		},
		Load: func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error) {
			return poll(ctx, node, &nodev1.LoadRequest{ClusterId: a.member().cluster()})
		},
		SetMembers:     peerCall(a, local.SetMembers, nodev1.PeerServiceClient.SetMembers),
		DriveMigration: peerCall(a, local.DriveMigration, nodev1.PeerServiceClient.DriveMigration),
		CountNames:     peerCall(a, local.CountNames, nodev1.PeerServiceClient.CountNames),
		Transfer: func(ctx context.Context, node uint64, q *placementv1.TransferLeaderRequest) error {
			if worker.NodeID(node) == a.member().node {
				_, err := a.member().workers.transferLeader(ctx, q)
				return err
			}
			client := placementv1.NewPlacementServiceClient(a.peers.connByID(node))
			_, err := client.TransferLeader(markForwarded(ctx), q)
			return err
		},
		ClusterStatus: a.ClusterStatus,
		Logger:        a.proc.log,
	}
	if a.proc.cfg.driverHook != nil {
		a.proc.cfg.driverHook(&env)
	}
	a.Driver = driver.New(env)
}

// peerCall returns a function that calls one PeerService method on any node. It uses localCall for this node and
// remoteCall, over gRPC, for the others.
func peerCall[Q, R any](a *placementService, localCall func(context.Context, Q) (R, error),
	remoteCall func(nodev1.PeerServiceClient, context.Context, Q, ...grpc.CallOption) (R, error),
) driver.PeerCall[Q, R] {
	return func(ctx context.Context, node uint64, q Q) (R, error) {
		if worker.NodeID(node) == a.member().node {
			return localCall(ctx, q)
		}
		return remoteCall(nodev1.NewPeerServiceClient(a.peers.connByID(node)), ctx, q)
	}
}
