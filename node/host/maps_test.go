package host

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/placement/driver"
)

// newManualCluster starts nodes that keep their addresses across restarts and run no placement driver, so
// that a test can inject its own maps.
func newManualCluster(t *testing.T, n int, changes ...func(int, *Config)) *testCluster {
	var c *testCluster
	c = newTestClusterOf(t, n, func(i int, cfg *Config) {
		cfg.DriverHook = func(env *driver.Env) { env.Term = func() uint64 { return 0 } }
		cfg.InjectedMaps = true
		for _, change := range changes {
			change(i, cfg)
		}
		if c != nil && c.nodes[i] != nil {
			cfg.Listen, cfg.Gossip.Listen = c.nodes[i].Address(), c.gossip[i]
		} else {
			address := reusableAddress()
			cfg.Listen, cfg.Gossip.Listen = address, address
		}
	})
	return c
}

// injectReplicas gives one node a map with changed replicas, bypassing the meta shard. The other nodes fetch
// it from there.
func injectReplicas(
	at *Node, m *placementv1.Map, shard uint32, change func([]*placementv1.Replica) []*placementv1.Replica,
) *placementv1.Map {
	m = withReplicas(m, shard, change)
	at.maps.Set(m)
	return m
}

func withReplicas(
	m *placementv1.Map, shard uint32, change func([]*placementv1.Replica) []*placementv1.Replica,
) *placementv1.Map {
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

// setMembers tries SetMembers on each node until it finds the leader.
func (c *testCluster) setMembers(
	m *placementv1.Map, shard uint32, members []*placementv1.Replica,
) *nodev1.SetMembersResponse {
	c.t.Helper()
	for _, n := range c.nodes {
		q := &nodev1.SetMembersRequest{ClusterId: m.ClusterId, Shard: shard}
		r, err := n.peerService.SetMembers(c.t.Context(), q)
		if err == nil {
			q.Members, q.Configuration = members, r.Configuration
			r, err = n.peerService.SetMembers(c.t.Context(), q)
		}
		if err == nil {
			return r
		}
		if status.Code(err) != codes.FailedPrecondition {
			c.t.Fatal(err)
		}
		if _, ok := status.Convert(err).Details()[0].(*nodev1.LeaderHint); !ok {
			c.t.Fatalf("%v has no leader hint", err)
		}
	}
	return &nodev1.SetMembersResponse{}
}

func without(rs []*placementv1.Replica, id uint64) []*placementv1.Replica {
	return slices.DeleteFunc(slices.Clone(rs), func(r *placementv1.Replica) bool { return r.Id == id })
}

// hosted returns the role of a shard's replica on a node, empty if there is none.
func hosted(n *Node, shard uint32) string {
	for _, r := range n.reporter.Status().Replicas {
		if r.Shard == shard {
			return r.Role
		}
	}
	return ""
}

// Replicas of a lock shard and of the meta shard move under load. The old replicas' files are removed, and
// the result survives a restart of all nodes.
func TestMoveToAnotherNode(t *testing.T) {
	t.Parallel()
	c := newManualCluster(t, 4)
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
		for _, r := range before { // choose a follower
			if c.nodes[r.Node-1].leaders.Get(shardID(shard)).Leader != c.nodes[r.Node-1].member.Load().Node {
				old = r
			}
		}
		add := &placementv1.Replica{Id: m.NextReplicaId, Node: uint64(free + 1), Learner: true}
		m = injectReplicas(c.nodes[0], m, shard, func(rs []*placementv1.Replica) []*placementv1.Replica {
			return append(rs, add)
		})

		c.eventually("the learner has caught up", func() bool {
			take()
			r := c.setMembers(m, shard, append(slices.Clone(before), add))
			return r.Converged && slices.ContainsFunc(r.Members, func(x *nodev1.MemberStatus) bool {
				return x.Replica == add.Id && !x.Voter && x.Replicating && x.LagEntries == 0
			})
		})
		// The outgoing replica may have become the leader.
		voter := &placementv1.Replica{Id: add.Id, Node: add.Node}
		remaining := append(without(before, old.Id), voter)
		c.eventually("the voters are swapped", func() bool {
			take()
			r := c.setMembers(m, shard, append(slices.Clone(remaining), &placementv1.Replica{
				Id: old.Id, Node: old.Node, Learner: true,
			}))
			if strings.Contains(r.RejectReason, "transfer the leadership first") {
				_, _ = c.nodes[0].placement.TransferLeader(t.Context(),
					&placementv1.TransferLeaderRequest{Shard: shard, ToNode: remaining[0].Node})
			}
			return r.Converged && !r.Joint
		})
		c.eventually("the old replica is removed from the group", func() bool {
			take()
			return c.setMembers(m, shard, remaining).Converged
		})
		m = injectReplicas(c.nodes[1], m, shard, func([]*placementv1.Replica) []*placementv1.Replica {
			return remaining
		})
		gone := c.nodes[old.Node-1]
		c.eventually("the old replica and its files are destroyed", func() bool {
			names, err := gone.storage.Snapshots.Names()
			return err == nil && hosted(gone, shard) == "" && gone.storage.Log.Destroyed(shardID(shard), old.Id) &&
				!slices.ContainsFunc(names, func(f string) bool {
					return strings.HasPrefix(f, fmt.Sprintf("%d-", shard))
				})
		})
		c.eventually("the new replica is a voter", func() bool {
			got := hosted(c.nodes[free], shard)
			return got == "FOLLOWER" || got == "LEADER"
		})
	}
	c.ready()
	checkStateHashes(t, c, len(m.Shards))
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
	checkStateHashes(t, c, len(m.Shards))
}

