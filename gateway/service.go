package gateway

import (
	"context"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/internal/access"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// newService assembles the middleware chain that the gRPC and HTTP servers share, innermost first. Any policy
// on client requests, such as authorization, quotas or auditing, belongs here.
func newService(g *Gateway) (api.Service, *access.Guard, error) {
	var s api.Service = backend{g}
	s = g.quotas.Wrap(s)
	teams := monitored{s, g.cfg.Monitor, g.tokens}
	guard, err := access.New(accounted{teams}, access.Config{
		Superusers: g.cfg.Superusers, WhyNoMap: adminProxy{g}.whyNoMap, Logger: g.log, Registry: g.cfg.Registry,
		OnDenied: teams.callFailed,
	})
	return instrumented{guard, g.metrics}, guard, err
}

var errStopping = status.Error(codes.Unavailable, "this gateway is stopping")

// backend is the innermost api.Service. It passes LockService requests to the event loop and PlacementService
// requests to the admin proxy.
type backend struct{ g *Gateway }

func (b backend) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	if method == lockv1.LockService_ListStrictOnly_FullMethodName {
		return b.listStrictOnly()
	}
	if method.IsLockService() {
		return b.lockCall(ctx, caller, method, req)
	}
	resp, err := adminProxy(b).call(ctx, method, req)
	return api.Response{Message: resp}, err
}

func (b backend) Stream(caller api.Caller, method api.Method, stream grpc.ServerStream) error {
	switch method {
	case lockv1.LockService_Session_FullMethodName:
		return b.serveSession(caller,
			&grpc.GenericServerStream[lockv1.SessionRequest, lockv1.SessionResponse]{ServerStream: stream})
	case placementv1.PlacementService_WatchMap_FullMethodName:
		return adminProxy(b).watchMap(stream)
	}
	return status.Errorf(codes.Unimplemented, "unknown streaming method %s", method)
}
