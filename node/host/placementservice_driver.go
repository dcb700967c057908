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

// newDriver connects a placement driver to the node. Its calls to the local node bypass gRPC.
func newDriver(n *Node) *driver.Driver {
	poll := peerCall(n, peerService.Load, nodev1.PeerServiceClient.Load)
	env := driver.Env{
		Term: n.leaders.metaTerm,
		Map:  n.maps.watch,
		Propose: func(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
			if mb := n.member.Load(); mb != nil {
				return mb.proposer.propose(ctx, c)
			}
			return nil, driver.ErrNotLeader
		},
		Load: func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error) {
			return poll(ctx, node, &nodev1.LoadRequest{ClusterId: n.clusterID()})
		},
		SetMembers:     peerCall(n, peerService.SetMembers, nodev1.PeerServiceClient.SetMembers),
		DriveMigration: peerCall(n, peerService.DriveMigration, nodev1.PeerServiceClient.DriveMigration),
		CountNames:     peerCall(n, peerService.CountNames, nodev1.PeerServiceClient.CountNames),
		Transfer: func(ctx context.Context, node uint64, q *placementv1.TransferLeaderRequest) error {
			if worker.NodeID(node) == n.member.Load().node {
				_, err := n.member.Load().workers.transferLeader(ctx, q)
				return err
			}
			client := placementv1.NewPlacementServiceClient(n.peers.connByID(node))
			_, err := client.TransferLeader(markForwarded(ctx), q)
			return err
		},
		ClusterStatus: placementService{n: n}.ClusterStatus,
		Logger:        n.proc.log,
	}
	if n.proc.cfg.driverHook != nil {
		n.proc.cfg.driverHook(&env)
	}
	return driver.New(env)
}

// peerCall returns a function that calls one PeerService method on any node. It uses localCall for this node and
// remoteCall, over gRPC, for the others.
func peerCall[Q, R any](n *Node, localCall func(peerService, context.Context, Q) (R, error),
	remoteCall func(nodev1.PeerServiceClient, context.Context, Q, ...grpc.CallOption) (R, error),
) driver.PeerCall[Q, R] {
	return func(ctx context.Context, node uint64, q Q) (R, error) {
		if worker.NodeID(node) == n.member.Load().node {
			return localCall(peerService{n: n}, ctx, q)
		}
		return remoteCall(nodev1.NewPeerServiceClient(n.peers.connByID(node)), ctx, q)
	}
}
