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

// earlyCampaign schedules an election before the election timeout, because the leader's node is down, or because
// a voter has timed out and cannot win. PreVote keeps a false alarm from deposing a healthy leader.
type earlyCampaign struct {
	active   bool
	ticks    int // until the next attempt
	attempts int // remaining
	// inPlace marks a campaign in place of another voter, which a vote cancels.
	inPlace bool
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
	if g.IsVoter(g.ID) {
		g.early = earlyCampaign{active: true, ticks: g.stagger(raft.None), attempts: maxCampaignAttempts}
		g.maybeCampaign(budget)
	}
	return true
}

// stagger returns the ticks by which this voter lets the live voters before it in Peers campaign first.
func (g *Group) stagger(except uint64) (ticks int) {
	for _, p := range g.Peers {
		if p.Replica == g.ID {
			break
		}
		if p.Replica != except && g.IsVoter(p.Replica) && !g.host.NodeDown(p.Node) {
			ticks += campaignStaggerTicks
		}
	}
	return ticks
}

// campaignInPlace schedules an early campaign if this voter has no leader, and has rejected a PreVote for its shorter
// log. The group would otherwise wait for this voter's own timeout, which is up to twice as long as the sender's. A
// voter that has campaigned in this term abstains, because a leader that has stepped down is probably still impaired.
func (g *Group) campaignInPlace(preVote *raftpb.Message) {
	last := g.Log.Last()
	lastTerm, _ := g.Log.Term(last)
	shorter := preVote.GetLogTerm() < lastTerm || preVote.GetLogTerm() == lastTerm && preVote.GetIndex() < last
	s := g.Raft.BasicStatus()
	leaderless := s.Lead == raft.None || g.leaderSilence >= g.cfg.ElectionTick
	if !shorter || !leaderless || preVote.GetTerm() <= s.GetTerm() || preVote.GetTerm() == g.yieldedTerm ||
		s.GetVote() == g.ID || !g.IsVoter(g.ID) || g.early.active || g.host.Now() < g.nextInPlace {
		return
	}
	_ = g.Raft.ForgetLeader()
	g.host.Wake()
	g.nextInPlace = g.host.Now() + g.ElectionTimeout()
	g.early = earlyCampaign{active: true, ticks: 1 + g.stagger(preVote.GetFrom()), attempts: 1, inPlace: true}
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
	case g.leader != nil, g.early.attempts <= 0, g.Raft.BasicStatus().Lead != raft.None:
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
		if g.early.inPlace {
			g.early = earlyCampaign{}
		}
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
