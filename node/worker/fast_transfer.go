package worker

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/fastlock"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"go.etcd.io/raft/v3/raftpb"
)

// After a planned transfer, the new leader fetches the fast locks from its predecessor (W25). The fetch follows the
// election, so it delays no strict request. See docs/internals/fast-tier.md.

// The messages of a fetch travel like raft's messages, under types that raft does not have. A node that does not know
// them drops them. In all of them, Term is the new leader's term, LogTerm is the term of the table, and Index is an
// offset in the table.
const (
	// msgFastFetch requests the chunk at the offset. Commit is its size in bytes.
	msgFastFetch raftpb.MessageType = 64 + iota
	// msgFastChunk has the chunk as its only entry. Commit is the offset of the next chunk, or 0 if there is none.
	msgFastChunk
	// msgFastDone frees the table.
	msgFastDone
)

const (
	// fastWindowBytes is divided among the fetches of a worker, so that their chunks delay neither the appends on the
	// same stream nor a step by much. It holds about 5,000 locks.
	fastWindowBytes = 256 << 10
	// minFastChunkBytes is the size of a first or a repeated request. Sizes double from there, because a cold
	// connection would take several round trips for a large chunk.
	minFastChunkBytes = 8 << 10
	// fastFetchRetry is the time after which an unanswered request is repeated.
	fastFetchRetry = 250 * time.Millisecond
	// A new leader serves without the remaining locks after maxFastSilence without a chunk, or after maxFastFetch.
	maxFastSilence, maxFastFetch = time.Second, 3 * time.Second
	// fastRetention is how long a former leader keeps a table that no successor requests. It allows for a second
	// election.
	fastRetention = 3 * time.Second
)

func isFastMessage(m *raftpb.Message) bool {
	return m.GetType() >= msgFastFetch && m.GetType() <= msgFastDone
}

// receiveFast handles a message of a fetch.
func (r *replica) receiveFast(node NodeID, m *raftpb.Message) {
	i := slices.IndexFunc(r.group.Peers, func(p Peer) bool { return p.Replica == m.GetFrom() && p.Node == node })
	if i < 0 || m.GetTo() != r.group.ID {
		r.counters.Misdirected++
		return
	}
	// The message that deposes this leader may have arrived in the same step.
	if !r.drainReady() {
		return
	}
	switch {
	case r.leader == nil:
		r.retired.receive(r.group.Peers[i], m)
	case m.GetType() == msgFastChunk:
		r.leader.fetch.receive(m)
	}
	r.Wake()
}

func (r *shardEnv) sendFast(to Peer, m *raftpb.Message) {
	m.From, m.To = new(r.group.ID), new(to.Replica)
	r.out.Messages = append(r.out.Messages, RaftMessage{Shard: r.shard, Peer: to.Node, Msg: m})
}

// retiredFastLocks keeps the table of a replica's last term of leadership for its successor. The table does not change,
// and stays charged to the worker's budget.
type retiredFastLocks struct {
	*shardEnv
	table fastlock.Table
	term  uint64
	until Time
	// generation is that of the state machine at the step-down.
	generation uint64
}

// keep takes over the table of a ready leader that steps down. That leader has called takeBack.
func (k *retiredFastLocks) keep(table fastlock.Table, term uint64) {
	k.table, k.term, k.until, k.generation = table, term, k.now+fastRetention, k.m.Generation()
}

// takeBack moves the locks into the empty table of a re-elected leader, if they are of the given term and no name has
// migrated since. Otherwise it drops them and returns false.
func (k *retiredFastLocks) takeBack(term uint64, into *fastlock.Table) bool {
	valid := k.pending() && k.term == term && k.generation == k.m.Generation()
	if valid {
		k.table, *into = *into, k.table
	}
	k.clear()
	return valid
}

// pending reports whether a successor may still need locks from this replica.
func (k *retiredFastLocks) pending() bool { return k.table.Len() > 0 }

func (k *retiredFastLocks) clear() { k.table.Clear() }

func (k *retiredFastLocks) tick() {
	if k.pending() && k.now >= k.until {
		k.Log(raftgroup.LevelInfo, "no successor fetched the fast locks; dropping them", "locks", k.table.Len())
		k.clear()
	}
}

