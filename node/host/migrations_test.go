package host

import (
	"errors"
	"slices"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// withNewShard returns a copy of m with a new shard whose bootstrap replica is on node.
func withNewShard(m *placementv1.Map, node uint64) (*placementv1.Map, *placementv1.Shard) {
	m = proto.CloneOf(m)
	s := &placementv1.Shard{Id: m.NextShardId, Region: "eu", Generation: 1, BootstrapReplica: m.NextReplicaId,
		Replicas: []*placementv1.Replica{{Id: m.NextReplicaId, Node: node}}}
	m.Shards = append(m.Shards, s)
	m.Generation++
	m.NextShardId++
	m.NextReplicaId++
	return m, s
}

// A bootstrap replica is created exactly once, even after a crash or if an abandoned init left a replica with
// its ID.
func TestBootstrapReplica(t *testing.T) {
	t.Parallel()
	c := newManualCluster(t, 3)
	m := c.init(2)
	restart := func(i int) {
		t.Helper()
		if err := c.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
		c.start(i)
		c.ready()
	}
	awaitLeader := func(i int, s *placementv1.Shard) (term uint64) {
		t.Helper()
		c.eventually("the bootstrap replica is the leader", func() bool { return hosted(c.nodes[i], s.Id) == "LEADER" })
		for _, r := range c.nodes[i].reporter.Status().Replicas {
			if r.Shard == s.Id {
				term = r.Term
			}
		}
		return term
	}

	m, first := withNewShard(m, 2)
	c.nodes[0].maps.Set(m)
	term := awaitLeader(1, first)
	restart(1)
	if after := awaitLeader(1, first); after <= term {
		t.Errorf("the replica was recreated: term %d after %d", after, term)
	}

	m, second := withNewShard(m, 3)
	n := c.nodes[2]
	n.storage.Log.Submit([]logstore.Append{{Shard: shardID(second.Id), Replica: second.BootstrapReplica,
		HardState: &logstore.HardState{Term: lifecycle.InitialTerm, Commit: lifecycle.InitialIndex}, ResetLog: true,
		NeedSync: true,
		Base: &logstore.Base{
			Index: lifecycle.InitialIndex, Term: lifecycle.InitialTerm, Snapshot: "gone.snap",
			ConfState: &raftpb.ConfState{Voters: []uint64{98, second.BootstrapReplica}},
		}}})
	if err := n.maps.Save(m); err != nil {
		t.Fatal(err)
	}
	restart(2)
	awaitLeader(2, second)
}

// A migration step reaches the destination's leader from any node, even if the cached leader is stale.
func TestStepsFindTheLeader(t *testing.T) {
	t.Parallel()
	c := newManualCluster(t, 4)
	m := c.init(2)
	step := func(n *Node, id uint32, migration uint64) worker.CallResult {
		return n.member.Load().Relay.Deliver(worker.Call{
			Shard: shard.ID(id),
			Step:  &shard.Command{Kind: shard.KindBeginMigration, Migration: &shard.Migration{ID: migration, Peer: 99}},
		})
	}
	for round := range uint64(2) {
		for i, n := range c.nodes {
			for id := uint32(1); id <= 2; id++ {
				var d worker.CallResult
				c.eventually("the step is delivered", func() bool {
					d = step(n, id, 10+round)
					return d.Err == nil
				})
				if d.Step.Status != shard.StatusOK || d.Step.Migration == nil ||
					d.Step.Migration.Generation == 0 {
					t.Fatalf("node %d, shard %d: %+v", i+1, id, d)
				}
			}
		}
		// Make the cached leaders stale.
		for id := uint32(1); id <= 2; id++ {
			c.eventually("another node leads", func() bool {
				to := slices.IndexFunc(c.nodes, func(n *Node) bool { return hosted(n, id) == "FOLLOWER" })
				if to < 0 {
					return false
				}
				_, err := c.nodes[to].placement.TransferLeader(t.Context(),
					&placementv1.TransferLeaderRequest{Shard: id, ToNode: uint64(to + 1)})
				return err == nil
			})
		}
	}
	c.eventually("exactly one node serves CountNames", func() bool { // the new leader may not be ready yet
		counted := 0
		for i, n := range c.nodes {
			q := &nodev1.CountNamesRequest{ClusterId: m.ClusterId, Shard: 1, Names: m.Shards[1].Owns}
			if r, err := n.peerService.CountNames(t.Context(), q); err == nil && r.Names == 0 {
				counted++
			} else if status.Code(err) != codes.FailedPrecondition {
				t.Fatalf("node %d counts names: %v %v", i+1, r, err)
			}
		}
		return counted == 1
	})
	if d := step(c.nodes[0], 77, 1); !errors.Is(d.Err, worker.ErrNotLeader) {
		t.Errorf("unknown shard: got %+v, want ErrNotLeader", d)
	}
	for desc, command := range map[string][]shard.Command{
		"none": nil, "another": {{Kind: shard.KindDropIdle, Registration: 1}}, "two": {
			{Kind: shard.KindBeginMigration, Migration: &shard.Migration{ID: 1}}, {
				Kind: shard.KindBeginMigration, Migration: &shard.Migration{ID: 1},
			},
		},
	} {
		b := shard.Batch{Commands: command}
		_, err := c.nodes[0].peerService.MigrationStep(t.Context(), &nodev1.MigrationStepRequest{
			ClusterId: m.ClusterId, Shard: 1, Command: b.AppendTo(nil),
		})
		if status.Code(err) != codes.InvalidArgument || !strings.HasPrefix(status.Convert(err).Message(), "command") {
			t.Errorf("invalid commands (%s): got %v, want INVALID_ARGUMENT", desc, err)
		}
	}
	if _, err := c.nodes[0].peerService.DriveMigration(t.Context(),
		&nodev1.DriveMigrationRequest{ClusterId: "other"}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("wrong cluster ID: got %v, want PERMISSION_DENIED", err)
	}
}
