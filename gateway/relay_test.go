package gateway

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// lossyConn discards all writes while drop is set.
type lossyConn struct {
	net.Conn
	drop *atomic.Bool
}

func (c lossyConn) Write(b []byte) (int, error) {
	if c.drop.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// startRelay runs a node that only relays calls to the given node, and returns its address.
func startRelay(t *testing.T, to *placementv1.Node) (string, *relay.Pool) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	pool := relay.NewPool(relay.Config{NodeOptions: rpc.NodeOptions{AckTimeout: time.Minute}})
	pool.SetNodes([]relay.Node{{Node: peertable.Node{ID: to.Id}, Address: to.Address}})
	srv := rpc.NewNodeServer(nil, pool.ServerOption())
	pool.ServeProbes(srv)
	go srv.Serve(lis)
	t.Cleanup(func() { srv.Stop(); pool.Close() })
	return lis.Addr().String(), pool
}

func TestRelaysAroundFailedLink(t *testing.T) {
	f, lis := fakenode.Listen(t, fakenode.ClusterID)
	leader := f.Map.Nodes[0]
	relayAddress, relayPool := startRelay(t, leader)
	f.Map.Nodes = append(f.Map.Nodes, &placementv1.Node{Id: 2, Name: "n2", Address: relayAddress, Region: "eu"})
	f.Map.NextNodeId = 3
	f.Run(t, lis)
	var cut atomic.Bool
	g := serve(t, Config{ClusterKeys: clusterkey.Fixed("0123456789abcdef"), Seeds: []string{leader.Address},
		Listen: "127.0.0.1:0",
		Dial: func(ctx context.Context, address string) (net.Conn, error) {
			c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			if err == nil && address == leader.Address {
				c = lossyConn{c, &cut}
			}
			return c, err
		}})
	cc := dialGateway(t, g)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	st, err := lockv1.NewLockServiceClient(cc).Stream(ctx)
	if err != nil {
		t.Fatal(err)
	}

	cut.Store(true)
	acquireOnStream(t, st, "x")
	status, err := placementv1.NewPlacementServiceClient(cc).ClusterStatus(ctx, &placementv1.ClusterStatusRequest{})
	if err != nil || len(status.Map.Nodes) != 2 {
		t.Fatalf("ClusterStatus: %v, %v", status, err)
	}
	if own, other := g.cluster.Paths(), relayPool.Stats(); own.Relayed != 1 || other.Forwarded < 2 {
		t.Errorf("the gateway has %+v, and the relay %+v", own, other)
	}
}
