package gateway

import (
	"context"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// accounted is the middleware that tells the listeners' limiters about permitted requests. A connection without a
// credential is thus identified only once it has delivered a whole request.
type accounted struct{ next api.Service }

var errConnectionClosed = status.Error(codes.Canceled, "the connection is closed")

func admit(ctx context.Context, caller api.Caller, method api.Method) {
	connlimit.Identify(ctx, caller.Identity)
	if method.IsLockService() { // limits.calls and limits.sessions count no others
		connlimit.Admitted(ctx)
	}
}

func (a accounted) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	admit(ctx, caller, method)
	resp, err := a.next.Call(ctx, caller, method, req)
	if err == nil && !connlimit.Reserve(ctx, resp.Message) {
		resp.Discard()
		return api.Response{}, errConnectionClosed
	}
	return resp, err
}

func (a accounted) Stream(caller api.Caller, method api.Method, stream grpc.ServerStream) error {
	admit(stream.Context(), caller, method)
	return a.next.Stream(caller, method, stream)
}
