package executor

import (
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// beginMove returns a four-node map with an operator on shard 1, and that shard's group before the change.
func beginMove(t *testing.T) (*placementv1.Map, *nodev1.SetMembersResponse) {
	t.Helper()
	var infos []*placementv1.Node
	for _, n := range []string{"n1", "n2", "n3", "n4"} {
		infos = append(infos, &placementv1.Node{Name: n, Address: n + ":1", Region: "eu"})
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", infos, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	machine, err := placement.NewMachine(m, 0)
	if err != nil {
		t.Fatal(err)
	}
	s := placement.ShardByID(m, 1)
	group := &nodev1.SetMembersResponse{LeaderNode: s.Replicas[0].Node}
	free := uint64(1 + 2 + 3 + 4)
	for _, r := range s.Replicas {
		free -= r.Node
		group.Members = append(group.Members, &nodev1.MemberStatus{
			Replica: r.Id, Node: r.Node, Voter: true, Replicating: true, Active: true, Match: 10,
		})
	}
	next, err := placement.Preview(machine.Map(), &placementv1.BeginMoveCommand{
		Shard: 1, Leave: []uint64{s.Replicas[2].Id}, Join: []uint64{free}, Actor: "alice",
	})
	if err != nil {
		t.Fatal(err)
	}
	return next, group
}

// runUntilProposal steps an executor, serving its SetMembers requests with the callback, until it proposes a command.
// Other requests get no response.
func runUntilProposal(
	t *testing.T, limit time.Duration, m *placementv1.Map,
	respond func(desired []*placementv1.Replica) *nodev1.SetMembersResponse,
) (placement.Command, time.Duration) {
	t.Helper()
	e, loads, now := New(), load.NewTracker(0), time.Duration(0)
	var responses []Response
	for now < limit {
		out := e.Step(Input{Now: now, Map: m, Loads: loads, Responses: responses})
		responses = nil
		for _, f := range out.Effects {
			if f.Propose != nil {
				return f.Propose, now
			}
			if f.SetMembers != nil {
				responses = append(responses, Response{ID: f.ID, Group: respond(f.SetMembers.Members)})
			}
		}
		now = max(out.Next, now+time.Millisecond)
	}
	t.Fatalf("no proposal after %s; operators: %v", now, m.Operators)
	return nil, now
}

// TestLeaderRejects checks that an operator whose steps are always rejected is canceled, but only after
// StallTimeout (X4).
func TestLeaderRejects(t *testing.T) {
	m, group := beginMove(t)
	group.RejectReason = "not now"
	c, now := runUntilProposal(t, 2*StallTimeout, m,
		func([]*placementv1.Replica) *nodev1.SetMembersResponse { return group })
	if _, ok := c.(*placementv1.CancelOperatorRequest); !ok || now < StallTimeout {
		t.Errorf("got %T after %s, want CancelOperator after StallTimeout", c, now)
	}
}

// A leadership transfer without a response has failed. Otherwise a move of the leader's replica would retry one target
// for ever (X4).
func TestUnansweredTransfer(t *testing.T) {
	m, group := beginMove(t)
	o, s := m.Operators[0], placement.ShardByID(m, 1)
	joined := placement.ReplicaByID(s, o.NewReplicas[0])
	group.LeaderNode = placement.ReplicaByID(s, o.OldReplicas[0]).Node
	group.Members = append(group.Members, &nodev1.MemberStatus{
		Replica: joined.Id, Node: joined.Node, Replicating: true, Active: true, Match: 10,
	})
	c, now := runUntilProposal(t, 2*StallTimeout, m,
		func([]*placementv1.Replica) *nodev1.SetMembersResponse { return group })
	if _, ok := c.(*placementv1.CancelOperatorRequest); !ok || now < StallTimeout {
		t.Errorf("got %T after %s, want CancelOperator after StallTimeout", c, now)
	}
}

// A learner that has caught up keeps receiving the entries of a busy shard. That must not hide a stalled operator (X4,
// seed 73002499), but one whose learner is still catching up must continue.
func TestProgressInBusyShard(t *testing.T) {
	for _, c := range []struct {
		name       string
		otherJoins bool // otherwise the other learner is a permanent one, as in the meta shard
		update     func(g *nodev1.SetMembersResponse, joining *nodev1.MemberStatus)
		want       time.Duration
	}{
		{"one of two dead", true, func(*nodev1.SetMembersResponse, *nodev1.MemberStatus) {}, StallTimeout},
		{"dead learner", false, func(*nodev1.SetMembersResponse, *nodev1.MemberStatus) {}, StallTimeout},
		{"slow learner", true, func(_ *nodev1.SetMembersResponse, l *nodev1.MemberStatus) {
			l.Match++
		}, OperatorTimeout},
		{"slow snapshot", false, func(_ *nodev1.SetMembersResponse, l *nodev1.MemberStatus) {
			l.SnapshotBytes++
		}, OperatorTimeout},
		{"failing snapshot", false, func(_ *nodev1.SetMembersResponse, l *nodev1.MemberStatus) {
			l.SnapshotBytes = (l.SnapshotBytes + 1) % 10
		}, StallTimeout},
		{"learner falls behind", false, func(g *nodev1.SetMembersResponse, l *nodev1.MemberStatus) {
			g.RejectReason = "not now"
			l.Replicating, l.Active, l.LagEntries = true, true, l.Match*maxPromotionLag
			l.Match++
		}, OperatorTimeout},
		{"rejected promotion", false, func(g *nodev1.SetMembersResponse, l *nodev1.MemberStatus) {
			g.RejectReason = "not now"
			l.Replicating, l.Active = true, true
			l.Match++
		}, StallTimeout},
	} {
		t.Run(c.name, func(t *testing.T) {
			m, group := beginMove(t)
			joining := &nodev1.MemberStatus{Replica: m.Operators[0].NewReplicas[0]}
			other := &nodev1.MemberStatus{Replica: joining.Replica + 1, Replicating: true, Active: true}
			group.Members = append(group.Members, joining, other)
			if c.otherJoins {
				m.Operators[0].NewReplicas = append(m.Operators[0].NewReplicas, other.Replica)
			}
			respond := func([]*placementv1.Replica) *nodev1.SetMembersResponse {
				other.Match++
				other.LagEntries = other.Match % 2 * 2 * maxPromotionLag // it falls behind in bursts
				c.update(group, joining)
				return group
			}
			got, now := runUntilProposal(t, 2*OperatorTimeout, m, respond)
			if _, ok := got.(*placementv1.CancelOperatorRequest); !ok || now < c.want || now > c.want+time.Minute {
				t.Errorf("got %T after %s, want CancelOperator after %s", got, now, c.want)
			}
		})
	}
}

// TestDemotedDeadVoter covers a voter that a delayed request demoted before its node died. An unrelated operator must
// still complete or roll back, so that the dead replica can be replaced.
func TestDemotedDeadVoter(t *testing.T) {
	for _, canceled := range []bool{false, true} {
		m, group := beginMove(t)
		if canceled {
			m.Operators[0].CancelReason = "changed my mind"
		}
		lost := group.Members[1]
		lost.Voter, lost.Active = false, false
		dead := lost.Replica
		c, now := runUntilProposal(t, time.Minute, m, func(desired []*placementv1.Replica) *nodev1.SetMembersResponse {
			next := &nodev1.SetMembersResponse{LeaderNode: group.LeaderNode, Converged: true}
			for _, r := range desired {
				next.Members = append(next.Members, &nodev1.MemberStatus{
					Replica: r.Id, Node: r.Node, Voter: !r.Learner, Replicating: r.Id != dead, Active: r.Id != dead,
					Match: 10,
				})
			}
			if len(desired) > 0 {
				group = next
			}
			return group
		})
		end, ok := c.(*placementv1.EndMoveCommand)
		if !ok || len(end.Removed) != 1 || memberOf(group, dead).GetVoter() {
			t.Errorf("canceled=%t: got %#v after %s with group %+v, want EndMove of one replica",
				canceled, c, now, group)
		}
	}
}

// TestStaleLeaderHints checks that the leader is found, for any group size, when all followers return a dead node as
// their leader hint.
func TestStaleLeaderHints(t *testing.T) {
	for n := 2; n <= 7; n++ {
		s := &placementv1.Shard{Id: 1}
		for i := range n {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: uint64(i + 1), Node: uint64(i + 1)})
		}
		for leader := uint64(1); leader < uint64(n); leader++ { // node n is dead
			e, q := New(), &poller{shard: 1}
			e.in = Input{Map: &placementv1.Map{Shards: []*placementv1.Shard{s}}, Loads: load.NewTracker(0)}
			asked := map[uint64]bool{}
			for range 3 * n {
				node := e.pickNode(q)
				asked[node] = true
				if node == uint64(n) {
					e.backOff(q, 0)
				} else {
					e.backOff(q, uint64(n))
				}
			}
			if !asked[leader] {
				t.Errorf("%d replicas: node %d was never contacted", n, leader)
			}
		}
	}
}
