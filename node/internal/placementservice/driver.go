package placementservice

import (
	"context"

	"google.golang.org/grpc"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver"
)

// ConnectDriver creates the placement driver. Its calls to this node go to local, and bypass gRPC.
func (a *Service) ConnectDriver(local nodev1.PeerServiceServer) {
	poll := peerCall(a, local.Load, nodev1.PeerServiceClient.Load)
	env := driver.Env{
		Term: a.Leaders.MetaTerm,
		Map:  a.Maps.Watch,
		Propose: func(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
			if mb := a.Member(); mb != nil {
				return mb.Proposer.Propose(ctx, c)
			}
			return nil, driver.ErrNotLeader
		},
		Load: func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error) {
			return poll(ctx, node, &nodev1.LoadRequest{ClusterId: a.Member().Cluster()})
		},
		SetMembers:     peerCall(a, local.SetMembers, nodev1.PeerServiceClient.SetMembers),
		DriveMigration: peerCall(a, local.DriveMigration, nodev1.PeerServiceClient.DriveMigration),
		CountNames:     peerCall(a, local.CountNames, nodev1.PeerServiceClient.CountNames),
		Transfer: func(ctx context.Context, node uint64, q *placementv1.TransferLeaderRequest) error {
			if worker.NodeID(node) == a.Member().Node {
				_, err := a.Member().Workers.TransferLeader(ctx, q)
				return err
			}
			client := placementv1.NewPlacementServiceClient(a.Peers.ConnByID(node))
			_, err := client.TransferLeader(directory.MarkForwarded(ctx), q)
			return err
		},
		ClusterStatus: a.ClusterStatus,
		Logger:        a.Proc.Log,
	}
	if a.Proc.Config.DriverHook != nil {
		a.Proc.Config.DriverHook(&env)
	}
	a.Driver = driver.New(env)
}

// peerCall returns a function that calls one PeerService method on any node. It uses localCall for this node and
// remoteCall, over gRPC, for the others.
func peerCall[Q, R any](a *Service, localCall func(context.Context, Q) (R, error),
	remoteCall func(nodev1.PeerServiceClient, context.Context, Q, ...grpc.CallOption) (R, error),
) driver.PeerCall[Q, R] {
	return func(ctx context.Context, node uint64, q Q) (R, error) {
		if worker.NodeID(node) == a.Member().Node {
			return localCall(ctx, q)
		}
		return remoteCall(nodev1.NewPeerServiceClient(a.Peers.ConnByID(node)), ctx, q)
	}
}
