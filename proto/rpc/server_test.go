package rpc

import (
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
)

// echoService ends a session stream with the result of receiving one frame.
type echoService struct {
	lockv1.UnimplementedLockServiceServer
}

func (echoService) Session(s lockv1.LockService_SessionServer) error {
	if _, err := s.Recv(); err != nil {
		return err
	}
	return s.Send(&lockv1.SessionResponse{})
}

func (echoService) Acquire(ctx context.Context, _ *lockv1.AcquireRequest) (*lockv1.AcquireResponse, error) {
	time.Sleep(3 * requestTimeout)
	return &lockv1.AcquireResponse{}, ctx.Err()
}

func startGatewayServer(t *testing.T) *grpc.ClientConn {
	lis, s := bufconn.Listen(1<<20), NewGatewayServer(nil)
	lockv1.RegisterLockServiceServer(s, echoService{})
	healthpb.RegisterHealthServer(s, health.NewServer())
	go s.Serve(lis)
	t.Cleanup(s.Stop)
	cc, err := grpc.NewClient("passthrough:///gateway", withTLS(nil),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return lis.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cc.Close() })
	return cc
}

func TestSlowRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cc := startGatewayServer(t)
		// withhold starts n calls that never send their request, and returns the time until the last one ends.
		withhold := func(method string, n int) time.Duration {
			start := time.Now()
			ctx, cancel := context.WithCancel(t.Context())
			defer time.AfterFunc(time.Minute, cancel).Stop()
			var last grpc.ClientStream
			for range n {
				var err error
				if last, err = cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, method); err != nil {
					t.Fatal(err)
				}
			}
			_ = last.RecvMsg(&lockv1.AcquireResponse{})
			return time.Since(start)
		}
		const unary = lockv1.LockService_Acquire_FullMethodName
		for _, method := range []string{unary, healthpb.Health_Watch_FullMethodName} {
			if got := withhold(method, 1); got != requestTimeout {
				t.Errorf("%s ended after %v, want %v", method, got, requestTimeout)
			}
		}
		if got := withhold(unary, maxUnreceived+1); got != shortRequestTimeout {
			t.Errorf("a call in a flood ended after %v, want %v", got, shortRequestTimeout)
		}

		// Calls that have delivered their request, and silent session streams, are not affected.
		locks := lockv1.NewLockServiceClient(cc)
		session, _ := locks.Session(t.Context())
		ctx, stopWatch := context.WithCancel(t.Context())
		watch, _ := healthpb.NewHealthClient(cc).Watch(ctx, &healthpb.HealthCheckRequest{})
		if _, err := locks.Acquire(t.Context(), &lockv1.AcquireRequest{}); err != nil {
			t.Errorf("a long call: %v", err)
		}
		_ = session.Send(&lockv1.SessionRequest{})
		if _, err := session.Recv(); err != nil {
			t.Errorf("a silent session stream: %v", err)
		}
		_, _ = watch.Recv()
		time.AfterFunc(time.Minute, stopWatch)
		start := time.Now()
		if _, err := watch.Recv(); time.Since(start) != time.Minute {
			t.Errorf("the health watch ended early: %v", err)
		}
	})
}

func TestRequestBounds(t *testing.T) {
	locks := lockv1.NewLockServiceClient(startGatewayServer(t))
	send := func(ctx context.Context, entries int, entry *lockv1.KnownEpoch) error {
		renew := &lockv1.RenewOp{}
		for range entries {
			renew.Known = append(renew.Known, entry)
		}
		s, err := locks.Session(ctx)
		if err == nil {
			_ = s.Send(&lockv1.SessionRequest{Ops: []*lockv1.SessionOp{{Op: &lockv1.SessionOp_Renew{Renew: renew}}}})
			_, err = s.Recv()
		}
		return err
	}
	if err := send(t.Context(), 100_000, &lockv1.KnownEpoch{Shard: 1, Registration: 1, Epoch: 1}); err != nil {
		t.Errorf("a large renewal: %v", err)
	}
	err := send(t.Context(), 100_000, &lockv1.KnownEpoch{})
	if !strings.Contains(status.Convert(err).Message(), "nested") {
		t.Errorf("a frame of empty messages: got %v, want it rejected before decoding", err)
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "padding", strings.Repeat("x", maxHeaderBytes))
	if err := send(ctx, 0, nil); status.Code(err) == codes.OK {
		t.Error("oversized headers were accepted")
	}
	ctx = metadata.NewOutgoingContext(t.Context(), metadata.MD{"padding": make([]string, maxHeaders+1)})
	if err := send(ctx, 0, nil); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("too many headers: got %v", err)
	}
}