// A node that crashes right after persisting a map creates and destroys replicas accordingly when it
// restarts. An uninitialized learner does not make it unready.
func TestCrashAfterPersistingMap(t *testing.T) {
	t.Parallel()
	c := newManualCluster(t, 4)
	m := c.init(2)
	i := slices.IndexFunc(c.nodes, func(n *Node) bool { return hosted(n, 1) == "" })
	restart := func(m *placementv1.Map) {
		t.Helper()
		if err := c.nodes[i].maps.Save(m); err != nil {
			t.Fatal(err)
		}
		if err := c.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
		c.start(i)
		c.eventually("the node is ready", c.nodes[i].Ready)
	}
	add := &placementv1.Replica{Id: m.NextReplicaId, Node: uint64(i + 1), Learner: true}
	listed := withReplicas(m, 1, func(rs []*placementv1.Replica) []*placementv1.Replica { return append(rs, add) })
	for range 2 {
		restart(listed)
		c.eventually("the learner is created", func() bool { return hosted(c.nodes[i], 1) == "LEARNER" })
	}
	dropped := withReplicas(listed, 1, func(rs []*placementv1.Replica) []*placementv1.Replica {
		return without(rs, add.Id)
	})
	restart(dropped)
	c.eventually("the replica is destroyed", func() bool {
		return hosted(c.nodes[i], 1) == "" && c.nodes[i].storage.Log.Destroyed(1, add.Id)
	})
	// Even an invalid map that lists the replica again must not recreate it.
	again := injectReplicas(c.nodes[i], dropped, 1, func(rs []*placementv1.Replica) []*placementv1.Replica {
		return append(rs, add)
	})
	restart(again)
	if hosted(c.nodes[i], 1) != "" {
		t.Fatal("a destroyed replica came back")
	}
	_, err := c.nodes[i].peerService.SetMembers(t.Context(),
		&nodev1.SetMembersRequest{ClusterId: "other", Shard: 1})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("wrong cluster ID: got %v, want PERMISSION_DENIED", err)
	}
}

// Replicas left by an abandoned init neither run nor get tombstones, and a real replica can replace them.
func TestAbandonedInit(t *testing.T) {
	t.Parallel()
	c := newManualCluster(t, 4)
	first := logstore.HardState{Term: lifecycle.InitialTerm, Commit: lifecycle.InitialIndex}
	for _, n := range c.nodes {
		var writes []logstore.Append
		for shard := range shardID(2) {
			writes = append(writes, logstore.Append{Shard: shard + 1, Replica: 99, HardState: &first, ResetLog: true,
				NeedSync: true,
				Base: &logstore.Base{
					Index: lifecycle.InitialIndex, Term: lifecycle.InitialTerm, Snapshot: "gone.snap",
					ConfState: &raftpb.ConfState{Voters: []uint64{99}},
				}})
		}
		if err := n.storage.Append(writes, true); err != nil {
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
	if c.nodes[i].storage.Log.Destroyed(1, 99) || c.nodes[i].storage.Log.Destroyed(2, 99) {
		t.Fatal("got a tombstone for a replica that never ran")
	}
	add := &placementv1.Replica{Id: m.NextReplicaId, Node: uint64(i + 1), Learner: true}
	old := replicasOf(m, 1)
	m = injectReplicas(c.nodes[i], m, 1, func(rs []*placementv1.Replica) []*placementv1.Replica {
		return append(rs, add)
	})
	c.eventually("the new replica has caught up", func() bool {
		r := c.setMembers(m, 1, append(slices.Clone(old), add))
		return r.Converged && slices.ContainsFunc(r.Members, func(x *nodev1.MemberStatus) bool {
			return x.Replica == add.Id && x.Replicating
		})
	})
}

// Gossip sends an announcement to a few random members, so it is often lost while most of them are dead.
func TestMapSpreadsWithoutGossipAnnouncement(t *testing.T) {
	t.Parallel()
	c := newManualCluster(t, 3)
	m := proto.CloneOf(c.init(1))
	from, to := c.nodes[0], c.nodes[1]
	from.peers.Gossip.SetSelf(func(g *gossip.Member) { g.ClusterID = "" })
	c.eventually("the announcements of the first node are ignored", func() bool {
		return to.peers.Gossip.Members()[0].ClusterID == ""
	})
	m.Generation++
	from.maps.Set(m)
	c.eventually("the second node has the map", func() bool { return to.maps.Get().Generation == m.Generation })
}
