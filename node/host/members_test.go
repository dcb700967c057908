package host

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/node/logstore"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// steadyCluster is one whose nodes come back under their old addresses, and place
// nothing by themselves: it follows maps that the meta shard did not make.
func steadyCluster(t *testing.T, n int) *testCluster {
	var c *testCluster
	c = newTestClusterOf(t, n, func(i int, cfg *Config) {
		cfg.drive = func(env *driver.Env) { env.Term = func() uint64 { return 0 } }
		if c != nil && c.nodes[i] != nil {
			cfg.Listen, cfg.Gossip.Listen = c.nodes[i].Address(), c.gossip[i]
		}
	})
	return c
}

// relist hands a changed map to one node; the others find it by gossip. The meta
// shard does not know of it, which is as if it had come from a later leader.
func relist(at *Node, m *placementv1.Map, shard uint32, change func([]*placementv1.Replica) []*placementv1.Replica) *placementv1.Map {
	m = changed(m, shard, change)
	at.setMap(m)
	return m
}

func changed(m *placementv1.Map, shard uint32, change func([]*placementv1.Replica) []*placementv1.Replica) *placementv1.Map {
	m = proto.CloneOf(m)
	m.Generation++
	m.NextReplicaId++
	s := m.Shards[slices.IndexFunc(m.Shards, func(s *placementv1.Shard) bool { return s.Id == shard })]
	s.Replicas = change(s.Replicas)
	return m
}

func replicasOf(m *placementv1.Map, shard uint32) []*placementv1.Replica {
	return m.Shards[slices.IndexFunc(m.Shards, func(s *placementv1.Shard) bool { return s.Id == shard })].Replicas
}

// setMembers asks each node until one leads.
func (c *testCluster) setMembers(m *placementv1.Map, shard uint32, wish []*placementv1.Replica) *nodev1.SetMembersResponse {
	c.t.Helper()
	for _, n := range c.nodes {
		q := &nodev1.SetMembersRequest{ClusterId: m.ClusterId, Shard: shard}
		r, err := peerService{n: n}.SetMembers(c.t.Context(), q)
		if err == nil {
			q.Members, q.Configuration = wish, r.Configuration
			r, err = peerService{n: n}.SetMembers(c.t.Context(), q)
		}
		if err == nil {
			return r
		}
		if status.Code(err) != codes.FailedPrecondition {
			c.t.Fatal(err)
		}
		if _, ok := status.Convert(err).Details()[0].(*nodev1.LeaderHint); !ok {
			c.t.Fatalf("%v names no leader", err)
		}
	}
	return &nodev1.SetMembersResponse{}
}

func without(rs []*placementv1.Replica, id uint64) []*placementv1.Replica {
	return slices.DeleteFunc(slices.Clone(rs), func(r *placementv1.Replica) bool { return r.Id == id })
}

// hosted returns the role of a shard's replica on a node, empty if there is none.
func hosted(n *Node, shard uint32) string {
	for _, r := range n.status(false).Replicas {
		if r.Shard == shard {
			return r.Role
		}
	}
	return ""
}

// TestMoveToAnotherNode moves a replica of a lock shard, and one of the meta
// shard, to a node that has none, while locks are taken; the old one goes with
// all its files, and everything is as it was after a restart of all.
func TestMoveToAnotherNode(t *testing.T) {
	t.Parallel()
	c := steadyCluster(t, 4)
	m := c.init(2)
	g := &testGateway{c: c}
	tokens := map[string]uint64{}
	take := func() {
		name := fmt.Sprintf("order/%d", len(tokens))
		tokens[name] = g.acquire(m, 1, name).Token
	}
	for range 5 {
		take()
	}
	for _, shard := range []uint32{1, 0} {
		before := replicasOf(m, shard)
		free := slices.IndexFunc(c.nodes, func(n *Node) bool { return hosted(n, shard) == "" })
		var old *placementv1.Replica
		for _, r := range before { // one that does not lead
			if c.nodes[r.Node-1].leaders.get(shardID(shard)).Leader != c.nodes[r.Node-1].running.Load().node {
				old = r
			}
		}
		add := &placementv1.Replica{Id: m.NextReplicaId, Node: uint64(free + 1), Learner: true}
		m = relist(c.nodes[0], m, shard, func(rs []*placementv1.Replica) []*placementv1.Replica { return append(rs, add) })

		c.eventually("the learner has caught up", func() bool {
			take()
			r := c.setMembers(m, shard, append(slices.Clone(before), add))
			return r.Converged && slices.ContainsFunc(r.Members, func(x *nodev1.MemberStatus) bool {
				return x.Replica == add.Id && x.Learner && x.Replicating && x.LagEntries == 0
			})
		})
		// The leader may have changed to the one that is to go.
		voter := &placementv1.Replica{Id: add.Id, Node: add.Node}
		rest := append(without(before, old.Id), voter)
		c.eventually("it has taken the place of the old one", func() bool {
			take()
			r := c.setMembers(m, shard, append(slices.Clone(rest), &placementv1.Replica{Id: old.Id, Node: old.Node, Learner: true}))
			if strings.Contains(r.RejectReason, "transfer the leadership first") {
				_, _ = admin{n: c.nodes[0]}.TransferLeader(t.Context(), &placementv1.TransferLeaderRequest{Shard: shard, ToNode: rest[0].Node})
			}
			return r.Converged && !r.Joint
		})
		c.eventually("the old one is no member", func() bool { take(); return c.setMembers(m, shard, rest).Converged })
		m = relist(c.nodes[1], m, shard, func([]*placementv1.Replica) []*placementv1.Replica { return rest })
		gone := c.nodes[old.Node-1]
		c.eventually("the old one is gone with its files", func() bool {
			names, err := gone.snapshots.Names()
			return err == nil && hosted(gone, shard) == "" && gone.store.Destroyed(shardID(shard), old.Id) &&
				!slices.ContainsFunc(names, func(f string) bool { return strings.HasPrefix(f, fmt.Sprintf("%d-", shard)) })
		})
		c.eventually("the new one knows that it is a voter", func() bool {
			got := hosted(c.nodes[free], shard)
			return got == "FOLLOWER" || got == "LEADER"
		})
	}
	c.ready()
	hashesOf(t, c, len(m.Shards))
	for i := range c.nodes {
		if err := c.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
	}
	for i := range c.nodes {
		c.start(i)
	}
	c.ready()
	for name, token := range tokens {
		if d := g.describe(m, name); len(d.Holders) != 1 || d.Holders[0].Token != token {
			t.Fatalf("%s is held by %v, want token %d", name, d.Holders, token)
		}
	}
	hashesOf(t, c, len(m.Shards))
}

