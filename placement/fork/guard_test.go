package fork

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// A recovered node announces terms far above those of the other side. A gateway of that side would never again accept a
// hint about its own leaders, so an open stream must carry no further message in either direction.
func TestOpenStreamEndsAtFork(t *testing.T) {
	before := &placementv1.Map{}
	recovered := &placementv1.Map{Lineage: &placementv1.Lineage{Recoveries: []*placementv1.Recovery{{Id: 7}}}}
	for name, use := range map[string]func(grpc.ServerStream, any) error{
		"send": grpc.ServerStream.SendMsg, "receive": grpc.ServerStream.RecvMsg,
	} {
		t.Run(name, func(t *testing.T) {
			var own atomic.Pointer[placementv1.Map]
			own.Store(before)
			server := rpc.NewNodeServer(nil, grpc.StreamInterceptor(Guard(own.Load).Stream),
				grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
					if err := use(s, new(emptypb.Empty)); err != nil {
						t.Errorf("before the fork: %v", err)
					}
					own.Store(recovered)
					return use(s, new(emptypb.Empty))
				}))
			defer server.Stop()
			lis, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			go func() { _ = server.Serve(lis) }()
			conn, err := rpc.DialNode(lis.Addr().String(), rpc.NodeOptions{AckTimeout: time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			s, err := conn.NewStream(rpc.WithMap(t.Context(), before),
				&grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test/Stream")
			if err != nil {
				t.Fatal(err)
			}
			for range 2 {
				_ = s.SendMsg(new(emptypb.Empty)) // RecvMsg returns the stream's error
			}
			for err == nil {
				err = s.RecvMsg(new(emptypb.Empty))
			}
			if !rpc.IsOtherHistory(err) {
				t.Errorf("the stream ended with %v, want a rejection of the caller's history", err)
			}
		})
	}
}
