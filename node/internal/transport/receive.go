package transport

import (
	"fmt"
	"slices"
	"sync"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// streamFence orders the inbound streams of one peer and class. Only the latest stream may deliver, so that buffered
// frames of a broken stream cannot follow those of its successor (invariant TR2).
type streamFence struct {
	mu      sync.Mutex
	current uint64 // sequence number of the latest stream
}

func (i *streamFence) open() uint64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.current++
	return i.current
}

// deliver calls f and returns true unless the stream has been superseded.
func (i *streamFence) deliver(stream uint64, f func()) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.current == stream {
		f()
	}
	return i.current == stream
}

// peerFences holds one peer's fences, indexed by class.
type peerFences [numClasses]streamFence

func (t *Transport) fence(from worker.NodeID, class int) *streamFence {
	t.mu.Lock()
	defer t.mu.Unlock()
	in := t.fences[from]
	if in == nil {
		in = new(peerFences)
		t.fences[from] = in
	}
	return &in[class]
}

// startWork adds a task to t.work, for which Close waits. It returns false after Close.
func (t *Transport) startWork() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return false
	}
	t.work.Add(1)
	return true
}

var errClosing = status.Error(codes.Unavailable, "this node is stopping")

// ServeRaft implements PeerService.Raft.
func (t *Transport) ServeRaft(s grpc.BidiStreamingServer[nodev1.RaftRequest, nodev1.RaftResponse]) error {
	h, err := admit(t, s.Recv, (*nodev1.RaftRequest).GetHello, "hello")
	if err != nil {
		return err
	}
	defer t.work.Done()
	class := slices.Index(classNames[:], h.Class)
	if class < 0 {
		return status.Errorf(codes.InvalidArgument, "class %.64q is unknown: want one of %q", h.Class, classNames)
	}
	from := worker.NodeID(h.FromNode)
	if err := t.cfg.Witness.Check(from, h.LastSeen); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	in := t.fence(from, class)
	number := in.open()
	if err := s.Send(&nodev1.RaftResponse{Accepted: true, LastSeen: t.cfg.Witness.LastSeen(from)}); err != nil {
		return err
	}
	t.resetBackoff(from) // the peer is evidently up
	for {
		f, err := s.Recv()
		if err != nil {
			return err
		}
		if !t.cfg.Witness.Saw(from, h.Position, f.Batch) {
			// If the sender is a copy, its next handshake tells it so.
			return status.Errorf(codes.Aborted, "another process has run as node %d", h.FromNode)
		}
		if len(f.Messages) == 0 {
			continue
		}
		batch, err := decodeMessages(nil, f.Messages, from)
		if err != nil {
			t.Stats.Malformed.Add(1)
			if t.logLimit.allow(fmt.Sprint("malformed ", h.FromNode, h.Class)) {
				t.log.Warn("malformed raft message", "peer", h.FromNode, "class", h.Class, "bytes", len(f.Messages))
			}
			return status.Error(codes.InvalidArgument, err.Error())
		}
		batch = slices.DeleteFunc(batch, func(m worker.RaftMessage) bool {
			// A MsgSnap is valid only with its file, through ServeSnapshot.
			return m.Msg.GetType() == raftpb.MsgSnap
		})
		for i := range batch {
			batch[i].WallMS = f.UnixMs
		}
		if !in.deliver(number, func() { t.cfg.Deliver(batch) }) {
			return status.Errorf(codes.Aborted, "node %d opened a newer %s stream", h.FromNode, h.Class)
		}
		t.Stats.Received.Add(uint64(len(batch)))
	}
}
