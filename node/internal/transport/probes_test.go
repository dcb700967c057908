package transport

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/test/bufconn"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
)

// When the connection of the probes breaks, the Raft streams reconnect although their own connections show no fault.
// The connection for snapshots stays, because a congested link can break that of the probes, and a transfer would then
// start again from its first byte.
func TestBrokenProbesReplaceRaftConnections(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		probes := newNetwork()
		probes.lis[b.addr] = bufconn.Listen(256 << 10)
		a.relays = relay.NewPool(relay.Config{NodeOptions: rpc.NodeOptions{Dialer: probes.dial}})
		defer a.relays.Close()
		server := rpc.NewNodeServer(nil)
		defer server.Stop()
		a.relays.ServeProbes(server)
		go func() { _ = server.Serve(probes.lis[b.addr]) }()
		a.relays.SetNodes([]relay.Node{{Node: peertable.Node{ID: uint64(b.id)}, Address: b.addr}})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go a.relays.Run(ctx)

		pair(a, b)
		snapshots := a.tr.peers[b.id].conns[numClasses]
		snapshots.Connect()
		settle(time.Second)
		before := net.dialled(b.addr)

		probes.mu.Lock()
		probeConn := probes.conns[b.addr][0]
		probes.mu.Unlock()
		probeConn.stalled.Store(true)
		settle(peertable.ProbeTimeout / 2)
		_ = probeConn.Close() // as the kernel does when the probes stay unacknowledged
		settle(5 * time.Second)
		if got := net.dialled(b.addr) - before; got != numClasses {
			t.Errorf("got %d new connections, want %d", got, numClasses)
		}
		if got := snapshots.GetState(); got != connectivity.Ready {
			t.Errorf("the connection for snapshots is %v", got)
		}
		exchange(t, a, b)
	})
}
