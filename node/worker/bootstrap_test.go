package worker

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// addShard publishes a map with a new shard whose bootstrap replica is on the given node.
func (s *sim) addShard(id shard.ID, on NodeID) {
	s.nextReplica++
	p := &Placement{Generation: s.placed.Generation + 1, Shards: slices.Clone(s.placed.Shards)}
	p.Shards = append(p.Shards, PlacedShard{Shard: id, Replicas: []Peer{{Replica: s.nextReplica, Node: on}}})
	if s.bootstrapReplicas == nil {
		s.bootstrapReplicas = map[shard.ID]uint64{}
	}
	s.placed, s.bootstrapReplicas[id], s.shards = p, s.nextReplica, append(s.shards, id)
}

// placement returns the node's map as the host would pass it, with the initial state of missing bootstrap
// replicas.
func (n *simNode) placement() *Placement {
	p := &Placement{Generation: n.placed.Generation, Shards: slices.Clone(n.placed.Shards),
		ClusterVersion: n.placed.ClusterVersion}
	for i := range p.Shards {
		sh := &p.Shards[i]
		for _, r := range sh.Replicas {
			if r.Node == n.id && r.Replica == n.s.bootstrapReplicas[sh.Shard] && n.disk[sh.Shard] == nil {
				sh.Bootstrap = n.bootstrapReplica(sh.Shard, r.Replica)
			}
		}
	}
	return p
}

func (n *simNode) bootstrapReplica(id shard.ID, replica uint64) *Replica {
	m := shard.New(shard.Config{ID: id, Index: startIndex, Term: startTerm})
	var b bytes.Buffer
	sn := m.Snapshot()
	defer sn.Close()
	if _, err := sn.WriteTo(&b); err != nil {
		n.s.t.Fatal(err)
	}
	name := fmt.Sprintf("bootstrap-%d", id)
	n.files[name] = b.Bytes()
	return &Replica{Shard: id, Replica: replica, Machine: m, State: logstore.ReplicaState{Shard: id, Replica: replica,
		HardState: logstore.HardState{Term: startTerm, Commit: startIndex},
		Base: logstore.Base{
			Index: startIndex, Term: startTerm, ConfState: &raftpb.ConfState{Voters: []uint64{replica}}, Snapshot: name,
		}}}
}

// A bootstrap replica becomes leader immediately and survives a crash at any point. The shard then gains
// replicas, imports names and serves them.
func TestBootstrapReplica(t *testing.T) {
	for at := range Time(8) {
		s := newSim(t, uint64(at), 4, 1, withSpare(1))
		s.waitLeader(1)
		s.addShard(2, 4)
		s.until(second, "the bootstrap replica", func() bool { return s.nodes[3].w.byShard[2] != nil })
		begun := s.now
		if at == 0 {
			s.until(second, "its election", func() bool { return s.leader(2) != nil })
			if took := s.now - begun; took > 50*milli {
				t.Errorf("election took %d ms, want at most 50", took/milli)
			}
		} else {
			s.run((at - 1) * milli)
			s.nodes[3].crash()
			s.nodes[3].start()
		}
		s.waitLeader(2)
		for to := range NodeID(2) {
			s.move(2, 0, to+1).finish()
		}
		c := s.client(1, 60_000)
		name := s.nameIn(1, 1)
		token := c.mustAcquire(name)
		s.migrate(3, 1, 2, s.owned(1)...).finish(5 * second)
		s.checkOwnership()
		if n := len(s.owned(1)); n != 0 {
			t.Fatalf("%d selectors are left", n)
		}
		d := s.client(2, 60_000)
		if e := d.acquire(name, 0).GetAcquire().GetEnded(); len(e.GetHolders()) != 1 || e.Holders[0].Token != token {
			t.Fatalf("unexpected result: %v", e)
		}
		s.checkReplicas()
		s.checkMembers(2)
	}
}
