package admincmd

import (
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
)

// Two of five nodes survive. Shard 0 has a quorum. Shard 1 has a voter and a learner. Shard 2 has two of five
// voters, the second with the later term. Shard 3 has only an empty learner.
func TestRecovery(t *testing.T) {
	st := &placementv1.ClusterStatusResponse{Map: &placementv1.Map{ClusterId: "1f2e3d4c00000000"}}
	on := func(id uint32, nodes ...uint64) {
		s := &placementv1.Shard{Id: id}
		for _, n := range nodes {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: uint64(id)*10 + n, Node: n})
		}
		st.Map.Shards = append(st.Map.Shards, s)
	}
	for n := range uint64(5) {
		st.Map.Nodes = append(st.Map.Nodes, &placementv1.Node{Id: n + 1, Name: "n" + string(rune('1'+n))})
		st.Nodes = append(st.Nodes, &placementv1.NodeStatus{Node: n + 1, Reachable: n < 2})
	}
	on(0, 1, 2, 3)
	on(1, 1, 2, 5)
	on(2, 1, 2, 3, 4, 5)
	on(3, 2, 3, 4, 5)
	report := func(n int, shard uint32, role string, term, index uint64) {
		st.Nodes[n-1].Replicas = append(st.Nodes[n-1].Replicas, &placementv1.ReplicaStatus{
			Shard: shard, Replica: uint64(shard)*10 + uint64(n), Role: role, LastTerm: term, LastIndex: index,
		})
	}
	report(1, 0, "LEADER", 3, 9)
	report(2, 0, "FOLLOWER", 3, 9)
	report(1, 1, "FOLLOWER", 3, 9)
	report(2, 1, "LEARNER", 3, 4)
	report(1, 2, "FOLLOWER", 3, 90)
	report(2, 2, "FOLLOWER", 4, 80)
	st.Map.Migrations = []*placementv1.Migration{{Id: 1, FromShard: 0, ToShard: 2}}
	report(2, 3, "LEARNER", 0, 0)

	r := planRecovery(st)
	if cli.Ranges(r.lost) != "1-3" || cli.Ranges(r.noSurvivor) != "3" ||
		strings.Join(r.unreachable, " ") != "n3 n4 n5" {
		t.Fatalf("%+v", r)
	}
	if b := r.best(); len(b) != 2 || b[0].Replica != 11 || b[1].Replica != 22 {
		t.Errorf("got survivors %+v, want replicas 11 and 22", b)
	}
	if cli.Ranges(r.migrating) != "2" {
		t.Errorf("got migrating shards %v, want 2", r.migrating)
	}
	if one, err := r.only([]uint32{2}); err != nil || len(one.best()) != 1 || len(one.noSurvivor) != 0 ||
		len(r.lost) != 3 {
		t.Errorf("%+v, %v", one, err)
	}
	if _, err := r.only([]uint32{0}); err == nil || !strings.Contains(err.Error(), "needs no recovery") {
		t.Errorf("a shard with a majority: %v", err)
	}
	r.lost = []uint32{0, 1, 4, 5}
	if _, err := r.only([]uint32{1}); err == nil || !strings.Contains(err.Error(), "must be recovered first") {
		t.Errorf("without the meta shard: %v", err)
	}
	if got := cli.Ranges(r.lost); got != "0-1, 4-5" {
		t.Error(got)
	}
}
