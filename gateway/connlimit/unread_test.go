package connlimit

import (
	"context"
	"strings"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// largeResponses responds with as many bytes as the request's page size.
type largeResponses struct {
	lockv1.UnimplementedLockServiceServer
}

func (largeResponses) List(_ context.Context, r *lockv1.ListRequest) (*lockv1.ListResponse, error) {
	return &lockv1.ListResponse{NextPageToken: strings.Repeat("x", int(r.GetPageSize()))}, nil
}

func TestUnreadResponses(t *testing.T) {
	const window = 64 << 10
	connect := func(timeout time.Duration) (*Limiter, *grpc.ClientConn) {
		l, lis := listen(t, 10)
		l.unread.timeout = timeout
		s := rpc.NewGatewayServer(nil, l.ServerOptions()...)
		lockv1.RegisterLockServiceServer(s, largeResponses{})
		go s.Serve(lis)
		t.Cleanup(s.Stop)
		cc, err := rpc.DialGateway(lis.Addr().String(), nil, grpc.WithStaticStreamWindowSize(window))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cc.Close() })
		return l, cc
	}
	// callWithoutReading returns once the response is queued. It fails only if the connection has been closed.
	callWithoutReading := func(ctx context.Context, cc *grpc.ClientConn) {
		if s, err := cc.NewStream(ctx, &grpc.StreamDesc{}, lockv1.LockService_List_FullMethodName); err == nil {
			_ = s.SendMsg(&lockv1.ListRequest{PageSize: new(uint32(16 * window))})
			_, _ = s.Header()
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	l, cc := connect(time.Hour)
	for _, size := range []uint32{0, 1, 2000, 1 << 20} {
		r, err := lockv1.NewLockServiceClient(cc).List(ctx, &lockv1.ListRequest{PageSize: &size})
		if err != nil || len(r.NextPageToken) != int(size) {
			t.Fatalf("response of %d bytes: %v", size, err)
		}
	}
	for l.unread.bytes.Load() != 0 {
		select {
		case <-ctx.Done():
			t.Fatalf("%d bytes count as unread after the client has read everything", l.unread.bytes.Load())
		case <-time.After(time.Millisecond):
		}
	}

	_, cc = connect(time.Millisecond)
	callWithoutReading(ctx, cc)
	closed := make(chan bool)
	go func() { closed <- cc.WaitForStateChange(ctx, connectivity.Ready) }()
	for range 2 * maxOverdueBytes / (16 * window) {
		callWithoutReading(ctx, cc)
	}
	if !<-closed {
		t.Error("the connection of a client that does not read stayed open")
	}
}
