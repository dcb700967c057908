package rpc

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/tap"
)

const (
	// requestTimeout is how long a call may take to deliver its request message after its headers.
	requestTimeout = 10 * time.Second
	// While more than maxUnreceived calls wait for their request, new ones get shortRequestTimeout. Rejecting them
	// instead would let one client block all others.
	maxUnreceived       = 256
	shortRequestTimeout = 2 * time.Second
)

// requestTimer cancels calls whose request does not arrive. gRPC would keep a goroutine and the partial message of such
// a call forever, and no limit on calls sees it, because unary interceptors run only after decoding.
type requestTimer struct{ unreceived atomic.Int64 }

type requestTimerKey struct{}

func (r *requestTimer) options() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.InTapHandle(r.start), grpc.ChainUnaryInterceptor(r.unary), grpc.ChainStreamInterceptor(r.stream),
	}
}

func (r *requestTimer) start(ctx context.Context, info *tap.Info) (context.Context, error) {
	if err := checkHeaderCount(info.Header); err != nil { // a server has only one tap handle
		return ctx, err
	}
	timeout := requestTimeout
	if r.unreceived.Add(1) > maxUnreceived {
		timeout = shortRequestTimeout
	}
	ctx, cancel := context.WithCancel(ctx) // gRPC cancels the parent when the call ends
	return context.WithValue(ctx, requestTimerKey{}, time.AfterFunc(timeout, func() {
		r.unreceived.Add(-1)
		cancel()
	})), nil
}

func (r *requestTimer) stop(ctx context.Context) {
	if timer, ok := ctx.Value(requestTimerKey{}).(*time.Timer); ok && timer.Stop() {
		r.unreceived.Add(-1)
	}
}

func (r *requestTimer) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
	r.stop(ctx)
	return h(ctx, req)
}

func (r *requestTimer) stream(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
	if info.IsClientStream { // the handler decides how long its client may be silent
		r.stop(s.Context())
		return h(srv, s)
	}
	return h(srv, timedStream{s, r})
}

// timedStream is a server-streaming call, whose handler receives the request.
type timedStream struct {
	grpc.ServerStream
	timer *requestTimer
}

func (s timedStream) RecvMsg(m any) error {
	defer s.timer.stop(s.Context())
	return s.ServerStream.RecvMsg(m)
}
