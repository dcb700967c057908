package executor

import (
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"pgregory.net/rapid"
)

// TestNextStep checks that a group reaches any target configuration from any initial one, adding members as
// learners, changing at most two voters per step and never demoting the leader (X3).
func TestNextStep(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := &nodev1.SetMembersResponse{}
		for id := uint64(1); id <= uint64(rapid.IntRange(1, 6).Draw(t, "members")); id++ {
			g.Members = append(g.Members, &nodev1.MemberStatus{
				Replica: id, Node: id, Voter: id == 1 || rapid.Bool().Draw(t, "voter"), Replicating: true, Active: true,
			})
		}
		g.LeaderNode = 1
		var to targetConfig
		for id := uint64(1); id <= 8; id++ {
			if rapid.IntRange(0, 2).Draw(t, "wanted") > 0 {
				to = append(to, &placementv1.Replica{
					Id: id, Node: id, Learner: len(to) > 0 && rapid.IntRange(0, 4).Draw(t, "learner") == 0,
				})
			}
		}
		if len(to) == 0 {
			return
		}
		for range 40 {
			s := nextStep(g, to)
			if s.done {
				if len(g.Members) != len(to) {
					t.Fatalf("done with %+v, want %v", g.Members, to)
				}
				for _, r := range to {
					if m := memberOf(g, r.Id); m == nil || (m.Voter && r.Learner) || (!m.Voter && !r.Learner) {
						t.Fatalf("done with %+v, want %v", g.Members, to)
					}
				}
				return
			}
			if s.transfer {
				i := slices.IndexFunc(g.Members, func(m *nodev1.MemberStatus) bool {
					return m.Voter && to.voter(m.Replica)
				})
				if i < 0 {
					t.Fatalf("transfer requested, but no voter of %+v remains in %v", g.Members, to)
				}
				g.LeaderNode = g.Members[i].Node
				continue
			}
			promoted, demoted := 0, 0
			var members []*nodev1.MemberStatus
			for _, r := range s.members {
				m := memberOf(g, r.Id)
				if m == nil {
					if !r.Learner {
						t.Fatalf("replica %d was added as a voter, want a learner", r.Id)
					}
					m = &nodev1.MemberStatus{}
				}
				if !m.Voter && !r.Learner {
					promoted++
				}
				members = append(members, &nodev1.MemberStatus{
					Replica: r.Id, Node: r.Node, Voter: !r.Learner, Replicating: true, Active: true,
				})
			}
			after := &nodev1.SetMembersResponse{LeaderNode: g.LeaderNode, Members: members}
			for _, m := range g.Members {
				if m.Voter && !memberOf(after, m.Replica).GetVoter() {
					demoted++
				}
			}
			if promoted+demoted > 2 || !memberOf(after, g.LeaderNode).GetVoter() || s.blocked != "" {
				t.Fatalf("invalid step from %+v with leader %d to %+v, target %v (%s)",
					g.Members, g.LeaderNode, members, to, s.blocked)
			}
			g = after
		}
		t.Fatalf("%v was not reached: %+v", to, g.Members)
	})
}

// TestOddVoters checks that changes between three and five voters skip four, where one zone failure could
// lose quorum.
func TestOddVoters(t *testing.T) {
	for _, c := range [][2]uint64{{3, 5}, {5, 3}} {
		g, to := &nodev1.SetMembersResponse{LeaderNode: 1}, targetConfig{}
		for id := range uint64(5) {
			g.Members = append(g.Members, &nodev1.MemberStatus{
				Replica: id + 1, Node: id + 1, Voter: id < c[0], Replicating: true, Active: true,
			})
			if id < c[1] {
				to = append(to, &placementv1.Replica{Id: id + 1, Node: id + 1})
			}
		}
		voters := uint64(0)
		for _, r := range nextStep(g, to).members {
			if !r.Learner {
				voters++
			}
		}
		if voters != c[1] {
			t.Errorf("from %d to %d voters: got an intermediate step with %d", c[0], c[1], voters)
		}
	}
}

// TestNextStepBlocked checks that lagging learners are not promoted and that no step leaves the group without an
// active quorum.
func TestNextStepBlocked(t *testing.T) {
	group := func(change func(*nodev1.SetMembersResponse)) *nodev1.SetMembersResponse {
		g := &nodev1.SetMembersResponse{LeaderNode: 1}
		for id := uint64(1); id <= 4; id++ {
			g.Members = append(g.Members, &nodev1.MemberStatus{
				Replica: id, Node: id, Voter: id < 4, Replicating: true, Active: true,
			})
		}
		change(g)
		return g
	}
	to := targetConfig{{Id: 1, Node: 1}, {Id: 2, Node: 2}, {Id: 4, Node: 4}}
	for name, change := range map[string]func(*nodev1.SetMembersResponse){
		"lags":          func(g *nodev1.SetMembersResponse) { g.Members[3].LagEntries = maxPromotionLag + 1 },
		"probing":       func(g *nodev1.SetMembersResponse) { g.Members[3].Replicating = false },
		"silent":        func(g *nodev1.SetMembersResponse) { g.Members[3].Active = false },
		"others silent": func(g *nodev1.SetMembersResponse) { g.Members[1].Active, g.Members[3].Active = false, false },
	} {
		if s := nextStep(group(change), to); s.blocked == "" || len(s.members) != 4 || !s.members[3].Learner {
			t.Errorf("%s: %+v", name, s)
		}
	}
	shrink := targetConfig{{Id: 1, Node: 1}}
	dead := group(func(g *nodev1.SetMembersResponse) { g.Members = g.Members[:3]; g.Members[2].Active = false })
	dead.Members[1].Active = false
	if s := nextStep(dead, targetConfig{{Id: 1, Node: 1}, {Id: 2, Node: 2}}); s.blocked == "" {
		t.Errorf("target without an active quorum: got %+v, want a blocked step", s)
	}
	if s := nextStep(group(func(*nodev1.SetMembersResponse) {}), shrink); s.blocked != "" || s.done {
		t.Errorf("got %+v", s)
	}
	// Of two voters to remove, the inactive one is swapped out first.
	swap := group(func(g *nodev1.SetMembersResponse) { g.Members[2].Active = false })
	if s := nextStep(swap, targetConfig{{Id: 1, Node: 1}, {Id: 4, Node: 4}}); s.members[1].Learner ||
		!s.members[2].Learner || s.members[3].Learner {
		t.Errorf("an active voter was demoted before an inactive one: %+v", s.members)
	}
}
