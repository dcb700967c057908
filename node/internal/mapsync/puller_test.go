package mapsync

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/internal/process"
)

// After a recovery, gossip still lists the lost nodes, whose maps are no ancestors of the recovered map. A call to each
// would time out, and delay the maps that recover the lock shards.
func TestSilentNodeIsNotAsked(t *testing.T) {
	lost := gossip.Member{Name: "n2", Address: "127.0.0.1:1", ClusterID: "c", Node: 2, MapGeneration: 5, MapSegment: 3}
	members, err := gossip.Start(gossip.Config{Self: lost, Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer members.Close()
	synctest.Test(t, func(t *testing.T) {
		dropsPackets := func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		conns := relay.NewPool(relay.Config{NodeOptions: rpc.NodeOptions{Dialer: dropsPackets}})
		defer conns.Close()
		conns.SetNodes([]relay.Node{{Node: peertable.Node{ID: lost.Node}, Address: lost.Address}})
		go conns.Run(t.Context())

		p := &Puller{Proc: new(process.Process), Peers: &directory.Directory{Gossip: members, Conns: conns}}
		recovered := &placementv1.Map{ClusterId: "c", Generation: 1 << 20}
		if got := p.candidates(recovered); len(got) != 1 {
			t.Errorf("before any probe: got %v, want the node", got)
		}
		<-time.After(2 * peertable.ProbeTimeout)
		if got := p.candidates(recovered); len(got) != 0 {
			t.Errorf("got %v, want no silent node", got)
		}
	})
}
