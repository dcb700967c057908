package raftgroup

import "go.etcd.io/raft/v3"

const (
	// campaignStaggerTicks separates the early campaigns of successive voters, to avoid split votes.
	campaignStaggerTicks = 3
	// maxCampaignAttempts allows for voters that notice the broken connection late and ignore the first attempts.
	maxCampaignAttempts = 3
)

// earlyCampaign schedules an election before the election timeout, because the connection to the leader
// broke. PreVote keeps a false alarm from deposing a healthy leader.
type earlyCampaign struct {
	active   bool
	ticks    int // until the next attempt
	attempts int // remaining
}

// ReportDown handles a broken connection to a node. If the leader is on that node, a follower forgets the leader. The
// first live voter in Peers then campaigns immediately, and the others at staggered times. A campaign decrements
// *budget, as in [Group.Tick].
func (g *Group) ReportDown(n NodeID, budget *int) {
	if g.leader != nil || g.Lead == raft.None || g.LeaderNode() != n || g.early.active {
		return
	}
	_ = g.Raft.ForgetLeader()
	g.host.Wake()
	rank := 0
	for _, p := range g.Peers {
		switch {
		case !g.IsVoter(p.Replica):
		case p.Replica == g.ID:
			g.early = earlyCampaign{active: true, ticks: rank * campaignStaggerTicks, attempts: maxCampaignAttempts}
			g.maybeCampaign(budget)
			return
		case !g.host.NodeDown(p.Node):
			rank++
		}
	}
}

// Tick advances raft's clock. budget is the number of early campaigns that the host still allows across its
// groups; a campaign decrements it.
func (g *Group) Tick(budget *int) {
	g.Raft.Tick()
	switch {
	case g.leader != nil, g.Lead != raft.None, g.early.attempts <= 0:
		g.early = earlyCampaign{}
	case g.State != raft.StateCandidate:
		g.early.ticks--
		g.maybeCampaign(budget)
	}
}

func (g *Group) maybeCampaign(budget *int) {
	if g.early.ticks > 0 || *budget <= 0 {
		return
	}
	*budget--
	g.early.attempts--
	g.early.ticks = 1
	_ = g.Raft.Campaign()
	g.host.Wake()
}