// receive handles a successor's message. A replica that lacks the requested table responds with an empty chunk.
func (k *retiredFastLocks) receive(from Peer, m *raftpb.Message) {
	switch ours := m.GetLogTerm() == k.term; {
	case m.GetType() == msgFastDone && ours:
		k.clear()
	case m.GetType() == msgFastFetch:
		var chunk []byte
		var next int
		if ours && m.GetIndex() < uint64(k.table.Len()) {
			chunk, next = k.table.Export(k.now, int(m.GetIndex()), int(min(m.GetCommit(), fastWindowBytes)))
			next %= k.table.Len()
			k.until = k.now + fastRetention
		}
		k.sendFast(from, &raftpb.Message{
			Type: msgFastChunk.Enum(), Term: m.Term, LogTerm: m.LogTerm, Index: m.Index, Commit: new(uint64(next)),
			Entries: []*raftpb.Entry{{Term: m.LogTerm, Data: chunk}},
		})
	}
}

// fastFetch copies the predecessor's fast locks into a new leader's table, one chunk at a time.
type fastFetch struct {
	*termEnv
	table   *fastlock.Table
	fetches *int // the worker's active fetches

	running bool
	source  Peer
	// These are the Term, LogTerm, Index and Commit of the next request.
	term, tableTerm, offset, size      uint64
	startedAt, receivedAt, requestedAt Time
	denied                             int // locks that exceeded a share
}

// inheritFastLocks gives a leader that has just become ready the fast locks of its predecessor.
func (l *leader) inheritFastLocks() {
	// A ready leader has committed an entry, so no term after that of the previous entry has served a lock.
	previous, _ := l.group.Log.Term(l.raft.FirstIndex - 1)
	l.fast.takeBack(previous)
	if l.plannedTerm > previous {
		l.fetch.start(l.predecessor, previous)
	}
}

// start begins to fetch the table of the given term from another node.
func (f *fastFetch) start(node NodeID, tableTerm uint64) {
	i := slices.IndexFunc(f.group.Peers, func(p Peer) bool { return p.Node == node })
	if i < 0 || node == f.cfg.Node || f.downUntil[node] != 0 {
		return
	}
	f.running, f.source, f.term, f.tableTerm = true, f.group.Peers[i], f.group.Term, tableTerm
	f.startedAt, f.receivedAt = f.now, f.now
	*f.fetches++
	f.request(minFastChunkBytes)
}

// active reports whether the table may still lack locks that are held.
func (f *fastFetch) active() bool { return f.running }

func (f *fastFetch) request(size uint64) {
	f.size, f.requestedAt = max(min(size, fastWindowBytes/uint64(*f.fetches)), minFastChunkBytes), f.now
	f.send(msgFastFetch)
}

func (f *fastFetch) send(t raftpb.MessageType) {
	f.sendFast(f.source, &raftpb.Message{
		Type: t.Enum(), Term: new(f.term), LogTerm: new(f.tableTerm), Index: new(f.offset), Commit: new(f.size),
	})
}

// receive imports a chunk if it is the next chunk of this fetch. A repeated chunk could revive a released lock.
func (f *fastFetch) receive(m *raftpb.Message) {
	if !f.running || m.GetTerm() != f.term || m.GetIndex() != f.offset || len(m.GetEntries()) != 1 {
		return
	}
	f.denied += f.table.Import(f.now, m.Entries[0].GetData(), f.m.Owns)
	if m.GetCommit() <= f.offset {
		f.stop()
		return
	}
	f.offset, f.receivedAt = m.GetCommit(), f.now
	f.request(2 * f.size)
}

func (f *fastFetch) tick() {
	switch {
	case !f.running:
	case f.downUntil[f.source.Node] != 0, f.now-f.receivedAt >= maxFastSilence, f.now-f.startedAt >= maxFastFetch:
		f.Log(raftgroup.LevelInfo, "serving without the former leader's remaining fast locks",
			"node", uint64(f.source.Node), "fetched", f.offset)
		f.stop()
	case f.now-f.requestedAt >= fastFetchRetry:
		f.request(minFastChunkBytes)
	}
}

// stop ends the fetch, if it is active. The locks that have not arrived are dropped.
func (f *fastFetch) stop() {
	if !f.running {
		return
	}
	if f.denied > 0 {
		f.Log(raftgroup.LevelWarn, "dropped fast locks that exceed their accounts' shares of this node's memory",
			"locks", f.denied)
	}
	f.running = false
	*f.fetches--
	f.send(msgFastDone)
	f.Wake() // for the postponed transfers
}