// TestEndsBetweenMapAndReplica: a node that ended right after it had kept a new
// map begins and destroys the replicas of that map at its next start; one that
// waits for its first snapshot does not make it unready.
func TestEndsBetweenMapAndReplica(t *testing.T) {
	t.Parallel()
	c := steadyCluster(t, 4)
	m := c.init(2)
	i := slices.IndexFunc(c.nodes, func(n *Node) bool { return hosted(n, 1) == "" })
	restart := func(m *placementv1.Map) {
		t.Helper()
		// A node that has just started keeps the map that it follows once more, which
		// may be after this one.
		for again := true; again; again = c.nodes[i].placed.Load().Generation < m.Generation {
			if err := c.nodes[i].saveMap(m); err != nil {
				t.Fatal(err)
			}
			if err := c.nodes[i].Kill(); err != nil {
				t.Fatal(err)
			}
			c.start(i)
			c.eventually("the node is ready", c.nodes[i].Ready)
		}
	}
	add := &placementv1.Replica{Id: m.NextReplicaId, Node: uint64(i + 1), Learner: true}
	listed := changed(m, 1, func(rs []*placementv1.Replica) []*placementv1.Replica { return append(rs, add) })
	for range 2 {
		restart(listed)
		c.eventually("the replica has begun", func() bool { return hosted(c.nodes[i], 1) == "LEARNER" })
	}
	dropped := changed(listed, 1, func(rs []*placementv1.Replica) []*placementv1.Replica { return without(rs, add.Id) })
	restart(dropped)
	c.eventually("the replica is destroyed", func() bool { return hosted(c.nodes[i], 1) == "" && c.nodes[i].store.Destroyed(1, add.Id) })
	// A map that lists it again, which can't be, brings nothing back.
	again := relist(c.nodes[i], dropped, 1, func(rs []*placementv1.Replica) []*placementv1.Replica { return append(rs, add) })
	restart(again)
	if hosted(c.nodes[i], 1) != "" {
		t.Fatal("a destroyed replica came back")
	}
	_, err := peerService{n: c.nodes[i]}.SetMembers(t.Context(), &nodev1.SetMembersRequest{ClusterId: "other", Shard: 1})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("a foreign caller gets %v", err)
	}
}

// TestLeftoversOfAnInit: what an init that was given up wrote is neither run nor
// taken for a replica that was destroyed, and gives way to a real one.
func TestLeftoversOfAnInit(t *testing.T) {
	t.Parallel()
	c := steadyCluster(t, 4)
	first := logstore.HardState{Term: firstTerm, Commit: firstIndex}
	for _, n := range c.nodes {
		count := n.firsts.submit(2)
		for shard := range shardID(2) {
			n.store.Submit([]logstore.Append{{Shard: shard + 1, Replica: 99, HardState: &first, ResetLog: true, NeedSync: true,
				Base: &logstore.Base{Index: firstIndex, Term: firstTerm, Snapshot: "gone.snap", ConfState: &raftpb.ConfState{Voters: []uint64{99}}}}})
		}
		if err := n.firsts.wait(t.Context(), count); err != nil {
			t.Fatal(err)
		}
	}
	m := c.init(1)
	i := slices.IndexFunc(c.nodes, func(n *Node) bool { return hosted(n, 1) == "" })
	if err := c.nodes[i].Kill(); err != nil {
		t.Fatal(err)
	}
	c.start(i)
	c.ready()
	if c.nodes[i].store.Destroyed(1, 99) || c.nodes[i].store.Destroyed(2, 99) {
		t.Fatal("a tombstone was set for a replica that never was")
	}
	add := &placementv1.Replica{Id: m.NextReplicaId, Node: uint64(i + 1), Learner: true}
	old := replicasOf(m, 1)
	m = relist(c.nodes[i], m, 1, func(rs []*placementv1.Replica) []*placementv1.Replica { return append(rs, add) })
	c.eventually("the new replica has caught up", func() bool {
		r := c.setMembers(m, 1, append(slices.Clone(old), add))
		return r.Converged && slices.ContainsFunc(r.Members, func(x *nodev1.MemberStatus) bool { return x.Replica == add.Id && x.Replicating })
	})
}
