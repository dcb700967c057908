package raftgroup

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Valid reports whether m is well-formed and comes from a replica on the given node. Raft assumes both, and
// panics on some violations.
func (g *Group) Valid(from NodeID, m *raftpb.Message) bool {
	if m.GetTo() != g.ID || m.GetFrom() == g.ID || g.node(m.GetFrom()) != from || from == 0 || m.GetTerm() == 0 {
		return false
	}
	switch m.GetType() {
	case raftpb.MsgVote, raftpb.MsgPreVote:
		return g.Initialized() // a replica does not vote before its first snapshot (W13)
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp, raftpb.MsgTimeoutNow, raftpb.MsgHeartbeat:
		return true
	case raftpb.MsgHeartbeatResp:
		return len(m.GetContext()) == 0 || m.GetTerm() < g.Term || g.lastRead.validEcho(m)
	case raftpb.MsgAppResp:
		return m.GetReject() || m.GetTerm() < g.Term || m.GetIndex() <= g.Log.Last()
	case raftpb.MsgSnap:
		md := m.GetSnapshot().GetMetadata()
		return md.GetIndex() > 0 && md.GetTerm() > 0 && md.GetTerm() <= m.GetTerm() &&
			len(md.GetConfState().GetVoters()) > 0
	case raftpb.MsgApp:
		return validAppend(m)
	}
	return false
}

func validAppend(m *raftpb.Message) bool {
	if m.GetIndex() == 0 {
		return false // every log starts after a snapshot
	}
	index, term := m.GetIndex(), m.GetLogTerm()
	for _, e := range m.GetEntries() {
		index++
		if e.GetIndex() != index || e.GetTerm() < term || e.GetTerm() > m.GetTerm() {
			return false
		}
		term = e.GetTerm()
	}
	return true
}

// Step passes a peer's message to raft. The message must have passed Valid and Log.Verify.
func (g *Group) Step(m *raftpb.Message) {
	if m.GetType() == raftpb.MsgPreVote && g.awaitsWinner() || g.breakTie(m) {
		return
	}
	g.Quiescence.beforeStep(m)
	switch m.GetType() {
	case raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap:
		g.leaderSilence = 0
	case raftpb.MsgVote, raftpb.MsgPreVote:
		// With CheckQuorum, raft ignores candidates for an election timeout after a heartbeat. That only delays the
		// election if the leader is unreachable, or if the candidate has won its PreVote, because its higher term then
		// deposes the leader as soon as the two exchange a message. No read depends on that timeout.
		wonPreVote := m.GetType() == raftpb.MsgVote && m.GetTerm() > g.Raft.BasicStatus().GetTerm()
		if g.leader == nil && g.Lead != raft.None && (wonPreVote || g.host.NodeDown(g.LeaderNode())) {
			_ = g.Raft.ForgetLeader()
		}
	case raftpb.MsgAppResp, raftpb.MsgHeartbeatResp:
		if g.leader != nil && m.GetTerm() == g.Term {
			g.leader.recordResponse(m)
		}
	}
	_ = g.Raft.Step(m) // an error means that raft ignored the message
	switch m.GetType() {
	case raftpb.MsgVote:
		g.recordVote(m)
	case raftpb.MsgPreVote:
		g.campaignInPlace(m)
	}
}

// Send passes an outbound message to the host, unless it is redundant or the leader has resigned.
func (g *Group) Send(m *raftpb.Message) {
	// Raft forwards a MsgReadIndex if it has just stepped down. Those reads fail locally instead.
	if m.GetType() == raftpb.MsgReadIndex || g.leader != nil && g.leader.suppress(m) {
		return
	}
	g.yielded = g.yielded && m.GetType() != raftpb.MsgPreVote
	node := g.node(m.GetTo())
	if node != 0 && m.GetType() == raftpb.MsgHeartbeat {
		g.lastRead.sent(m)
		if term, err := g.Log.Term(m.GetCommit()); err == nil {
			m.LogTerm = &term // for the follower's Log.Verify; raft ignores this field of a heartbeat
		}
	}
	g.host.Send(node, m)
}

// ReportUnreachable informs raft that a message to the node was dropped. A quiescent leader has no append in
// flight, and need not probe the node when it returns.
func (g *Group) ReportUnreachable(n NodeID) {
	if g.leader == nil || g.Quiescence.active {
		return
	}
	for _, p := range g.Peers {
		if p.Node == n && p.Replica != g.ID {
			g.Raft.ReportUnreachable(p.Replica)
		}
	}
}

// readPosition is the newest position in raft's queue of ReadIndex requests that a heartbeat's context has carried.
// Followers echo the position, and raft uses it as a slice bound without checking it, so [Group.Valid] rejects a
// position that was never sent.
type readPosition struct{ term, position uint64 }

func (p *readPosition) sent(heartbeat *raftpb.Message) {
	if c := heartbeat.GetContext(); len(c) == 8 {
		*p = readPosition{heartbeat.GetTerm(), binary.LittleEndian.Uint64(c)}
	}
}

func (p *readPosition) validEcho(response *raftpb.Message) bool {
	c := response.GetContext()
	return len(c) == 8 && response.GetTerm() == p.term && binary.LittleEndian.Uint64(c) <= p.position
}
