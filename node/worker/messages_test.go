package worker

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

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
				l.inject(f, &raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), Term: new(l.w.byShard[1].term),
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
		s := newSim(t, 1, 3, 1)
		l := s.waitLeader(1)
		l.w.cfg.DebugLog = debug
		var logs []Log
		s.trace = func(_ *simNode, _ *Input, out *Output) { logs = append(logs, out.Logs...) }
		s.partition(l.id)
		s.run(3 * second)
		logged := func(level int, text string) bool {
			return slices.ContainsFunc(logs, func(g Log) bool {
				return g.Level == level && g.Shard == 1 && strings.Contains(g.Message, text)
			})
		}
		if !logged(levelWarn, "quorum is not active") || logged(levelDebug, "became follower") != debug {
			t.Errorf("debug=%v: logged %v", debug, logs)
		}
	}
}
