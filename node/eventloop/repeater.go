package eventloop

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	// repeatInterval is the time without a processed tick after which a worker's heartbeats are repeated, and the time
	// between repetitions.
	repeatInterval = 250 * time.Millisecond
	// maxDebt bounds the time that repetitions may cover, so that the leaders of a worker that never resumes, or is
	// always slow, are replaced.
	maxDebt = 2 * time.Second
	// timelyGap is the longest time between processed ticks that reduces the debt. It is half of the election timeout.
	timelyGap = 500 * time.Millisecond
	// retainedTicks is two heartbeat intervals. A message that the worker has not renewed in that many of its own ticks
	// belongs to a role that it no longer has.
	retainedTicks = 4
)

// Repeater resends a worker's latest Raft heartbeats and heartbeat responses while the worker is stalled.
//
// The Go scheduler queues a preempted goroutine behind all runnable ones. On a saturated machine, one step can thus
// outlast an election timeout, typically during a garbage collection, while timers still fire on time. The resulting
// elections would move the load to nodes that are equally busy. A repeated message is indistinguishable from one that
// the network has duplicated, so it confirms no read and extends no lease.
//
// The zero value is ready to use. It is not safe for concurrent use.
type Repeater struct {
	latest   map[heartbeatKey]sentHeartbeat
	recorded uint64      // heartbeats so far
	ticks    int         // processed by the worker
	tickedAt worker.Time // when the worker last completed a step with a tick
	next     worker.Time // earliest time of the next repetition
	debt     worker.Time // time covered by repetitions, less the time in which the worker was timely
}

type heartbeatKey struct {
	peer  worker.NodeID
	shard shard.ID // of the message, or of its first beat
	kind  raftpb.MessageType
	beats bool
}

type sentHeartbeat struct {
	message worker.RaftMessage
	tick    int
	number  uint64 // in the order of sending
}

// Record notes a completed step, which processed the given number of ticks and sent the given messages. It retains the
// heartbeats among them, whose contents must not change afterwards.
func (r *Repeater) Record(now worker.Time, ticks int, sent []worker.RaftMessage) {
	if r.latest == nil {
		r.latest = make(map[heartbeatKey]sentHeartbeat)
	}
	r.ticks += ticks
	for i := range sent {
		m := &sent[i]
		key := heartbeatKey{m.Peer, m.Shard, m.Msg.GetType(), len(m.Beats) > 0}
		if key.beats {
			key.shard = m.Beats[0].Shard
		}
		if key.kind == raftpb.MsgHeartbeat || key.kind == raftpb.MsgHeartbeatResp {
			r.recorded++
			r.latest[key] = sentHeartbeat{*m, r.ticks, r.recorded}
		}
	}
	if ticks > 0 {
		if gap := now - r.tickedAt; gap <= timelyGap {
			r.debt = max(r.debt-gap, 0)
		}
		r.tickedAt, r.next = now, now+repeatInterval
		maps.DeleteFunc(r.latest, func(_ heartbeatKey, h sentHeartbeat) bool { return r.ticks-h.tick > retainedTicks })
	}
}

// Due returns the messages to resend now, in their original order. Call it every TickInterval.
func (r *Repeater) Due(now worker.Time) (messages []worker.RaftMessage) {
	if now < r.next || r.debt >= maxDebt || r.ticks == 0 {
		return nil
	}
	r.debt, r.next = min(r.debt+repeatInterval+now-r.next, maxDebt), now+repeatInterval
	for _, h := range slices.SortedFunc(maps.Values(r.latest), func(a, b sentHeartbeat) int {
		return cmp.Compare(a.number, b.number)
	}) {
		messages = append(messages, h.message)
	}
	return messages
}
