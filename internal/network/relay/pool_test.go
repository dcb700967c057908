package relay

import (
	"testing"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"google.golang.org/grpc"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/emptypb"
)

// A gateway's backlog must not delay its node's relayed Raft messages, and a relayed snapshot must not delay renewals.
func TestRaftDoesNotShareGatewayConnection(t *testing.T) {
	callers := make(chan string, 1)
	address := listen(t, rpc.NewNodeServer(nil, grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		from, _ := grpcpeer.FromContext(s.Context())
		callers <- from.Addr.String()
		return nil
	})))
	pool := NewPool(Config{})
	defer pool.Close()
	callerOf := func(method string) string {
		s, err := pool.Conn(address).NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, method)
		if err != nil {
			t.Fatal(err)
		}
		_ = s.RecvMsg(new(emptypb.Empty)) // waits for the handler
		return <-callers
	}
	gateway := callerOf(nodev1.NodeService_Exchange_FullMethodName)
	for _, method := range []string{
		nodev1.PeerService_Raft_FullMethodName, nodev1.PeerService_Snapshot_FullMethodName,
	} {
		if callerOf(method) == gateway {
			t.Errorf("%s uses the gateway's connection", method)
		}
	}
}
