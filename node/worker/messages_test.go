package worker

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// inject queues a message of shard 1 as if the other node had sent it.
func (n *simNode) inject(from *simNode, m *raftpb.Message) {
	m.To, m.From = new(n.s.replicaID(1, n.id)), new(n.s.replicaID(1, from.id))
	n.in.Messages = append(n.in.Messages, RaftMessage{Shard: 1, Peer: from.id, Msg: m})
}

func TestForgedReadIndexAcksAreDropped(t *testing.T) {
	s := newSim(t, 1, 3, 1)
	l := s.waitLeader(1)
	for _, position := range []uint64{1, 1 << 40, 1<<64 - 1} {
		before := l.w.counters.Misdirected
		for _, f := range s.nodes {
			if f != l {
				l.inject(f, &raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), Term: new(l.w.byShard[1].group.Term),
					Context: binary.LittleEndian.AppendUint64(nil, position)})
			}
		}
		s.run(milli)
		if got := l.w.counters.Misdirected - before; got != 2 {
			t.Errorf("position %d: dropped %d messages, want 2", position, got)
		}
	}
	s.client(1, 60_000).mustAcquire(s.nameIn(1, 1))
}

func TestRaftLogReachesOutput(t *testing.T) {
	for _, debug := range []bool{false, true} {
		s := newSim(t, 1, 3, 1, func(s *sim) { s.debugLog = debug })
		l := s.waitLeader(1)
		var logs []Log
		s.trace = func(_ *simNode, _ *Input, out *Output) { logs = append(logs, out.Logs...) }
		s.partition(l.id)
		s.run(3 * second)
		logged := func(level int, text string) bool {
			return slices.ContainsFunc(logs, func(g Log) bool {
				return g.Level == level && g.Shard == 1 && strings.Contains(g.Message, text)
			})
		}
		if !logged(raftgroup.LevelInfo, "quorum is not active") ||
			logged(raftgroup.LevelDebug, "became follower") != debug {
			t.Errorf("debug=%v: logged %v", debug, logs)
		}
	}
}

// Malformed and misdirected messages are counted and dropped without a panic.
func TestInvalidMessages(t *testing.T) {
	for seed := range uint64(40) {
		s := newSim(t, seed, 3, 1)
		s.waitLeader(1)
		c := s.client(1, 60_000)
		c.mustAcquire(s.nameIn(1, 1))
		rng := rand.New(rand.NewPCG(seed, 99))
		small := func() *uint64 { return new(rng.Uint64N(30)) }
		absurd := func() *uint64 { return new([]uint64{0, 1, 9, 1000, 1 << 40, 1<<64 - 1}[rng.IntN(6)]) }
		num := func() *uint64 {
			if rng.IntN(2) == 0 {
				return small()
			}
			return absurd()
		}
		for range 400 {
			n := s.nodes[rng.IntN(3)]
			m := RaftMessage{Shard: shard.ID(rng.IntN(3)), Peer: NodeID(rng.IntN(5)), Msg: &raftpb.Message{
				Type: raftpb.MessageType(rng.IntN(26)).Enum(), To: new(uint64(100 + rng.IntN(5))),
				From: new(uint64(100 + rng.IntN(5))),
				Term: small(), Index: num(), LogTerm: small(), Commit: num(), RejectHint: num(),
				Context: make([]byte, rng.IntN(10)), Reject: new(rng.IntN(2) == 0)}}
			// Keep the term stale: a well-formed message of a later term would be legitimate.
			*m.Msg.Term %= 6
			for i := range rng.IntN(3) {
				m.Msg.Entries = append(m.Msg.Entries, &raftpb.Entry{
					Index: new(m.Msg.GetIndex() + uint64(i) + uint64(rng.IntN(2))), Term: small(),
				})
			}
			n.in.Messages = append(n.in.Messages, m)
			s.run(milli)
		}
		// Repeat with the current term and a real sender, but impossible contents.
		l := s.waitLeader(1)
		r := l.w.byShard[1]
		f := s.nodes[int(l.id)%3]
		fr := f.w.byShard[1]
		for _, m := range []*raftpb.Message{
			{Type: raftpb.MsgAppResp.Enum(), Index: new(uint64(1 << 40))},
			{Type: raftpb.MsgHeartbeatResp.Enum(), Context: []byte{1, 2, 3}},
			{Type: raftpb.MsgReadIndex.Enum()},
			{Type: raftpb.MsgProp.Enum()},
			{
				Type: raftpb.MsgProp.Enum(), Entries: []*raftpb.Entry{
					{Type: raftpb.EntryConfChange.Enum(), Data: []byte{255}},
				},
			},
			{Type: raftpb.MsgSnap.Enum()},
			{Type: raftpb.MsgStorageAppendResp.Enum()},
		} {
			m.To, m.From, m.Term = new(r.group.ID), new(fr.group.ID), new(r.group.Term)
			l.in.Messages = append(l.in.Messages, RaftMessage{Shard: 1, Peer: f.id, Msg: m})
		}
		for _, m := range []*raftpb.Message{
			// Well-formed messages that contradict the log stop the replica instead: see integrity_test.go.
			{Type: raftpb.MsgApp.Enum(), Entries: entriesFrom(1, 6)},
			{Type: raftpb.MsgApp.Enum(), Index: new(uint64(10)), LogTerm: new(uint64(5)), Entries: entriesFrom(11, 4)},
			{
				Type: raftpb.MsgApp.Enum(), Index: new(uint64(10)), LogTerm: new(uint64(5)),
				Entries: []*raftpb.Entry{{Index: new(uint64(13)), Term: new(uint64(6))}},
			},
			{
				Type: raftpb.MsgSnap.Enum(), Snapshot: &raftpb.Snapshot{
					Metadata: &raftpb.SnapshotMetadata{Index: new(uint64(1 << 40)), Term: new(uint64(6))},
				},
			},
		} {
			m.To, m.From, m.Term = new(fr.group.ID), new(r.group.ID), new(r.group.Term)
			f.in.Messages = append(f.in.Messages, RaftMessage{Shard: 1, Peer: l.id, Msg: m})
		}
		s.run(100 * milli)
		if l.w.Counters().Misdirected < 7 || f.w.Counters().Misdirected < 3 {
			t.Fatalf("dropped %d at the leader and %d at the follower",
				l.w.Counters().Misdirected, f.w.Counters().Misdirected)
		}
		c.mustAcquire(s.nameIn(1, 2))
		s.checkReplicas()
	}
}
