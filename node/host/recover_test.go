package host

import (
	"fmt"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// TestGoesOnAlone: one of three nodes is left, and is told to go on, first with the meta
// shard, then with a lock shard, whose map it has on disk when it ends before the
// replica has begun. All entries count that it has, known to be committed or not.
func TestGoesOnAlone(t *testing.T) {
	t.Parallel()
	c := steadyCluster(t, 3)
	m := c.init(2)
	g := &testGateway{c: c}
	var names []string // of shard 1
	for i := 0; len(names) < 2; i++ {
		if name := fmt.Sprintf("order/%d", i); shardOf(t, m, name) == 1 {
			names = append(names, name)
		}
	}
	held := g.acquire(m, 1, names[0]).Token
	c.eventually("all replicas have all entries", func() bool {
		last := map[uint32]uint64{}
		for _, n := range c.nodes {
			for _, r := range n.status(false).Replicas {
				if have, ok := last[r.Shard]; ok && have != r.LastIndex {
					return false
				}
				last[r.Shard] = r.LastIndex
			}
		}
		return true
	})
	for i := 1; i < 3; i++ {
		if err := c.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
		c.nodes[i] = nil
	}
	n := c.nodes[0]
	old := func(shard uint32) uint64 { return placementReplica(n, shard).Id }
	ask := func() error {
		_, err := admin{n: n}.RecoverShards(t.Context(), &placementv1.RecoverShardsRequest{Survivors: []*placementv1.Survivor{{Replica: old(0)}}, Actor: "ops", Reason: "test"})
		return err
	}
	if ask() == nil {
		t.Fatal("a shard that had a leader a moment ago was recovered")
	}
	was := n.placed.Load()
	c.eventually("the meta shard goes on", func() bool { return ask() == nil })
	m = n.placed.Load()
	if s := m.Shards[0]; len(s.Replicas) != 1 || s.Replicas[0].Id <= was.NextReplicaId || s.Replicas[0].Node != 1 || m.Generation <= was.Generation+1000 {
		t.Fatalf("the map says %v", m)
	}

	// The driver is off here: the map of the next generation comes by hand, and is
	// all that the node has when it ends.
	next := proto.CloneOf(m)
	next.Generation++
	next.Shards[1].Replicas = []*placementv1.Replica{{Id: next.NextReplicaId, Node: 1, RecoveredFrom: old(1)}}
	next.NextReplicaId++
	if err := n.saveMap(next); err != nil {
		t.Fatal(err)
	}
	if err := n.Kill(); err != nil {
		t.Fatal(err)
	}
	c.start(0)
	n = c.nodes[0]
	c.eventually("both lead", func() bool { return n.leaders.get(0).Ready && n.leaders.get(1).Ready })
	if !n.store.Destroyed(1, next.Shards[1].Replicas[0].RecoveredFrom) {
		t.Error("the old replica may come back")
	}
	if d := g.describe(next, names[0]); len(d.Holders) != 1 || d.Holders[0].Token != held {
		t.Errorf("it was held with token %d: %v", held, d)
	}
	if token := g.acquire(next, 1, names[1]).Token; token <= held+1<<30 {
		t.Errorf("token %d after %d", token, held)
	}

	// The lost ones were a majority. They know better before they run anything.
	for i := 1; i < 3; i++ {
		c.start(i)
		for shard := range uint32(2) {
			if role := hosted(c.nodes[i], shard); role != "" {
				t.Errorf("node %d runs its old replica of shard %d, as a %s", i+1, shard, role)
			}
		}
	}
}

func placementReplica(n *Node, shard uint32) *placementv1.Replica {
	for _, r := range replicasOf(n.placed.Load(), shard) {
		if r.Node == uint64(n.running.Load().node) {
			return r
		}
	}
	return &placementv1.Replica{}
}
