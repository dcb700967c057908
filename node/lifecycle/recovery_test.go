package lifecycle

import (
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// Recovery requires a lost quorum and the most up-to-date of the reachable replicas.
func TestRecoverable(t *testing.T) {
	const long, stuck = 20_000, 30_000
	at := func(replica, term, index uint64, role string, leaderless uint64) *placementv1.ReplicaStatus {
		return &placementv1.ReplicaStatus{
			Shard: 4, Replica: replica, LastTerm: term, LastIndex: index, Role: role, LeaderlessMs: leaderless,
		}
	}
	m := &placementv1.Map{}
	s := &placementv1.Shard{Id: 4}
	for id := range uint64(5) {
		m.Nodes = append(m.Nodes, &placementv1.Node{Id: id + 1, Name: "n" + string(rune('1'+id))})
		s.Replicas = append(s.Replicas, &placementv1.Replica{Id: id + 11, Node: id + 1})
	}
	for _, c := range []struct {
		name     string
		statuses []*placementv1.ReplicaStatus
		want     string // substring of the error; empty for success
	}{
		{"alone", []*placementv1.ReplicaStatus{at(11, 5, 90, "FOLLOWER", long), nil, nil, nil, nil}, ""},
		{
			"peer is behind", []*placementv1.ReplicaStatus{
				at(11, 5, 90, "FOLLOWER", long), at(12, 4, 95, "CANDIDATE", long), nil, nil, nil,
			}, "",
		},
		{
			"peer is ahead", []*placementv1.ReplicaStatus{at(11, 5, 90, "FOLLOWER", long), nil,
				at(13, 5, 91, "FOLLOWER", long), nil, nil}, "replica 13 has a more recent log",
		},
		{
			"with a majority", []*placementv1.ReplicaStatus{at(11, 5, 90, "FOLLOWER", long), at(12, 5, 90, "FOLLOWER",
				long), nil, nil, at(15, 5, 90, "FOLLOWER", long)}, "3 of 5 voters are reachable (n1, n2, n5)",
		},
		{
			"with a majority that elects no leader", []*placementv1.ReplicaStatus{at(11, 5, 90, "CANDIDATE", stuck),
				at(12, 5, 90, "CANDIDATE", stuck), nil, nil, at(15, 5, 90, "CANDIDATE", stuck)}, "",
		},
		{
			"with replicas that don't vote", []*placementv1.ReplicaStatus{
				at(11, 5, 90, "FOLLOWER", long), at(12, 5, 90, "LEARNER", long), nil, nil,
				at(15, 5, 90, "FOLLOWER", long),
			}, "",
		},
		{
			"recent leader", []*placementv1.ReplicaStatus{at(11, 5, 90, "FOLLOWER", 900), nil, nil, nil, nil},
			"it had a leader",
		},
		{
			"is the leader", []*placementv1.ReplicaStatus{at(11, 5, 90, "LEADER", 0), nil, nil, nil, nil},
			"it had a leader",
		},
		{
			"without a state", []*placementv1.ReplicaStatus{at(11, 0, 0, "LEARNER", long), nil, nil, nil, nil},
			"replica 11 never received",
		},
		{
			"unreachable", []*placementv1.ReplicaStatus{nil, at(12, 5, 90, "FOLLOWER", long), nil, nil, nil},
			"replica 11 is unreachable",
		},
	} {
		err := CheckRecoverable(m, s, 11, c.statuses)
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}
