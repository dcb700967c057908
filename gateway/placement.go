package gateway

import (
	"context"
	"strings"
	"sync"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// connCache keeps connections for calls that are passed on to nodes.
type connCache struct {
	g  *Gateway
	mu sync.Mutex
	m  map[string]*grpc.ClientConn
}

func (c *connCache) get(addr string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cc := c.m[addr]; cc != nil {
		return cc, nil
	}
	cc, err := c.g.dial(addr)
	if err != nil {
		return nil, err
	}
	if c.m == nil {
		c.m = map[string]*grpc.ClientConn{}
	}
	c.m[addr] = cc
	return cc, nil
}

func (c *connCache) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, cc := range c.m {
		cc.Close()
	}
	c.m = nil
}

// placementProxy offers PlacementService: the map from its own copy, the rest
// from whichever node answers.
type placementProxy struct {
	placementv1.UnimplementedPlacementServiceServer
	g *Gateway
}

// pass calls one node after the other until one can answer. Of those that can't, the
// last one that said why is heard, also if the next one keeps silent until the caller's
// time is nearly over.
func pass[R any](ctx context.Context, g *Gateway, call func(context.Context, placementv1.PlacementServiceClient) (R, error)) (r R, err error) {
	err = status.Error(codes.Unavailable, "no node was reached")
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-time.Until(end)/20))
		defer cancel()
	}
	why := false
	for _, addr := range g.nodeAddresses() {
		cc, e := g.conns.get(addr)
		if e != nil {
			err = e
			continue
		}
		r, e = call(ctx, placementv1.NewPlacementServiceClient(cc))
		switch {
		case e == nil || ctx.Err() != nil && !why:
			return r, e
		case ctx.Err() != nil:
			return r, err
		}
		e = otherPort(addr, e)
		switch c := status.Code(e); {
		case c != codes.Unavailable && c != codes.Unimplemented:
			return r, e
		case !strings.Contains(status.Convert(e).Message(), "connection error"): // gRPC's own, of a node that is gone
			err, why = e, true
		}
	}
	return r, err
}

// otherPort puts into words that something answers at a node's address, but no
// node: most often the port of its gossip or of HTTP stands among the seeds.
func otherPort(addr string, err error) error {
	text := status.Convert(err).Message()
	if status.Code(err) != codes.Unavailable || !strings.Contains(text, "frame too large") && !strings.Contains(text, "server preface") {
		return err
	}
	return status.Errorf(codes.Unavailable, "%s is no node's listen address, since it does not speak gRPC; gateway.seeds takes what nodes have as listen, not their gossip.listen or HTTP", addr)
}

// initPatience bounds an Init whose caller set no deadline.
const initPatience = 2 * time.Minute

func (p *placementProxy) Init(ctx context.Context, r *placementv1.InitRequest) (*placementv1.InitResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, initPatience)
	defer cancel()
	// One node alone, always the same: it keeps the plan and who took part, while
	// another one, asked after it, would plan another cluster.
	addrs := p.g.nodeAddresses()
	if len(addrs) == 0 {
		return nil, status.Error(codes.Unavailable, "this gateway knows no node to ask")
	}
	cc, err := p.g.conns.get(addrs[0])
	if err != nil {
		return nil, err
	}
	resp, err := placementv1.NewPlacementServiceClient(cc).Init(ctx, r)
	if status.Code(err) == codes.Unavailable {
		err = status.Errorf(codes.Unavailable, "node %s, to which this gateway sends init: %s", addrs[0], status.Convert(otherPort(addrs[0], err)).Message())
	}
	return resp, err
}

// latestMapTimeout bounds the wait for the latest map before the gateway's copy is used.
const latestMapTimeout = 2 * time.Second

func (p *placementProxy) GetMap(ctx context.Context, r *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	m, _ := p.g.maps.get()
	if m == nil {
		return passOn(ctx, p, r, placementv1.PlacementServiceClient.GetMap)
	}
	if r.GetLatest() {
		ctx, cancel := context.WithTimeout(ctx, latestMapTimeout)
		defer cancel()
		resp, err := passOn(ctx, p, r, placementv1.PlacementServiceClient.GetMap)
		if err == nil && resp.Map.GetClusterId() == m.ClusterId && resp.Map.Generation >= m.Generation {
			return resp, nil
		}
	}
	return &placementv1.GetMapResponse{Map: m, PossiblyStale: r.GetLatest()}, nil
}

