package raftgroup

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
)

// Errors wrapped by Log.Verify.
var (
	ErrRolledBack = errors.New("the replica has lost entries that it acknowledged")
	ErrDiverged   = errors.New("the replica has diverged from its leader")
)

// Verify returns an error if a leader's message proves that raft's assumption of durable storage was violated.
// Message delay, reordering, duplication and the loss of unsynced writes cannot trigger it, because:
//
//   - A heartbeat's commit index is committed, and this replica acknowledged it after a sync. Such an entry is never
//     replaced.
//   - Entries up to Hard.Commit were committed in Hard.Term or earlier, so every leader from Hard.Term on has them.
//
// A deposed leader may hold conflicting entries, so messages of earlier terms prove nothing. Raft rejects them.
func (l *Log) Verify(m *raftpb.Message) error {
	if m.GetTerm() < l.Hard.Term {
		return nil
	}
	switch m.GetType() {
	case raftpb.MsgHeartbeat:
		return l.verifyAcknowledged(m.GetCommit(), m.GetLogTerm())
	case raftpb.MsgSnap:
		md := m.GetSnapshot().GetMetadata()
		return l.verifyCommitted(md.GetIndex(), md.GetTerm())
	case raftpb.MsgApp:
		for _, e := range m.GetEntries() {
			if err := l.verifyCommitted(e.GetIndex(), e.GetTerm()); err != nil {
				return err
			}
		}
		return l.verifyCommitted(m.GetIndex(), m.GetLogTerm())
	}
	return nil
}

// verifyAcknowledged checks that the log holds an entry that this replica acknowledged. A term of 0 is unknown.
func (l *Log) verifyAcknowledged(index, term uint64) error {
	switch {
	case index > l.Last():
		return fmt.Errorf("%w: its log ends at index %d, but it acknowledged %d", ErrRolledBack, l.Last(), index)
	case term == 0:
		return nil
	case index > l.Hard.Commit && l.conflicts(index, term):
		return fmt.Errorf("%w: entry %d is not the one of term %d", ErrRolledBack, index, term)
	}
	return l.verifyCommitted(index, term)
}

// verifyCommitted checks an entry of the leader's log against the committed prefix of this one.
func (l *Log) verifyCommitted(index, term uint64) error {
	if index <= l.Hard.Commit && l.conflicts(index, term) {
		return fmt.Errorf("%w: committed entry %d is not the leader's, of term %d", ErrDiverged, index, term)
	}
	return nil
}

// conflicts reports whether the entry at index is known to have a different term.
func (l *Log) conflicts(index, term uint64) bool {
	if index < l.prevIndex {
		return term > l.prevTerm // compacted, but terms never decrease along a log
	}
	have, err := l.Term(index)
	return err == nil && have != term
}
