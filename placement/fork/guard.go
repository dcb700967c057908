package fork

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// Both errors are UNAVAILABLE, because they end by themselves if either server is about to adopt the other's map.
var (
	errForked = status.Error(codes.Unavailable, rpc.OtherHistoryText+
		": if that lasts, see mortise cluster diagnose, and restart a standalone gateway with an empty data_dir")
	errTooFarApart = status.Error(codes.Unavailable, rpc.OtherHistoryText+", or one of the two maps is very old")
)

// Guard returns a node's placement map, or nil. Its interceptors reject the callers that have another history, whose
// node IDs and replica IDs can mean other nodes and replicas.
type Guard func() *placementv1.Map

// admit returns the caller's lineage, which is nil if the caller has sent none.
func admit(ctx context.Context, own *placementv1.Map) (*placementv1.Lineage, error) {
	caller, err := rpc.IncomingLineage(ctx)
	if caller == nil || own == nil {
		return caller, err
	}
	switch placement.Relate(own.Lineage, caller) {
	case placement.SameHistory:
		return caller, nil
	case placement.TooFarApart:
		return nil, errTooFarApart
	default:
		return nil, errForked
	}
}

// Unary is a grpc.UnaryServerInterceptor.
func (g Guard) Unary(ctx context.Context, q any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if _, err := admit(ctx, g()); err != nil {
		return nil, err
	}
	return handler(ctx, q)
}

// Stream is a grpc.StreamServerInterceptor. It leaves a relayed call to its target.
func (g Guard) Stream(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if relay.IsRelayed(info.FullMethod) {
		return handler(srv, s)
	}
	caller, err := admit(s.Context(), g())
	if err != nil {
		return err
	}
	if caller != nil {
		s = &guardedStream{ServerStream: s, guard: g, caller: caller}
	}
	return handler(srv, s)
}

// guardedStream fails once the node has adopted a map that has forked from the one with which the caller opened it.
type guardedStream struct {
	grpc.ServerStream
	guard  Guard
	caller *placementv1.Lineage
	// checked is the last map of the node that has passed the check. SendMsg and RecvMsg can run concurrently.
	checked atomic.Pointer[placementv1.Map]
}

func (s *guardedStream) check() error {
	if own := s.guard(); own != s.checked.Load() {
		if placement.Relate(own.Lineage, s.caller) == placement.Forked {
			return errForked
		}
		s.checked.Store(own)
	}
	return nil
}

func (s *guardedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.check()
}

// SendMsg keeps the terms of a recovery from the gateways of the other side, for which a term never decreases (G5).
func (s *guardedStream) SendMsg(m any) error {
	if err := s.check(); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}
