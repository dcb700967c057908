package host

import (
	"context"
	"net"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

func TestCloneOfSlowNodeExits(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	c.init(1)
	cfg := c.copyNode(0)
	cfg.cloneTimeout = 0
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	slow := grpc.NewServer(grpc.UnaryInterceptor(
		func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			<-time.After(2 * cloneProbeTimeout)
			return h(ctx, req)
		}))
	nodev1.RegisterPeerServiceServer(slow, peerService{n: c.nodes[0]})
	go slow.Serve(lis)
	defer slow.Stop()
	c.runUntilFatal(cfg, func(clone *Node) {
		m := proto.CloneOf(c.nodes[0].placed.Load())
		m.Generation += 100
		m.Nodes[0].Address = lis.Addr().String()
		clone.setMap(m)
	}, "already running at "+lis.Addr().String())
}
