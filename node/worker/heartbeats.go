package worker

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// maxBeats bounds the beats in one message.
const maxBeats = 2048

// heartbeats runs the worker's heartbeat intervals. In each one, it makes idle leaders quiescent, starts the
// confirmation of waiting renewals, and sends each node one round with the beats of all quiescent leaders. See
// docs/internals/quiescence.md.
type heartbeats struct {
	*env
	round uint64
	// started is set from the start of a round until the end of that step.
	started bool
	outbox  beatOutbox // of the current round
}

// beatOutbox has beats by node, in order of first use (W9).
type beatOutbox []nodeBeats

type nodeBeats struct {
	node  NodeID
	beats []Beat
}

// startRound begins a round, which flush sends. A step that makes up for missed ticks needs only one.
func (w *Worker) startRound() {
	if !w.heartbeats.start() {
		return
	}
	for _, r := range w.replicas {
		if l := r.leader; l != nil {
			l.reads.joinRound(w.heartbeats.round, l.idle, w.heartbeats.add)
		}
	}
}

// start returns false if this step has already started a round.
func (h *heartbeats) start() bool {
	if h.started {
		return false
	}
	h.started = true
	h.round++
	return true
}

func (h *heartbeats) add(to NodeID, b Beat) { h.outbox.add(to, b) }

func (o *beatOutbox) add(to NodeID, b Beat) {
	i := slices.IndexFunc(*o, func(n nodeBeats) bool { return n.node == to })
	if i < 0 {
		i, *o = len(*o), append(*o, nodeBeats{node: to})
	}
	(*o)[i].beats = append((*o)[i].beats, b)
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
		h.out.Messages = append(h.out.Messages,
			RaftMessage{Peer: to, Msg: &raftpb.Message{Type: t.Enum(), Index: new(round)}, Beats: part})
	}
}

// receiveBeats handles a round, or the response to one.
func (w *Worker) receiveBeats(m *RaftMessage) {
	delete(w.downUntil, m.Peer)
	round := m.Msg.GetIndex()
	switch m.Msg.GetType() {
	case raftpb.MsgHeartbeat:
		w.heartbeats.send(m.Peer, raftpb.MsgHeartbeatResp, round, w.acceptBeats(m.Peer, m.Beats))
	case raftpb.MsgHeartbeatResp:
		for _, b := range m.Beats {
			if r := w.byShard[b.Shard]; r != nil && r.leader != nil {
				r.group.Quiescence.Accepted(m.Peer, round, b)
				r.leader.reads.confirmAttached()
			}
		}
	default:
		w.counters.Misdirected++
	}
}

// acceptBeats passes beats to their followers and returns those that were accepted. It does not modify beats, and
// copies them only if one was not accepted.
func (w *Worker) acceptBeats(from NodeID, beats []Beat) []Beat {
	kept := beats
	for i, b := range beats {
		switch ok, copied := w.acceptBeat(from, b), len(kept) < len(beats); {
		case ok && copied:
			kept = append(kept, b)
		case !ok && !copied:
			kept = slices.Clone(beats[:i])
		}
	}
	return kept
}

func (w *Worker) acceptBeat(from NodeID, b Beat) bool {
	r := w.byShard[b.Shard]
	if r != nil && !r.excluded(from) && r.group.Quiescence.Repeat(from, b) {
		return true
	}
	return w.receive(&RaftMessage{Shard: b.Shard, Peer: from, Msg: b.Heartbeat()}) && r.group.Quiescence.Follow(b)
}
