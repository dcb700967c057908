package grpcapi

import (
	"context"
	"net"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

type grantingService struct {
	api.Service
	caller api.Caller
	undone bool
}

func (s *grantingService) Call(
	_ context.Context, caller api.Caller, _ api.Method, _ proto.Message,
) (api.Response, error) {
	s.caller = caller
	return api.Response{Message: &lockv1.AcquireResponse{Granted: true}, Undo: func() { s.undone = true }}, nil
}

func TestGrantIsUndoneOnlyAfterDisconnect(t *testing.T) {
	client := &peer.Peer{Addr: &net.TCPAddr{IP: net.ParseIP("::ffff:10.0.0.1"), Port: 99}}
	ctx, disconnect := context.WithCancel(peer.NewContext(t.Context(), client))
	defer disconnect()
	info := &grpc.UnaryServerInfo{FullMethod: lockv1.LockService_Acquire_FullMethodName}
	for _, disconnected := range []bool{false, true} {
		s := &grantingService{}
		_, err := adapter{s}.unary(ctx, &lockv1.AcquireRequest{}, info, nil)
		if s.undone != disconnected || (err != nil) != disconnected {
			t.Errorf("disconnected = %v: got undone = %v, error %v", disconnected, s.undone, err)
		}
		if s.caller.String() != "10.0.0.1" {
			t.Errorf("caller = %v, want 10.0.0.1", s.caller)
		}
		disconnect()
	}
}
