package host

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// The only survivor of three nodes recovers the meta shard while running, and a lock shard at startup. Its
// entire log is retained, including entries not known to be committed.
func TestRecoveryFromSingleSurvivor(t *testing.T) {
	t.Parallel()
	var onMap atomic.Pointer[func()] // of the first node
	c := newManualCluster(t, 3, func(i int, cfg *Config) {
		cfg.InjectedMaps = false
		cfg.OnPolicy = func(*placementv1.Policy) {
			if f := onMap.Load(); f != nil && i == 0 {
				(*f)()
			}
		}
	})
	m := c.init(2)
	c.eventually("a team is added", func() bool {
		for _, n := range c.nodes {
			_, _ = n.member.Load().Proposer.Propose(t.Context(), addTeams(0, 1)) // only the leader accepts it
		}
		return len(c.nodes[0].maps.Get().Teams) == 1
	})
	g := &testGateway{c: c}
	var names []string // of shard 1
	for i := 0; len(names) < 3; i++ {
		if name := fmt.Sprintf("order/%d", i); shardOf(t, m, name) == 1 {
			names = append(names, name)
		}
	}
	held := g.acquire(m, 1, names[0]).Token
	// The second grant carries the commit index of the first to every disk. Its own may not be there.
	last := g.acquire(m, 1, names[2]).Token
	c.eventually("all replicas have all entries", func() bool {
		index := map[uint32]uint64{}
		for _, n := range c.nodes {
			for _, r := range n.reporter.Status().Replicas {
				if have, ok := index[r.Shard]; ok && have != r.LastIndex {
					return false
				}
				index[r.Shard] = r.LastIndex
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
	recoverMeta := func() error {
		_, err := adminOf(n).RecoverShards(t.Context(), &placementv1.RecoverShardsRequest{
			Survivors: []*placementv1.Survivor{{Replica: old(0)}}, Actor: "ops", Reason: "test",
		})
		return err
	}
	if recoverMeta() == nil {
		t.Fatal("a shard that had a leader a moment ago was recovered")
	}
	was := n.maps.Get()
	// A recovered map is in no log. If it were served and then lost, the next recovery would reuse its generation.
	onMap.Store(new(func() {
		if stored, err := n.maps.Load(); err != nil || stored.Generation <= was.Generation {
			t.Errorf("the recovered map is served while generation %d is stored (%v)", stored.GetGeneration(), err)
		}
	}))
	c.eventually("the meta shard is recovered", func() bool { return recoverMeta() == nil })
	m = n.maps.Get()
	if s := m.Shards[0]; len(s.Replicas) != 1 || s.Replicas[0].Id <= was.NextReplicaId || s.Replicas[0].Node != 1 ||
		m.Generation <= was.Generation+1000 {
		t.Fatalf("unexpected map after the recovery: %v", m)
	}
	if m.Settings.GetPolicy() == nil || len(m.Teams) != 1 || len(m.Changes) != 1 {
		t.Errorf("the recovery has lost settings: %v", m)
	}

	// The placement driver is disabled. Commit the recovery of the lock shard, and crash once its map is stored. The
	// hook runs before the node applies that map.
	var next *placementv1.Map
	killed := make(chan error)
	onMap.Store(new(func() {
		onMap.Store(nil)
		next = n.maps.Get()
		saved := n.maps.Save(next)
		go func() { killed <- errors.Join(saved, n.Kill()) }()
		<-n.proc.Ctx.Done()
	}))
	_, _ = n.member.Load().Proposer.Propose(t.Context(), &placementv1.RecoverShardCommand{
		Shard: 1, Replica: old(1), Bound: placement.NextTokenBound(m, last, time.Now()),
	})
	if err := <-killed; err != nil {
		t.Fatal(err)
	}
	c.start(0)
	n = c.nodes[0]
	c.eventually("both lead", func() bool { return n.leaders.Get(0).Ready && n.leaders.Get(1).Ready })
	if !n.storage.Log.Destroyed(1, next.Shards[1].Replicas[0].RecoveredFrom) {
		t.Error("the old replica has no tombstone")
	}
	if d := g.describe(next, names[0]); len(d.Holders) != 1 || d.Holders[0].Token != held {
		t.Errorf("want a holder with token %d, got %v", held, d)
	}
	if d := g.describe(next, names[2]); len(d.Holders) != 1 || d.Holders[0].Token < last {
		t.Errorf("want a holder with token %d or later, got %v", last, d)
	}
	if token := g.acquire(next, 1, names[1]).Token; token <= held+1<<22 ||
		token > placement.TokenClock(time.Now()) {
		t.Errorf("token %d after %d", token, held)
	}

	// The lost nodes form a quorum of the old groups, so they must fetch the new map before they start any
	// replica.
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
	for _, r := range replicasOf(n.maps.Get(), shard) {
		if r.Node == uint64(n.member.Load().Node) {
			return r
		}
	}
	return &placementv1.Replica{}
}
