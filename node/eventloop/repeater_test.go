package eventloop

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"go.etcd.io/raft/v3/raftpb"
)

func TestRepeater(t *testing.T) {
	message := func(kind raftpb.MessageType, beats ...worker.Beat) worker.RaftMessage {
		return worker.RaftMessage{Peer: 2, Msg: &raftpb.Message{Type: kind.Enum()}, Beats: beats}
	}
	sent := []worker.RaftMessage{
		message(raftpb.MsgHeartbeat), message(raftpb.MsgHeartbeat), message(raftpb.MsgHeartbeatResp),
		message(raftpb.MsgHeartbeat, worker.Beat{Shard: 1}), message(raftpb.MsgApp), message(raftpb.MsgPreVote),
	}
	var r Repeater
	var now worker.Time
	// steps runs n steps of length d, and returns the number of messages repeated during the last one.
	steps := func(n int, d time.Duration, sent []worker.RaftMessage) (repeated int) {
		for range n {
			repeated = 0
			for range d / TickInterval {
				now += TickInterval
				repeated += len(r.Due(now))
			}
			r.Record(now, min(int(d/TickInterval), MaxTicksPerStep), sent)
		}
		return repeated
	}
	const distinct = 3 // heartbeats and responses in sent
	steps(1, TickInterval, sent)
	now += worker.Time(time.Hour) // a process pause must not leave a lasting debt
	for _, c := range []struct {
		name        string
		n           int
		d           time.Duration
		sent        []worker.RaftMessage
		repetitions int
	}{
		{"timely", 15, 2 * TickInterval, sent, 0},
		{"short stall", 1, time.Second, sent, 3},
		{"recovered", 10, TickInterval, sent, 0},
		{"hang", 1, time.Minute, sent, 7},
		{"recovered again", 30, TickInterval, sent, 0},
		{"always slow", 3, 1500 * time.Millisecond, sent, 0},
		{"stepped down", 30, TickInterval, nil, 0},
		{"stall without a role", 1, time.Second, nil, 0},
	} {
		if got := steps(c.n, c.d, c.sent); got != c.repetitions*distinct {
			t.Errorf("%s: %d messages were repeated, want %d", c.name, got, c.repetitions*distinct)
		}
	}
}
