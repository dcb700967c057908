package grpcapi

import (
	"context"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// clusterGuard implements lockv1.ClusterIDHeader: it rejects requests meant for another cluster
// and reports this cluster's ID in responses.
type clusterGuard struct {
	// clusterID returns "" until the gateway has a placement map, and never changes afterwards.
	clusterID func() string
}

func (c clusterGuard) check(ctx context.Context) error {
	return api.CheckCluster(c.clusterID(), metadata.ValueFromIncomingContext(ctx, lockv1.ClusterIDHeader))
}

func (c clusterGuard) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
	if err := c.check(ctx); err != nil {
		return nil, err
	}
	resp, err := h(ctx, req)
	// Read the ID again, since the handler may have waited for the first placement map.
	if id := c.clusterID(); id != "" {
		_ = grpc.SetHeader(ctx, metadata.Pairs(lockv1.ClusterIDHeader, id)) // fails only if the client is gone
	}
	return resp, err
}

func (c clusterGuard) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
	if err := c.check(ss.Context()); err != nil {
		return err
	}
	if id := c.clusterID(); id != "" {
		_ = ss.SetHeader(metadata.Pairs(lockv1.ClusterIDHeader, id)) // fails only if the client is gone
	} else if info.FullMethod == lockv1.LockService_Stream_FullMethodName {
		// The cluster ID is not known yet. Headers cannot be sent later, so the client would never learn
		// which cluster its session belongs to.
		return api.ErrNoMap
	}
	return h(srv, ss)
}
