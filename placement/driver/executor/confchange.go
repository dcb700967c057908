package executor

import (
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// maxPromotionLag is the number of entries by which a learner may lag when its promotion is requested. The leader
// checks again.
const maxPromotionLag = 100

// targetConfig is the final membership that a Raft group should reach.
type targetConfig []*placementv1.Replica

func (g targetConfig) has(id uint64) bool {
	return slices.ContainsFunc(g, func(r *placementv1.Replica) bool { return r.Id == id })
}

func (g targetConfig) voter(id uint64) bool {
	return slices.ContainsFunc(g, func(r *placementv1.Replica) bool { return r.Id == id && !r.Learner })
}

// memberOf returns the member of a Raft group with a replica ID, or nil.
func memberOf(g *nodev1.SetMembersResponse, id uint64) *nodev1.MemberStatus {
	if i := slices.IndexFunc(g.GetMembers(), func(m *nodev1.MemberStatus) bool { return m.Replica == id }); i >= 0 {
		return g.Members[i]
	}
	return nil
}

// caughtUp reports whether m can be promoted to voter.
func caughtUp(m *nodev1.MemberStatus) bool {
	return m.Replicating && m.Active && m.LagEntries <= maxPromotionLag
}

// step is the next action that brings a group closer to its target configuration.
type step struct {
	// done means that the group has reached the target.
	done bool
	// members is the membership to request.
	members []*placementv1.Replica
	// transfer means that the leader must transfer leadership before it can be demoted.
	transfer bool
	// blocked is the reason that no change is possible now. If it is set, members is the current membership.
	blocked string
}

// nextStep computes the next step of group g towards the target configuration. g must not be in a joint
// configuration.
func nextStep(g *nodev1.SetMembersResponse, target targetConfig) step {
	present := make([]*placementv1.Replica, len(g.Members))
	for i, m := range g.Members {
		present[i] = &placementv1.Replica{Id: m.Replica, Node: m.Node, Learner: !m.Voter}
	}
	// Add new members as learners first, which does not affect the quorum.
	desired := slices.Clone(present)
	for _, r := range target {
		if memberOf(g, r.Id) == nil {
			desired = append(desired, &placementv1.Replica{Id: r.Id, Node: r.Node, Learner: true})
		}
	}
	if len(desired) > len(present) {
		return step{members: desired}
	}

	var promote, demote []*nodev1.MemberStatus
	stay := 0 // voters that remain
	leads := false
	for _, m := range g.Members {
		switch {
		case !m.Voter && target.voter(m.Replica):
			if !caughtUp(m) {
				return step{members: present, blocked: StepCatchUp}
			}
			promote = append(promote, m)
		case m.Voter && target.voter(m.Replica):
			stay++
		case m.Voter:
			demote = append(demote, m)
			leads = leads || m.Node == g.LeaderNode
		}
	}
	if leads && stay > 0 {
		return step{transfer: true}
	}
	if leads {
		demote = nil // all voters are leaving: first promote a learner that can take over leadership
	}
	// Demote inactive voters first to preserve fault tolerance.
	slices.SortStableFunc(demote, func(a, b *nodev1.MemberStatus) int {
		switch {
		case !a.Active && b.Active:
			return -1
		case a.Active && !b.Active:
			return 1
		}
		return 0
	})
	// Swap one voter, or add or remove two at once. Growing from three voters to five must skip four, because
	// losing a zone that hosts two of four voters would lose quorum.
	if len(promote) > 0 && len(demote) > 0 {
		promote, demote = promote[:1], demote[:1]
	}
	promote, demote = promote[:min(2, len(promote))], demote[:min(2, len(demote))]
	if len(promote)+len(demote) > 0 {
		up, voters := 0, 0
		for i, r := range desired {
			m := g.Members[i]
			if demoted := slices.Contains(demote, m); demoted || slices.Contains(promote, m) {
				desired[i] = &placementv1.Replica{Id: r.Id, Node: r.Node, Learner: demoted}
			}
			if !desired[i].Learner {
				voters++
				if m.Active || m.Node == g.LeaderNode {
					up++
				}
			}
		}
		if up <= voters/2 {
			return step{members: present, blocked: StepWaitForQuorum}
		}
		return step{members: desired}
	}
	desired = slices.DeleteFunc(desired, func(r *placementv1.Replica) bool { return !target.has(r.Id) })
	if len(desired) < len(present) {
		return step{members: desired}
	}
	return step{done: true, members: desired}
}
