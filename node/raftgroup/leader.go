package raftgroup

import (
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// CommitNotifyInterval is the time after an append during which no append is sent only to carry the commit index. Such
// an append costs the follower a sync. The next append or heartbeat carries the index too, and no request waits for a
// follower to apply.
const CommitNotifyInterval = 100 * time.Millisecond

// Leader is the replication state of one term of leadership.
type Leader struct {
	// FirstIndex is the index of the term's first entry.
	FirstIndex uint64
	// LastIndex is the index of the last proposal. It is ahead of Log.Last until the next Ready.
	LastIndex uint64

	g           *Group
	followers   map[uint64]*follower // by replica ID, once they have responded
	pendingConf uint64               // index of this term's unapplied conf change, or 0
	resigned    bool                 // appends and heartbeats are dropped
}

// follower records the leader's traffic with one follower.
type follower struct {
	ackedIndex, sentIndex uint64
	lastResponse          Time
	lastResponseTick      uint64
	lastAppend            Time
	lastReadHeartbeat     Time // last heartbeat with a ReadIndex context
}

// BecomeLeader starts a term of leadership. entries are those of the Ready that reported the election.
func (g *Group) BecomeLeader(entries []*raftpb.Entry) *Leader {
	i := slices.IndexFunc(entries, func(e *raftpb.Entry) bool { return e.GetTerm() == g.Term })
	if i < 0 {
		panic(fmt.Sprintf("raftgroup: shard %d: new leader has no entry of term %d", g.shard, g.Term))
	}
	g.early = earlyCampaign{}
	g.leader = &Leader{g: g, FirstIndex: entries[i].GetIndex(), LastIndex: entries[len(entries)-1].GetIndex(),
		followers: make(map[uint64]*follower)}
	return g.leader
}

// StepDown discards the Leader. Call it after handling the Ready that reported the loss of leadership.
func (g *Group) StepDown() { g.leader = nil }

// Propose appends copies of the entries after LastIndex. It returns false if raft dropped them all: it has
// stepped down, is transferring leadership, or has too many uncommitted entries.
func (l *Leader) Propose(entries ...*raftpb.Entry) bool {
	if l.g.Raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(l.g.ID), Entries: entries}) != nil {
		return false
	}
	l.LastIndex += uint64(len(entries))
	return true
}

// checkAppended asserts that LastIndex matches the log (W2). The only entry that raft proposes on its own
// during a term is the one that leaves a joint configuration.
func (l *Leader) checkAppended(es []*raftpb.Entry) {
	last := l.g.Log.Last()
	if l.g.Joint() && last == l.LastIndex+1 {
		if e := es[len(es)-1]; e.GetType() == raftpb.EntryConfChangeV2 && len(e.GetData()) == 0 {
			l.LastIndex, l.pendingConf = last, last
		}
	}
	if last != l.LastIndex {
		panic(fmt.Sprintf("raftgroup: shard %d: leader's log ends at index %d, want %d", l.g.shard, last, l.LastIndex))
	}
}

func (l *Leader) recordResponse(m *raftpb.Message) {
	f, now := l.followers[m.GetFrom()], l.g.host.Now()
	if f == nil {
		f = &follower{lastAppend: now - CommitNotifyInterval}
		l.followers[m.GetFrom()] = f
	}
	f.responded(l.g)
	if m.GetType() == raftpb.MsgAppResp && !m.GetReject() {
		f.ackedIndex = max(f.ackedIndex, m.GetIndex())
	}
}

func (f *follower) responded(g *Group) { f.lastResponse, f.lastResponseTick = g.host.Now(), g.ticks }

// active reports whether a follower responded within an election timeout. It counts ticks, so that a pause of this
// process does not make all followers seem silent. Raft's RecentActive is unsuitable, because CheckQuorum periodically
// clears it for all followers.
func (l *Leader) active(replica uint64) bool {
	f := l.followers[replica]
	return f != nil && l.g.ticks-f.lastResponseTick <= uint64(l.g.cfg.ElectionTick)
}

// suppress reports whether to drop an outbound message.
func (l *Leader) suppress(m *raftpb.Message) bool {
	switch f := l.followers[m.GetTo()]; m.GetType() {
	case raftpb.MsgApp:
		// During a conf change, commits are announced immediately: followers use the configuration that they
		// have applied, and this leader may be about to step down. So are those of the meta shard, whose followers
		// publish the placement map.
		return l.resigned ||
			f != nil && l.g.shard != 0 && !l.ConfChangePending() && f.redundantAppend(m, l.g.host.Now())
	case raftpb.MsgHeartbeat:
		return l.resigned || f != nil && f.redundantHeartbeat(m, l.g.host.Now(), &l.g.cfg)
	}
	return false
}

// redundantAppend reports whether m would only advance the follower's commit index, and closely follows another append.
// Later empty appends are sent, so that raft's probes complete and a lost append is detected.
func (f *follower) redundantAppend(m *raftpb.Message, now Time) bool {
	switch n := len(m.GetEntries()); {
	case n > 0:
		f.sentIndex = m.GetEntries()[n-1].GetIndex()
	case m.GetIndex() != f.ackedIndex && m.GetIndex() != f.sentIndex:
		return false
	case now-f.lastAppend < CommitNotifyInterval:
		return true
	}
	f.lastAppend = now
	return false
}

// redundantHeartbeat reports whether m is a plain heartbeat within one heartbeat interval of a ReadIndex heartbeat.
func (f *follower) redundantHeartbeat(m *raftpb.Message, now Time, cfg *Config) bool {
	if len(m.GetContext()) > 0 {
		f.lastReadHeartbeat = now
		return false
	}
	return f.lastReadHeartbeat != 0 && now-f.lastReadHeartbeat < Time(cfg.HeartbeatTick)*cfg.Tick-cfg.Tick/2
}
