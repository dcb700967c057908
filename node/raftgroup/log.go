package raftgroup

import (
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// entryOverhead is the memory that an entry occupies in addition to its data, in bytes.
const entryOverhead = 48

// Log implements raft.Storage with all uncompacted entries in memory. It may be ahead of the disk, because
// only votes and acknowledgements must be durable (W2). Entry data is shared with raft and is immutable.
type Log struct {
	// Base describes the newest snapshot file.
	Base logstore.Base
	// Hard is the hard state as of the last Ready.
	Hard logstore.HardState
	// Conf is the applied configuration.
	Conf *raftpb.ConfState
	// Bytes is the sum of EntrySize over all entries.
	Bytes int64
	// SnapshotStale is set if raft needs a snapshot but the newest one was taken before a current member joined. The
	// host must write a new one.
	SnapshotStale bool

	prevIndex, prevTerm uint64 // of the entry before entries[0]
	entries             []entry
}

// entry is the stored form of a raftpb.Entry, which consists of four or five heap objects. The logs hold most of a
// node's pointers, and so determine the duration of its garbage collections.
type entry struct {
	term uint64
	data []byte
	typ  raftpb.EntryType
}

func (e *entry) size() int64 { return int64(len(e.data)) + entryOverhead }

func newLog(s *logstore.ReplicaState) *Log {
	l := &Log{prevIndex: s.Base.Index, prevTerm: s.Base.Term, Base: s.Base, Hard: s.HardState, Conf: s.Base.ConfState}
	if l.Conf == nil {
		l.Conf = new(raftpb.ConfState)
	}
	es := s.Entries
	if len(es) > 0 && es[0].GetIndex() <= s.Base.Index {
		// The term of the last compacted entry is not stored, so the first stored entry is treated as compacted and
		// supplies prevIndex and prevTerm.
		l.prevIndex, l.prevTerm = es[0].GetIndex(), es[0].GetTerm()
		es = es[1:]
	}
	l.append(es)
	return l
}

// All returns the uncompacted entries in a new slice.
func (l *Log) All() []*raftpb.Entry { return unpack(l.prevIndex+1, l.entries) }

// unpack converts stored entries, of which the first has the given index.
func unpack(index uint64, stored []entry) []*raftpb.Entry {
	es := make([]*raftpb.Entry, len(stored))
	values := make([]struct {
		pb          raftpb.Entry
		term, index uint64
		typ         raftpb.EntryType
	}, len(stored))
	for i, e := range stored {
		v := &values[i]
		v.term, v.index, v.typ = e.term, index+uint64(i), e.typ
		v.pb.Term, v.pb.Index, v.pb.Data = &v.term, &v.index, e.data
		if e.typ != raftpb.EntryNormal {
			v.pb.Type = &v.typ
		}
		es[i] = &v.pb
	}
	return es
}

// Last returns the index of the last entry.
func (l *Log) Last() uint64 { return l.prevIndex + uint64(len(l.entries)) }

// append adds entries, replacing any existing suffix from the index of es[0].
func (l *Log) append(es []*raftpb.Entry) {
	if len(es) == 0 {
		return
	}
	first := es[0].GetIndex()
	if first <= l.prevIndex || first > l.Last()+1 {
		panic("raftgroup: append leaves a gap in the log")
	}
	for i := first; i <= l.Last(); i++ {
		l.Bytes -= l.at(i).size()
	}
	l.entries = l.entries[:first-l.prevIndex-1]
	for _, e := range es {
		l.entries = append(l.entries, entry{term: e.GetTerm(), data: e.GetData(), typ: e.GetType()})
		l.Bytes += EntrySize(e)
	}
}

func (l *Log) at(i uint64) *entry { return &l.entries[i-l.prevIndex-1] }

// Compact discards the entries up to and including index i.
func (l *Log) Compact(i uint64) {
	if i <= l.prevIndex {
		return
	}
	n := int(i - l.prevIndex)
	l.prevIndex, l.prevTerm = i, l.entries[n-1].term
	for _, e := range l.entries[:n] {
		l.Bytes -= e.size()
	}
	// Reallocate, so that the discarded entries can be garbage collected.
	l.entries = slices.Clone(l.entries[n:])
}

// Reset discards all entries and restarts the log after a snapshot.
func (l *Log) Reset(base logstore.Base) {
	l.prevIndex, l.prevTerm = base.Index, base.Term
	l.entries, l.Bytes = nil, 0
	l.Base, l.Conf = base, base.ConfState
}

// CompactionIndex returns the argument for Compact that retains at most keepEntries entries and keepBytes bytes at or
// below the snapshot's index.
func (l *Log) CompactionIndex(base uint64, keepEntries uint64, keepBytes int64) uint64 {
	i := base
	for i > l.prevIndex && base-i < keepEntries {
		keepBytes -= l.at(i).size()
		if keepBytes < 0 {
			break
		}
		i--
	}
	return i
}

// EntrySize returns the approximate memory footprint of an entry, in bytes.
func EntrySize(e *raftpb.Entry) int64 { return int64(len(e.GetData())) + entryOverhead }

// InitialState implements raft.Storage.
func (l *Log) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	h := l.Hard
	return &raftpb.HardState{Term: &h.Term, Vote: &h.Vote, Commit: &h.Commit}, l.Conf, nil
}

// Entries implements raft.Storage.
func (l *Log) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	if lo <= l.prevIndex {
		return nil, raft.ErrCompacted
	}
	if hi > l.Last()+1 {
		return nil, raft.ErrUnavailable
	}
	es := l.entries[lo-l.prevIndex-1 : hi-l.prevIndex-1]
	var sum uint64
	for i, e := range es {
		// maxSize is in encoded bytes. Overestimating the size is harmless.
		sum += uint64(len(e.data)) + 32
		if i > 0 && sum > maxSize {
			es = es[:i]
			break
		}
	}
	return unpack(lo, es), nil
}

// Term implements raft.Storage.
func (l *Log) Term(i uint64) (uint64, error) {
	switch {
	case i == l.prevIndex:
		return l.prevTerm, nil
	case i < l.prevIndex:
		return 0, raft.ErrCompacted
	case i > l.Last():
		return 0, raft.ErrUnavailable
	}
	return l.at(i).term, nil
}

// LastIndex implements raft.Storage.
func (l *Log) LastIndex() (uint64, error) { return l.Last(), nil }

// FirstIndex implements raft.Storage.
func (l *Log) FirstIndex() (uint64, error) { return l.prevIndex + 1, nil }

// Snapshot implements raft.Storage. It returns metadata only; the data is streamed as a file. A snapshot
// whose configuration lacks a current member is withheld, because that member would ignore it.
func (l *Log) Snapshot() (*raftpb.Snapshot, error) {
	if l.Base.Snapshot == "" {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	l.SnapshotStale = !containsMembers(l.Base.ConfState, l.Conf)
	if l.SnapshotStale {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
		ConfState: l.Base.ConfState, Index: new(l.Base.Index), Term: new(l.Base.Term)}}, nil
}

// containsMembers reports whether configuration a includes every member of configuration b.
func containsMembers(a, b *raftpb.ConfState) bool {
	for _, ids := range [][]uint64{b.Voters, b.VotersOutgoing, b.Learners, b.LearnersNext} {
		for _, id := range ids {
			if !slices.Contains(a.GetVoters(), id) && !slices.Contains(a.GetLearners(), id) &&
				!slices.Contains(a.GetVotersOutgoing(), id) {
				return false
			}
		}
	}
	return true
}
