package worker

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// maxBeats bounds the beats in one message.
const maxBeats = 2048

// heartbeats runs the worker's heartbeat intervals. In each one, it makes idle leaders quiescent, starts the
// confirmation of waiting renewals, and sends each node one round with the beats of all quiescent leaders. See
// docs/design/quiescence.md.
type heartbeats struct {
	w     *Worker
	round uint64
	// started is set from the start of a round until the end of that step.
	started bool
	// outbox has the beats of the current round by node, in order of first use (W9).
	outbox []nodeBeats
}

type nodeBeats struct {
	node  NodeID
	beats []Beat
}

// start begins a round, which flush sends. A step that makes up for missed ticks needs only one.
func (h *heartbeats) start() {
	if h.started {
		return
	}
	h.started = true
	h.round++
	for _, r := range h.w.replicas {
		if r.leader != nil {
			h.visit(r.leader)
		}
	}
}

// visit gives a leader its part in the round. Renewals and batchable inventories share one confirmation per round: the
// beats, or a ReadIndex round that replaces the plain heartbeat.
func (h *heartbeats) visit(l *leader) {
	g, reads := l.r.group, &l.reads
	if !g.Quiescence.Active() {
		g.Quiescence.Lead(!reads.recent && l.idle())
		reads.recent = false
	}
	if g.Quiescence.Active() {
		reads.queue.Attach(h.round, l.raft.LastIndex)
		g.Quiescence.Send(h.round, h.add)
		reads.confirmAttached()
	} else if reads.queue.Idle() && reads.queue.Flush() {
		// Back-to-back ReadIndex rounds would keep a leader with slow followers from ever becoming quiescent.
		l.r.Wake()
	}
}

func (h *heartbeats) add(to NodeID, b Beat) {
	i := slices.IndexFunc(h.outbox, func(o nodeBeats) bool { return o.node == to })
	if i < 0 {
		i, h.outbox = len(h.outbox), append(h.outbox, nodeBeats{node: to})
	}
	h.outbox[i].beats = append(h.outbox[i].beats, b)
}

// flush sends the round that this step has started, if any. It must follow the replicas' own messages, because those
// would wake the followers again.
func (h *heartbeats) flush() {
	if !h.started {
		return
	}
	h.started = false
	h.outbox = slices.DeleteFunc(h.outbox, func(o nodeBeats) bool { return len(o.beats) == 0 })
	for i := range h.outbox {
		o := &h.outbox[i]
		h.send(o.node, raftpb.MsgHeartbeat, h.round, o.beats)
		o.beats = make([]Beat, 0, len(o.beats))
	}
}

func (h *heartbeats) send(to NodeID, t raftpb.MessageType, round uint64, beats []Beat) {
	for part := range slices.Chunk(beats, maxBeats) {
		h.w.out.Messages = append(h.w.out.Messages,
			RaftMessage{Peer: to, Msg: &raftpb.Message{Type: t.Enum(), Index: new(round)}, Beats: part})
	}
}

// receive handles a round or the response to one.
func (h *heartbeats) receive(m *RaftMessage) {
	delete(h.w.downUntil, m.Peer)
	round := m.Msg.GetIndex()
	switch m.Msg.GetType() {
	case raftpb.MsgHeartbeat:
		h.send(m.Peer, raftpb.MsgHeartbeatResp, round, h.accepted(m.Peer, m.Beats))
	case raftpb.MsgHeartbeatResp:
		for _, b := range m.Beats {
			if r := h.w.byShard[b.Shard]; r != nil && r.leader != nil {
				r.group.Quiescence.Accepted(m.Peer, round, b)
				r.leader.reads.confirmAttached()
			}
		}
	default:
		h.w.counters.Misdirected++
	}
}

// accepted passes beats to their followers and returns those that were accepted. It does not modify beats, and copies
// them only if one was not accepted.
func (h *heartbeats) accepted(from NodeID, beats []Beat) []Beat {
	kept := beats
	for i, b := range beats {
		switch ok, copied := h.accept(from, b), len(kept) < len(beats); {
		case ok && copied:
			kept = append(kept, b)
		case !ok && !copied:
			kept = slices.Clone(beats[:i])
		}
	}
	return kept
}

func (h *heartbeats) accept(from NodeID, b Beat) bool {
	r := h.w.byShard[b.Shard]
	if r != nil && r.group.Quiescence.Repeat(from, b) {
		return true
	}
	return h.w.receive(&RaftMessage{Shard: b.Shard, Peer: from, Msg: b.Heartbeat()}) && r.group.Quiescence.Follow(b)
}
