package relay

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// target reports what it received. Its Watch lasts until the caller leaves.
type target struct {
	healthpb.UnimplementedHealthServer
	watchEnded chan struct{}
}

func (target) Check(ctx context.Context, q *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	_, hasDeadline := ctx.Deadline()
	return nil, status.Errorf(codes.Aborted, "%s %v %v", q.Service, metadata.ValueFromIncomingContext(ctx, "key"),
		hasDeadline)
}

func (s target) Watch(_ *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	defer close(s.watchEnded)
	_ = stream.Send(&healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_NOT_SERVING})
	<-stream.Context().Done()
	return nil
}

func listen(t *testing.T, srv *grpc.Server) string {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go srv.Serve(lis)
	t.Cleanup(srv.Stop)
	return lis.Addr().String()
}

func TestForward(t *testing.T) {
	srv, watchEnded := rpc.NewNodeServer(nil), make(chan struct{})
	healthpb.RegisterHealthServer(srv, target{watchEnded: watchEnded})
	pool := NewPool(Config{NodeOptions: rpc.NodeOptions{AckTimeout: time.Minute}})
	defer pool.Close()
	pool.SetNodes([]Node{{Node: peertable.Node{ID: 7}, Address: listen(t, srv)}})
	cc := pool.Conn(listen(t, rpc.NewNodeServer(nil, pool.ServerOption())))
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(t.Context(), "key", "value"), time.Minute)
	defer cancel()

	const check = healthpb.Health_Check_FullMethodName
	for method, want := range map[string]codes.Code{
		relayedMethod(7, check):                   codes.Aborted,
		relayedMethod(8, check):                   codes.Unavailable,
		relayedMethod(7, relayedMethod(7, check)): codes.Unimplemented,
		"/unknown.Service/Method":                 codes.Unimplemented,
	} {
		s := status.Convert(cc.Invoke(ctx, method, &healthpb.HealthCheckRequest{Service: "s"},
			new(healthpb.HealthCheckResponse)))
		if s.Code() != want || want == codes.Aborted && s.Message() != "s [value] true" {
			t.Errorf("%s: got %v, want %v", method, s, want)
		}
	}

	stream, err := cc.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true},
		relayedMethod(7, healthpb.Health_Watch_FullMethodName))
	if err != nil {
		t.Fatal(err)
	}
	var resp healthpb.HealthCheckResponse
	_ = stream.SendMsg(new(healthpb.HealthCheckRequest)) // RecvMsg returns the error
	if err := stream.RecvMsg(&resp); err != nil || resp.Status != healthpb.HealthCheckResponse_NOT_SERVING {
		t.Fatalf("Watch: %v, %v", &resp, err)
	}
	cancel()
	<-watchEnded
}
