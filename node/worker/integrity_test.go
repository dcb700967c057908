package worker

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"go.etcd.io/raft/v3/raftpb"
)

// backUp copies the durable state of shard 1 and returns a function that restarts the node on the copy.
func (n *simNode) backUp() (restore func()) {
	state, files := *n.disk[1], maps.Clone(n.files)
	state.Entries = slices.Clone(state.Entries)
	return func() {
		n.crash()
		n.disk[1] = &state
		maps.Copy(n.files, files)
		n.start()
	}
}

// mustStop runs the cluster until this node stops with the given error. Any other stop fails the test.
func (n *simNode) mustStop(want error) {
	n.s.t.Helper()
	n.s.trace = func(o *simNode, _ *Input, out *Output) {
		if o == n && errors.Is(out.Fatal, want) && errors.Is(out.Fatal, logstore.ErrCorrupt) {
			out.Fatal, n.up = nil, false
		}
	}
	n.s.until(10*second, want.Error(), func() bool { return !n.up })
}

func TestRolledBackReplicaStops(t *testing.T) {
	s := newSim(t, 1, 3, 1)
	f := s.nodes[s.waitLeader(1).id%3]
	restore := f.backUp()
	c := s.client(1, 60_000)
	c.mustAcquire(s.nameIn(1, 1))
	s.checkReplicas()
	restore()
	f.mustStop(raftgroup.ErrRolledBack)
	c.mustAcquire(s.nameIn(1, 2))
}

// The restored log is long enough, but ends in entries that were never committed. A heartbeat must not commit them.
func TestRolledBackReplicaWithStaleSuffixStops(t *testing.T) {
	s := newSim(t, 2, 3, 1)
	old := s.waitLeader(1)
	c := s.client(1, 60_000)
	s.partition(old.id)
	for seq := range uint64(6) {
		s.send(old, c.stream, 1, c.acquireReq(seq+1, s.nameIn(1, 1), 0))
		s.run(20 * milli)
	}
	restore := old.backUp()
	s.run(4 * second)
	s.heal()
	s.checkReplicas()
	s.run(second)
	restore()
	if last, commit := old.w.byShard[1].group.Log.Last(),
		s.waitLeader(1).w.byShard[1].group.Log.Hard.Commit; last < commit {
		t.Fatalf("the restored log ends at %d, before the commit index %d", last, commit)
	}
	old.mustStop(raftgroup.ErrRolledBack)
}

// A rolled-back replica and a lagging one elect a leader that lacks committed entries.
func TestDivergedReplicaStops(t *testing.T) {
	s := newSim(t, 3, 3, 1)
	l := s.waitLeader(1)
	restored, lagging := s.nodes[l.id%3], s.nodes[(l.id+1)%3]
	restore := restored.backUp()
	s.partition(lagging.id)
	s.client(1, 60_000).mustAcquire(s.nameIn(1, 1))
	s.heal()
	s.partition(l.id)
	s.run(10 * milli)
	restore()
	s.run(5 * second)
	s.heal()
	l.mustStop(raftgroup.ErrDiverged)
}

func TestConflictsAreJudgedByTerm(t *testing.T) {
	for name, build := range map[string]func(commit uint64) *raftpb.Message{
		"entry": func(uint64) *raftpb.Message {
			return &raftpb.Message{Type: raftpb.MsgApp.Enum(), Index: new(uint64(startIndex)),
				LogTerm: new(uint64(startTerm)), Entries: entriesFrom(startIndex+1, startTerm)}
		},
		"previous entry": func(commit uint64) *raftpb.Message {
			return &raftpb.Message{Type: raftpb.MsgApp.Enum(), Index: &commit, LogTerm: new(uint64(startTerm))}
		},
		"heartbeat": func(commit uint64) *raftpb.Message {
			return &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), Commit: &commit, LogTerm: new(uint64(startTerm))}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 4, 3, 1)
			l := s.waitLeader(1)
			s.checkReplicas()
			f := s.nodes[l.id%3]
			r := f.w.byShard[1]
			stale, current := build(r.group.Log.Hard.Commit), build(r.group.Log.Hard.Commit)
			stale.Term, current.Term = new(r.group.Term-1), new(r.group.Term)

			f.inject(l, stale)
			f.step()
			if len(f.out.Logs) > 0 || f.w.counters.Misdirected > 0 {
				t.Errorf("a deposed leader's message was reported: %v", f.out.Logs)
			}
			f.inject(l, current)
			f.mustStop(raftgroup.ErrDiverged)
		})
	}
}

func TestConflictWithCompactedEntryStops(t *testing.T) {
	s := newSim(t, 5, 3, 1)
	l := s.waitLeader(1)
	f, term := s.nodes[l.id%3], l.w.byShard[1].group.Term
	f.inject(l, &raftpb.Message{Type: raftpb.MsgApp.Enum(), Term: &term, Index: new(uint64(3)), LogTerm: &term})
	f.mustStop(raftgroup.ErrDiverged)
}

// entriesFrom returns one empty entry per term, with consecutive indexes.
func entriesFrom(index uint64, terms ...uint64) (es []*raftpb.Entry) {
	for i, term := range terms {
		es = append(es, &raftpb.Entry{Index: new(index + uint64(i)), Term: new(term)})
	}
	return es
}