func (p *placementProxy) WatchMap(r *placementv1.WatchMapRequest, stream placementv1.PlacementService_WatchMapServer) error {
	after := r.AfterGeneration
	for {
		m, changed := p.g.maps.get()
		if m != nil && m.Generation > after {
			if err := stream.Send(&placementv1.WatchMapResponse{Map: m}); err != nil {
				return err
			}
			after = m.Generation
		}
		select {
		case <-changed:
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		case <-p.g.ctx.Done():
			return status.Error(codes.Unavailable, "this gateway is stopping")
		}
	}
}

// passOn is pass for the calls that any node takes.
func passOn[Q, R any](ctx context.Context, p *placementProxy, q Q, call func(placementv1.PlacementServiceClient, context.Context, Q, ...grpc.CallOption) (R, error)) (R, error) {
	return pass(ctx, p.g, func(ctx context.Context, c placementv1.PlacementServiceClient) (R, error) { return call(c, ctx, q) })
}

func (p *placementProxy) ClusterStatus(ctx context.Context, r *placementv1.ClusterStatusRequest) (*placementv1.ClusterStatusResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.ClusterStatus)
}

func (p *placementProxy) TransferLeader(ctx context.Context, r *placementv1.TransferLeaderRequest) (*placementv1.TransferLeaderResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.TransferLeader)
}

func (p *placementProxy) PlacementStatus(ctx context.Context, r *placementv1.PlacementStatusRequest) (*placementv1.PlacementStatusResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.PlacementStatus)
}

func (p *placementProxy) Loads(ctx context.Context, r *placementv1.LoadsRequest) (*placementv1.LoadsResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.Loads)
}

func (p *placementProxy) SetNodeState(ctx context.Context, r *placementv1.SetNodeStateRequest) (*placementv1.SetNodeStateResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.SetNodeState)
}

func (p *placementProxy) UpdateBalance(ctx context.Context, r *placementv1.UpdateBalanceRequest) (*placementv1.UpdateBalanceResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.UpdateBalance)
}

func (p *placementProxy) MoveReplica(ctx context.Context, r *placementv1.MoveReplicaRequest) (*placementv1.MoveReplicaResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.MoveReplica)
}

func (p *placementProxy) CancelOperator(ctx context.Context, r *placementv1.CancelOperatorRequest) (*placementv1.CancelOperatorResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.CancelOperator)
}

func (p *placementProxy) RecoverShards(ctx context.Context, r *placementv1.RecoverShardsRequest) (*placementv1.RecoverShardsResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.RecoverShards)
}

func (p *placementProxy) PlanBalance(ctx context.Context, r *placementv1.PlanBalanceRequest) (*placementv1.PlanBalanceResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.PlanBalance)
}

func (p *placementProxy) ApplyPlan(ctx context.Context, r *placementv1.ApplyPlanRequest) (*placementv1.ApplyPlanResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.ApplyPlan)
}

func (p *placementProxy) StartMigration(ctx context.Context, r *placementv1.StartMigrationRequest) (*placementv1.StartMigrationResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.StartMigration)
}

func (p *placementProxy) SetPin(ctx context.Context, r *placementv1.SetPinRequest) (*placementv1.SetPinResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.SetPin)
}

func (p *placementProxy) RemovePin(ctx context.Context, r *placementv1.RemovePinRequest) (*placementv1.RemovePinResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.RemovePin)
}

func (p *placementProxy) PromotePin(ctx context.Context, r *placementv1.PromotePinRequest) (*placementv1.PromotePinResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.PromotePin)
}

func (p *placementProxy) ListPins(ctx context.Context, r *placementv1.ListPinsRequest) (*placementv1.ListPinsResponse, error) {
	return passOn(ctx, p, r, placementv1.PlacementServiceClient.ListPins)
}
