package raftgroup

import (
	"github.com/mortise-lock/mortise/node/logstore"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// maxUnsyncedBytes is the size of the entries by which a member's state machine may be ahead of its disk. Beyond it, a
// leader's proposals stay in flight until they are synced, which bounds the queue of writes.
const maxUnsyncedBytes = 4 << 20

// Append handles a MsgStorageAppend. If it carries a snapshot, the caller must already have reset Log to it. Votes and
// acknowledgements are withheld until [Group.Synced] reports the write as durable (W1).
func (g *Group) Append(m *raftpb.Message) {
	g.unsyncedBytes += totalSize(m.GetEntries())
	a := logstore.Append{Entries: m.GetEntries()}
	immediate := make([]*raftpb.Message, 0, 2)
	a.Responses = m.GetResponses()[:0]
	for _, r := range m.GetResponses() {
		if g.awaitsSync(r) {
			a.Responses, a.NeedSync = append(a.Responses, r), true
		} else {
			immediate = append(immediate, r)
		}
	}
	if m.Term != nil || m.Vote != nil || m.Commit != nil || len(a.Entries) > 0 && g.Log.Hard.Commit > g.stored.Commit {
		a.HardState = new(g.Log.Hard) // entries are stored with the current commit index (W12)
	}
	if !raft.IsEmptySnap(m.GetSnapshot()) {
		a.Base, a.ResetLog, a.NeedSync = new(g.Log.Base), true, true
	}
	// If only the commit index changed, the next write includes it (W11).
	if h := a.HardState; len(a.Entries) > 0 || a.NeedSync ||
		h != nil && (h.Term != g.stored.Term || h.Vote != g.stored.Vote) {
		g.Log.append(a.Entries)
		if g.leader != nil && g.State == raft.StateLeader {
			g.leader.checkAppended(a.Entries)
		}
		g.Submit(a)
	}
	g.deliver(immediate)
}

// awaitsSync reports whether a response must wait until its write is durable. Raft makes all of them wait, but two
// kinds promise nothing about the disk.
func (g *Group) awaitsSync(r *raftpb.Message) bool {
	switch r.GetType() {
	case raftpb.MsgStorageAppendResp:
		// It lets raft read the entries from Log, and apply those that a quorum has synced (W2). That quorum need not
		// include the leader. A snapshot's response never waits, because that of later entries must not overtake it.
		return g.unsyncedBytes > maxUnsyncedBytes && raft.IsEmptySnap(r.GetSnapshot())
	case raftpb.MsgPreVoteResp:
		// While the member's term waits for the disk, a grant could start another election in which it cannot vote.
		// A rejection would spread the term of a campaign that has not begun.
		return g.durableTerm < g.Term
	}
	return true
}

// withholdVoteRequests moves the vote requests of a Ready into the responses of its write (W24). Raft sends them at
// once, and accepts a majority that lacks the candidate's own vote. After a crash, the candidate could then lead the
// same term again with other entries, or count a vote that was granted for entries that it has lost.
//
// The requests of a transfer's target can thus arrive after the transfer was aborted, and then cause an election.
func withholdVoteRequests(msgs []*raftpb.Message) (rest []*raftpb.Message) {
	var requests []*raftpb.Message
	for _, m := range msgs {
		switch m.GetType() {
		case raftpb.MsgVote:
			requests = append(requests, m)
			continue
		case raftpb.MsgStorageAppend: // it follows all messages to other members
			m.Responses = append(requests, m.Responses...)
		}
		rest = append(rest, m)
	}
	return rest
}

// Submit fills in the shard and replica of a write and passes it to the host.
func (g *Group) Submit(a logstore.Append) {
	a.Shard, a.Replica = g.shard, g.ID
	if a.HardState != nil {
		g.stored = *a.HardState
	}
	g.host.Persist(a)
}

// Synced delivers the responses of a write that has become durable.
func (g *Group) Synced(a *logstore.Append) {
	g.unsyncedBytes -= totalSize(a.Entries)
	if a.HardState != nil {
		g.durableTerm = a.HardState.Term
	}
	g.deliver(a.Responses)
}

func (g *Group) deliver(responses []*raftpb.Message) {
	for _, m := range responses {
		if m.GetTo() == g.ID {
			_ = g.Raft.Step(m)
		} else {
			g.Send(m)
		}
	}
}

func totalSize(entries []*raftpb.Entry) (bytes int64) {
	for _, e := range entries {
		bytes += EntrySize(e)
	}
	return bytes
}
