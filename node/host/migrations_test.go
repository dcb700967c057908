package host

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// founded is a map with one more shard, which is to begin on a node.
func founded(m *placementv1.Map, node uint64) (*placementv1.Map, *placementv1.Shard) {
	m = proto.CloneOf(m)
	s := &placementv1.Shard{Id: m.NextShardId, Region: "eu", Generation: 1, BootstrapReplica: m.NextReplicaId,
		Replicas: []*placementv1.Replica{{Id: m.NextReplicaId, Node: node}}}
	m.Shards = append(m.Shards, s)
	m.Generation++
	m.NextShardId++
	m.NextReplicaId++
	return m, s
}

// TestFounder: the node that the map names makes the first replica of a shard, also if
// it ended in between, and if an init that was given up has left one of that id. Once
// it has begun it is never made again.
func TestFounder(t *testing.T) {
	t.Parallel()
	c := steadyCluster(t, 3)
	m := c.init(2)
	restart := func(i int) {
		t.Helper()
		if err := c.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
		c.start(i)
		c.ready()
	}
	begun := func(i int, s *placementv1.Shard) (term uint64) {
		t.Helper()
		c.eventually("the founder leads", func() bool { return hosted(c.nodes[i], s.Id) == "LEADER" })
		for _, r := range c.nodes[i].status(false).Replicas {
			if r.Shard == s.Id {
				term = r.Term
			}
		}
		return term
	}

	m, first := founded(m, 2)
	c.nodes[0].setMap(m)
	term := begun(1, first)
	restart(1)
	if after := begun(1, first); after <= term {
		t.Errorf("it began anew: term %d after %d", after, term)
	}

	m, second := founded(m, 3)
	n := c.nodes[2]
	n.store.Submit([]logstore.Append{{Shard: shardID(second.Id), Replica: second.BootstrapReplica, HardState: &logstore.HardState{Term: firstTerm, Commit: firstIndex}, ResetLog: true, NeedSync: true,
		Base: &logstore.Base{Index: firstIndex, Term: firstTerm, Snapshot: "gone.snap", ConfState: &raftpb.ConfState{Voters: []uint64{98, second.BootstrapReplica}}}}})
	if err := n.saveMap(m); err != nil {
		t.Fatal(err)
	}
	restart(2)
	begun(2, second)
}

// TestStepsFindTheLeader: a step of a migration gets to the leader of its shard from any
// node, whatever that one knows of it, and says who leads where it can't.
func TestStepsFindTheLeader(t *testing.T) {
	t.Parallel()
	c := steadyCluster(t, 4)
	m := c.init(2)
	step := func(n *Node, id uint32, migration uint64) worker.MigrationStepDone {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		d, leader := n.stepAtLeader(ctx, worker.MigrationStep{Shard: shard.ID(id), Kind: shard.KindBegin, Migration: &shard.Migration{ID: migration, Peer: 99}})
		n.steps.begin()
		n.steps.end(shard.ID(id), leader)
		return d
	}
	for round := range uint64(2) {
		for i, n := range c.nodes {
			for id := uint32(1); id <= 2; id++ {
				var d worker.MigrationStepDone
				c.eventually("a step gets there", func() bool {
					d = step(n, id, 10+round)
					return d.Err == nil
				})
				if d.Result.Status != shard.StatusOK || d.Result.Migration == nil || d.Result.Migration.Generation == 0 {
					t.Fatalf("node %d, shard %d: %+v", i+1, id, d)
				}
			}
		}
		// What the nodes have learned is old now.
		for id := uint32(1); id <= 2; id++ {
			c.eventually("another node leads", func() bool {
				to := slices.IndexFunc(c.nodes, func(n *Node) bool { return hosted(n, id) == "FOLLOWER" })
				if to < 0 {
					return false
				}
				_, err := admin{n: c.nodes[to]}.TransferLeader(t.Context(), &placementv1.TransferLeaderRequest{Shard: id, ToNode: uint64(to + 1)})
				return err == nil
			})
		}
	}
	counted := 0
	for i, n := range c.nodes {
		q := &nodev1.CountNamesRequest{ClusterId: m.ClusterId, Shard: 1, Names: m.Shards[1].Owns}
		if r, err := (peerService{n: n}).CountNames(t.Context(), q); err == nil && r.Names == 0 {
			counted++
		} else if status.Code(err) != codes.FailedPrecondition {
			t.Errorf("node %d counts names: %v %v", i+1, r, err)
		}
	}
	if counted != 1 {
		t.Errorf("%d nodes count the names of one shard", counted)
	}
	if d := step(c.nodes[0], 77, 1); !errors.Is(d.Err, worker.ErrNotLeader) {
		t.Errorf("a shard that is nowhere: %+v", d)
	}
	for what, command := range map[string][]shard.Command{"none": nil, "another": {{Kind: shard.KindLeave, Registration: 1}}, "two": {{Kind: shard.KindBegin, Migration: &shard.Migration{ID: 1}}, {Kind: shard.KindBegin, Migration: &shard.Migration{ID: 1}}}} {
		b := shard.Batch{Commands: command}
		_, err := peerService{n: c.nodes[0]}.MigrationStep(t.Context(), &nodev1.MigrationStepRequest{ClusterId: m.ClusterId, Shard: 1, Command: b.AppendTo(nil)})
		if status.Code(err) != codes.InvalidArgument || !strings.HasPrefix(status.Convert(err).Message(), "command") {
			t.Errorf("%s instead of a step: %v", what, err)
		}
	}
	if _, err := (peerService{n: c.nodes[0]}).DriveMigration(t.Context(), &nodev1.DriveMigrationRequest{ClusterId: "other"}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("a foreign caller gets %v", err)
	}
}
