package host

import (
	"context"

	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement/load"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// newDriver makes the driver of this node, which places shards while the node leads
// the meta shard.
func (n *Node) newDriver(id uint64) *driver.Driver {
	env := driver.Env{
		Node: id,
		Term: func() uint64 {
			if l := n.leaders.get(0); l.Ready {
				return l.Term
			}
			return 0
		},
		Map:     n.watchMap,
		Propose: n.proposeMap,
		Load: func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error) {
			if node == id {
				return n.load(), nil
			}
			c, err := n.peerClient(node)
			if err != nil {
				return nil, err
			}
			return c.Load(ctx, &nodev1.LoadRequest{ClusterId: n.clusterID()})
		},
		SetMembers: func(ctx context.Context, node uint64, q *nodev1.SetMembersRequest) (*nodev1.SetMembersResponse, error) {
			if node == id {
				return n.setMembers(ctx, q)
			}
			c, err := n.peerClient(node)
			if err != nil {
				return nil, err
			}
			return c.SetMembers(ctx, q)
		},
		DriveMigration: func(ctx context.Context, node uint64, q *nodev1.DriveMigrationRequest) (*nodev1.DriveMigrationResponse, error) {
			if node == id {
				return n.moveNames(ctx, q)
			}
			c, err := n.peerClient(node)
			if err != nil {
				return nil, err
			}
			return c.DriveMigration(ctx, q)
		},
		CountNames: func(ctx context.Context, node uint64, q *nodev1.CountNamesRequest) (*nodev1.CountNamesResponse, error) {
			if node == id {
				return n.countNames(ctx, q)
			}
			c, err := n.peerClient(node)
			if err != nil {
				return nil, err
			}
			return c.CountNames(ctx, q)
		},
		Transfer: func(ctx context.Context, node uint64, shard uint32, to uint64) error {
			q := &placementv1.TransferLeaderRequest{Shard: shard, ToNode: to}
			if node == id {
				_, err := n.transfer(ctx, q)
				return err
			}
			p := nodeOf(n.placed.Load(), node)
			if p == nil {
				return noSuchPeer(node)
			}
			ctx = metadata.AppendToOutgoingContext(ctx, hopKey, "1")
			_, err := placementv1.NewPlacementServiceClient(n.peers.get(n.addressOf(p))).TransferLeader(ctx, q)
			return err
		},
		Logger: n.log,
	}
	if n.cfg.drive != nil {
		n.cfg.drive(&env)
	}
	return driver.New(env)
}

func noSuchPeer(node uint64) error {
	return status.Errorf(codes.Unavailable, "node %d is not in the placement map", node)
}

func (n *Node) peerClient(node uint64) (nodev1.PeerServiceClient, error) {
	p := nodeOf(n.placed.Load(), node)
	if p == nil {
		return nil, noSuchPeer(node)
	}
	return nodev1.NewPeerServiceClient(n.peers.get(n.addressOf(p))), nil
}

// Load implements PeerService.
func (s peerService) Load(_ context.Context, q *nodev1.LoadRequest) (*nodev1.LoadResponse, error) {
	if s.n.loops() == nil {
		return nil, errNoCluster
	}
	if q.ClusterId != s.n.clusterID() {
		return nil, status.Errorf(codes.PermissionDenied, "this node belongs to cluster %q, not %q", s.n.clusterID(), q.ClusterId)
	}
	return s.n.load(), nil
}

// load reports what this node does.
func (n *Node) load() *nodev1.LoadResponse {
	r := n.running.Load()
	report := load.Report{Node: uint64(r.node), Process: n.process, Clock: n.uptime() + 1,
		MapGeneration: n.placed.Load().GetGeneration(), NotReady: n.unfit(), Callers: n.callers.report(n.uptime()), Distances: n.streams.distances()}
	replicas := 0
	for _, l := range r.loops {
		l.call(func(w *worker.Worker) {
			replicas += len(w.Shards())
			w.AddLoad(&report)
		})
	}
	return driver.Encode(report, replicas)
}
