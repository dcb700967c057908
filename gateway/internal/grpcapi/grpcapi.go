// Package grpcapi is the gateway's gRPC server. It passes every method of LockService and PlacementService to
// an api.Service, so a new RPC cannot bypass the policy.
package grpcapi

import (
	"context"
	"slices"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Config configures a server. All fields are required.
type Config struct {
	Service api.Service
	// Authenticate is called on the headers of a unary request, which is read only if that succeeds.
	Authenticate func(context.Context, api.Caller, api.Method) error
	// ClusterID returns "" until the gateway has a placement map, and never changes afterwards.
	ClusterID func() string
}

// NewServer returns a gRPC server backed by an api.Service, which gets a stream before any message is read. The
// interceptors among the options run after the check of the cluster ID, and before the service. gRPC services
// registered later, such as health checks, bypass the api.Service.
func NewServer(cfg Config, opts ...grpc.ServerOption) *grpc.Server {
	a, guard := adapter{cfg.Service}, clusterGuard{cfg.ClusterID}
	server := rpc.NewGatewayServer(slices.Concat(
		[]grpc.ServerOption{grpc.ChainUnaryInterceptor(guard.unary), grpc.ChainStreamInterceptor(guard.stream)},
		opts,
		[]grpc.ServerOption{grpc.ChainUnaryInterceptor(a.unary), grpc.ChainStreamInterceptor(a.stream)},
	)...)
	authenticate := func(ctx context.Context, method api.Method) error {
		if err := guard.check(ctx); err != nil { // the wrong cluster explains an unknown credential
			return err
		}
		return cfg.Authenticate(ctx, api.GRPCCaller(ctx), method)
	}
	// The stubs are registered only for request decoding and reflection. The adapter intercepts all calls to
	// them.
	server.RegisterService(withCheck(lockv1.LockService_ServiceDesc, authenticate),
		lockv1.UnimplementedLockServiceServer{})
	server.RegisterService(withCheck(placementv1.PlacementService_ServiceDesc, authenticate),
		placementv1.UnimplementedPlacementServiceServer{})
	return server
}

// withCheck returns a service whose unary handlers start with check. An interceptor would run only after the request
// has arrived, and a tap handle must not block.
func withCheck(desc grpc.ServiceDesc, check func(context.Context, api.Method) error) *grpc.ServiceDesc {
	desc.Methods = slices.Clone(desc.Methods)
	for i, m := range desc.Methods {
		method := api.Method("/" + desc.ServiceName + "/" + m.MethodName)
		desc.Methods[i].Handler = func(
			srv any, ctx context.Context, read func(any) error, interceptor grpc.UnaryServerInterceptor,
		) (any, error) {
			if err := check(ctx, method); err != nil {
				return nil, err
			}
			return m.Handler(srv, ctx, connlimit.MeterRequest(ctx, read), interceptor)
		}
	}
	return &desc
}

// adapter provides the gRPC interceptors that divert calls to an api.Service.
type adapter struct{ service api.Service }

func (a adapter) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	method := api.Method(info.FullMethod)
	if method.ResponseType() == nil {
		return next(ctx, req)
	}
	resp, err := a.service.Call(ctx, api.GRPCCaller(ctx), method, req.(proto.Message))
	if err == nil && ctx.Err() != nil {
		resp.Discard()
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return resp.Message, err
}

func (a adapter) stream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	switch info.FullMethod {
	case lockv1.LockService_Stream_FullMethodName:
		return serveStream(a.service, stream)
	case placementv1.PlacementService_WatchMap_FullMethodName:
		return a.service.WatchMap(api.GRPCCaller(stream.Context()), stream)
	}
	return next(srv, stream)
}
