package upstream

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// When a node changes its address, the core must see NodeDown for the old connection before NodeUp for the
// new one, even if the old one is slow to stop.
func TestNodeConnectionsDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		c := &Cluster{
			ctx: ctx, log: slog.New(slog.DiscardHandler), nodes: map[uint64]*nodeConn{},
			nodeDone: map[uint64]chan struct{}{},
		}
		slow := make(chan struct{})
		c.nodes[5] = &nodeConn{cluster: c, id: 5, addr: "127.0.0.1:1", cancel: func() {}, done: slow}
		c.nodeDone[5] = slow
		c.syncNodeConns(&placementv1.Map{Nodes: []*placementv1.Node{{Id: 5, Address: "127.0.0.1:2"}}})
		nc := c.nodes[5]
		if nc == nil || nc.addr != "127.0.0.1:2" {
			t.Fatalf("got connection %+v, want one to the new address", nc)
		}
		cancel()
		synctest.Wait()
		select {
		case <-nc.done:
			t.Fatal("the new connection ran before the old one stopped")
		default:
		}
		close(slow)
		synctest.Wait()
		select {
		case <-nc.done:
		default:
			t.Fatal("the new connection did not run")
		}
		c.work.Wait()
	})
}
