package raftgroup

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	// campaignStaggerTicks separates the early campaigns of successive voters, to avoid split votes.
	campaignStaggerTicks = 3
	// maxCampaignAttempts allows for voters that notice the broken connection late and ignore the first attempts.
	maxCampaignAttempts = 3
)

// earlyCampaign schedules an election before the election timeout, because the leader's node is down.
// PreVote keeps a false alarm from deposing a healthy leader.
type earlyCampaign struct {
	active   bool
	ticks    int // until the next attempt
	attempts int // remaining
}

// Budget is the work that the host still allows across its groups in one tick. It spreads the elections after a node
// failure over time.
type Budget struct {
	// Campaigns counts early campaigns, and Wakes the quiescent followers that wake because of a timeout.
	Campaigns, Wakes int
}

// ReportDown handles a node that is down (see [Host]). If the leader is on that node, a follower forgets the leader and
// returns true. The first live voter in Peers then campaigns immediately, and the others at staggered times.
func (g *Group) ReportDown(n NodeID, budget *Budget) bool {
	if g.leader != nil || g.Lead == raft.None || g.LeaderNode() != n || g.early.active {
		return false
	}
	g.Quiescence.wake(g.cfg.ElectionTick)
	_ = g.Raft.ForgetLeader()
	g.host.Wake()
	rank := 0
	for _, p := range g.Peers {
		switch {
		case !g.IsVoter(p.Replica):
		case p.Replica == g.ID:
			g.early = earlyCampaign{active: true, ticks: rank * campaignStaggerTicks, attempts: maxCampaignAttempts}
			g.maybeCampaign(budget)
			return true
		case !g.host.NodeDown(p.Node):
			rank++
		}
	}
	return true
}

// Tick advances raft's clock, or the timeout of a quiescent member.
func (g *Group) Tick(budget *Budget) {
	g.ticks++
	if g.Quiescence.active {
		g.Quiescence.tick(budget)
		g.leaderSilence = 0
		return
	}
	if g.State == raft.StateCandidate && g.durableTerm < g.Term {
		return // the election starts when the vote requests are sent
	}
	g.Raft.Tick()
	g.leaderSilence++
	if g.leaderSilence == 2*g.cfg.ElectionTick && !g.IsVoter(g.ID) {
		// A learner never campaigns, so it would report a lost leader for ever, which prevents a recovery.
		_ = g.Raft.ForgetLeader()
	}
	switch {
	case g.leader != nil, g.Lead != raft.None, g.early.attempts <= 0:
		g.early = earlyCampaign{}
	case g.State != raft.StateCandidate:
		g.early.ticks--
		g.maybeCampaign(budget)
	}
}

// Expedite wakes the member or starts its early campaign, if only the Budget has delayed that. Call it when a client
// needs the group's leader.
func (g *Group) Expedite() {
	switch {
	case g.Quiescence.TimedOut():
		g.Quiescence.wake(2*g.cfg.ElectionTick - 1) // the longest election timeout
	case g.early.attempts > 0 && g.Lead == raft.None && g.State != raft.StateCandidate:
		g.maybeCampaign(&Budget{Campaigns: 1})
	}
}

func (g *Group) maybeCampaign(budget *Budget) {
	if g.early.ticks > 0 || budget.Campaigns <= 0 {
		return
	}
	budget.Campaigns--
	g.early.attempts--
	g.early.ticks = 1
	_ = g.Raft.Campaign()
	g.host.Wake()
}

// recordVote notes whether raft has just granted a vote request.
func (g *Group) recordVote(request *raftpb.Message) {
	if s := g.Raft.BasicStatus(); s.GetTerm() == request.GetTerm() && s.GetVote() == request.GetFrom() {
		g.voteSettles = g.host.Now() + g.ElectionTimeout()/2
	}
}

// awaitsWinner reports whether this member has voted so recently that the election may still succeed. It then ignores
// PreVotes. Raft does that only once it knows the leader, so if votes are slow, as on a saturated machine, a rival that
// has timed out would depose the winner. After a split vote with normal latency, no candidate times out this early.
func (g *Group) awaitsWinner() bool { return g.host.Now() < g.voteSettles }

// breakTie reports whether to drop m because this member has abandoned its current PreVote. Two members with equal logs
// that time out within one network delay would grant each other's PreVote and then split the vote, which between
// regions happens in up to half of all attempts. The one with the higher replica ID therefore yields. It does so only
// once per term: the rival may be unable to win, and raft draws no new timeout after a failed PreVote, so the two could
// collide forever.
func (g *Group) breakTie(m *raftpb.Message) bool {
	if m.GetType() == raftpb.MsgPreVote && g.State == raft.StatePreCandidate && m.GetFrom() < g.ID &&
		m.GetTerm() == g.Term+1 && m.GetTerm() != g.yieldedTerm &&
		m.GetIndex() == g.Log.Last() && !g.Log.conflicts(m.GetIndex(), m.GetLogTerm()) {
		g.yielded, g.yieldedTerm = true, m.GetTerm()
	}
	return g.yielded && m.GetType() == raftpb.MsgPreVoteResp && !m.GetReject()
}
