package grpcapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/gateway/internal/testbed"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
)

// serverTest is a client of a server, over a connection in memory.
type serverTest struct {
	*testbed.Gateway
	t         *testing.T
	locks     lockv1.LockServiceClient
	clusterID atomic.Pointer[string]
	handlers  atomic.Int32 // of streams
}

// withServer runs f with a fake clock. It fails if a goroutine outlives the server.
func withServer(t *testing.T, f func(*testing.T, *serverTest)) {
	synctest.Test(t, func(t *testing.T) {
		s := &serverTest{Gateway: testbed.Start(t, core.Limits{}), t: t}
		s.clusterID.Store(new(fakenode.ClusterID))
		count := func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, h grpc.StreamHandler) error {
			s.handlers.Add(1)
			defer s.handlers.Add(-1)
			return h(srv, stream)
		}
		server := NewServer(Config{
			Service: s.Service, Authenticate: s.Guard.Authenticate,
			ClusterID: func() string { return *s.clusterID.Load() },
		}, append(connlimit.ClientOptions(nil), grpc.ChainStreamInterceptor(count))...)
		lis := bufconn.Listen(1 << 20)
		go server.Serve(testbed.Limit(lis))
		defer server.Stop()
		dial := func(ctx context.Context, _ string) (net.Conn, error) { return lis.DialContext(ctx) }
		cc, err := grpc.NewClient("passthrough:///gateway", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithStaticStreamWindowSize(64<<10), grpc.WithContextDialer(dial))
		if err != nil {
			t.Fatal(err)
		}
		defer cc.Close()
		s.locks = lockv1.NewLockServiceClient(cc)
		f(t, s)
	})
}

// open starts a stream with one frame, whose calls have IDs from 1.
func (s *serverTest) open(ctx context.Context, requests ...proto.Message) lockv1.LockService_StreamClient {
	stream, err := s.locks.Stream(ctx)
	if err != nil {
		s.t.Fatal(err)
	}
	frame := new(lockv1.StreamRequest)
	for i, req := range requests {
		frame.Calls = append(frame.Calls, lockv1.NewCall(req))
		frame.Calls[i].Id = uint64(i + 1)
	}
	_ = stream.Send(frame) // Recv reports a failure
	synctest.Wait()
	return stream
}

func wait(seq uint64) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{
		SessionId: testbed.Session(""), Name: fakenode.Wait, Seq: seq, Poll: seq != 0, WaitMs: new(uint64(60_000)),
	}
}

func TestStreamEndsAfterItsLastReply(t *testing.T) {
	withServer(t, func(t *testing.T, s *serverTest) {
		stream := s.open(t.Context(), wait(1), wait(0), nil)
		err := errors.Join(stream.Send(&lockv1.StreamRequest{Calls: []*lockv1.Call{{Id: 2, Abort: true}}}),
			stream.CloseSend())
		synctest.Wait()
		s.Node.Proceed()
		var got []string
		for err == nil {
			var frame *lockv1.StreamResponse
			frame, err = stream.Recv()
			for _, r := range frame.GetReplies() {
				got = append(got, fmt.Sprintf("%d %t %t %s", r.Id, r.More, r.GetAcquire().GetGranted(),
					reason.Of(r.GetFailure())))
			}
		}
		slices.Sort(got)
		want := []string{"1 false true ", "1 true false ", "2 false false CANCELLED", "3 false false UNIMPLEMENTED"}
		if !slices.Equal(got, want) || !errors.Is(err, io.EOF) {
			t.Errorf("got %q and %v, want %q and the status OK", got, err, want)
		}
	})
}

func TestCancelledStreamAbandonsItsCalls(t *testing.T) {
	withServer(t, func(t *testing.T, s *serverTest) {
		ctx, cancel := context.WithCancel(t.Context())
		s.open(ctx, wait(0))
		before := s.Node.Waiting()
		cancel()
		synctest.Wait()
		if before != 1 || s.Node.Waiting() != 0 || s.handlers.Load() != 0 {
			t.Errorf("%d of %d waits and %d handlers remain", s.Node.Waiting(), before, s.handlers.Load())
		}
	})
}

// An idle client's window is 4, and each reply adds 2. Renewals are outside the window.
func TestFramesCarryTheWindow(t *testing.T) {
	withServer(t, func(t *testing.T, s *serverTest) {
		for request, want := range map[proto.Message]uint32{
			&lockv1.ExtendRequest{Name: "a", Token: 1}: 4, &lockv1.DescribeRequest{Name: "a"}: 6,
		} {
			if frame, err := s.open(t.Context(), request).Recv(); frame.GetWindow() != want {
				t.Errorf("%T: got %v and %v, want a window of %d", request, frame, err, want)
			}
		}
	})
}

func TestFrameIsBounded(t *testing.T) {
	withServer(t, func(t *testing.T, s *serverTest) {
		for calls, want := range map[int]string{core.MaxFrameCalls: "", core.MaxFrameCalls + 1: reason.FrameTooLarge} {
			if _, err := s.open(t.Context(), make([]proto.Message, calls)...).Recv(); reason.FromError(err) != want {
				t.Errorf("a frame of %d calls: got %v, want the reason %q", calls, err, want)
			}
		}
	})
}

// The handler of a stream is also its writer, and must return although its client never reads.
func TestBlockedSendIsAborted(t *testing.T) {
	withServer(t, func(t *testing.T, s *serverTest) {
		// The responses exceed gRPC's windows, but not the limit of the backlog.
		s.open(t.Context(), slices.Repeat([]proto.Message{&lockv1.DescribeRequest{Name: fakenode.Large}}, 8)...)
		time.Sleep(19 * time.Second)
		early := s.handlers.Load()
		time.Sleep(12 * time.Second)
		if late := s.handlers.Load(); early != 1 || late != 0 {
			t.Errorf("%d handlers run after 19 s, and %d after 31 s", early, late)
		}
	})
}
