package rpc

import (
	"context"
	"net"
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
)

// echoService ends a stream with the result of receiving one frame.
type echoService struct {
	lockv1.UnimplementedLockServiceServer
}

func (echoService) Stream(s lockv1.LockService_StreamServer) error {
	if _, err := s.Recv(); err != nil {
		return err
	}
	return s.Send(&lockv1.StreamResponse{})
}

// Acquire grants the lock if the request has an unknown option.
func (echoService) Acquire(_ context.Context, q *lockv1.AcquireRequest) (*lockv1.AcquireResponse, error) {
	return &lockv1.AcquireResponse{Granted: len(q.Options.ProtoReflect().GetUnknown()) > 0}, nil
}

func startGatewayServer(t *testing.T) *grpc.ClientConn {
	lis, s := bufconn.Listen(1<<20), NewGatewayServer()
	lockv1.RegisterLockServiceServer(s, echoService{})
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

func TestRequestBounds(t *testing.T) {
	locks := lockv1.NewLockServiceClient(startGatewayServer(t))
	send := func(ctx context.Context, entries int, entry *lockv1.HoldRef) error {
		renew := &lockv1.Call_KeepAlive{KeepAlive: &lockv1.KeepAliveRequest{}}
		for range entries {
			renew.KeepAlive.Holds = append(renew.KeepAlive.Holds, entry)
		}
		s, err := locks.Stream(ctx)
		if err == nil {
			_ = s.Send(&lockv1.StreamRequest{Calls: []*lockv1.Call{{Request: renew}}})
			_, err = s.Recv()
		}
		return err
	}
	if err := send(t.Context(), 100_000, &lockv1.HoldRef{Name: "ab", Token: 1}); err != nil {
		t.Errorf("a large renewal: %v", err)
	}
	err := send(t.Context(), 100_000, &lockv1.HoldRef{})
	if !strings.Contains(status.Convert(err).Message(), "nested") {
		t.Errorf("a frame of empty messages: got %v, want it rejected before decoding", err)
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "padding", strings.Repeat("x", maxHeaderBytes))
	if err := send(ctx, 0, nil); status.Code(err) == codes.OK {
		t.Error("oversized headers were accepted")
	}
}

// The gateway can reject an option that it does not know only if decoding keeps it.
func TestUnaryAcquireKeepsUnknownOptions(t *testing.T) {
	q := &lockv1.AcquireRequest{Name: "x", Options: new(lockv1.HoldOptions)}
	q.Options.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1})
	if r, err := lockv1.NewLockServiceClient(startGatewayServer(t)).Acquire(t.Context(), q); !r.GetGranted() {
		t.Errorf("the option did not reach the handler: %v", err)
	}
}
