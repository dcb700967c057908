package transport

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"sync"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// slotTimeout is how long an inbound snapshot waits while maxSnapshots others are being received. Flow control blocks
// the sender in the meantime.
const slotTimeout = 10 * time.Second

// incoming limits the concurrency and disk usage of inbound snapshots.
type incoming struct {
	slots chan struct{}

	mu     sync.Mutex
	shards map[shard.ID]bool
	// unwritten is the number of bytes reserved but not yet written.
	unwritten uint64
}

func (in *incoming) init() {
	in.slots, in.shards = make(chan struct{}, maxSnapshots), map[shard.ID]bool{}
}

// acquireSlot waits until fewer than maxSnapshots snapshots are being received. It fails at once if one of them is for
// the same shard. On success the caller must call the returned function.
func (in *incoming) acquireSlot(ctx context.Context, s shard.ID) (release func(), err error) {
	in.mu.Lock()
	busy := in.shards[s]
	in.shards[s] = true
	in.mu.Unlock()
	if busy {
		// Raft retries, by which time the other transfer may have finished or timed out.
		return nil, status.Errorf(codes.ResourceExhausted, "this node is already receiving a snapshot of shard %d", s)
	}
	free := func() {
		in.mu.Lock()
		defer in.mu.Unlock()
		delete(in.shards, s)
	}
	select {
	case in.slots <- struct{}{}:
		return func() { free(); <-in.slots }, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(slotTimeout):
		err = status.Errorf(codes.ResourceExhausted, "this node is already receiving %d snapshots", maxSnapshots)
	}
	free()
	return nil, err
}

// reserve sets aside disk space for a snapshot of the given size, in bytes.
func (in *incoming) reserve(f Files, size uint64) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	available, err := f.AvailableBytes()
	if err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	if size > available || in.unwritten > available-size {
		return status.Errorf(codes.ResourceExhausted, "the snapshot needs %d bytes, but this node has %d available, "+
			"of which %d are reserved for other snapshots: free disk space",
			size, available, in.unwritten)
	}
	in.unwritten += size
	return nil
}

func (in *incoming) written(n uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.unwritten -= n
}

// ServeSnapshot implements PeerService.Snapshot. It writes the snapshot to a file, then verifies, syncs and
// installs it.
func (t *Transport) ServeSnapshot(s grpc.ClientStreamingServer[nodev1.SnapshotRequest, nodev1.SnapshotResponse]) error {
	h, err := admit(t, s.Recv, (*nodev1.SnapshotRequest).GetHeader, "header")
	if err != nil {
		return err
	}
	defer t.work.Done()
	if err := t.receive(s, h); err != nil {
		t.Stats.SnapshotsFailed.Add(1)
		if status.Code(err) == codes.DataLoss {
			t.Stats.SnapshotsDamaged.Add(1)
		}
		if t.logLimit.allow(fmt.Sprint("snapshot ", h.FromNode, " ", status.Code(err))) {
			t.log.Warn("failed to receive a snapshot; the peer will retry",
				"shard", h.Shard, "peer", h.FromNode, "error", status.Convert(err).Message())
		}
		return err
	}
	t.Stats.SnapshotsReceived.Add(1)
	return s.SendAndClose(&nodev1.SnapshotResponse{})
}

func (t *Transport) receive(
	s grpc.ClientStreamingServer[nodev1.SnapshotRequest, nodev1.SnapshotResponse], h *nodev1.SnapshotHeader,
) error {
	messages, err := decodeMessages(nil, h.Message, worker.NodeID(h.FromNode))
	if err != nil || len(messages) != 1 || messages[0].Msg.GetType() != raftpb.MsgSnap ||
		uint32(messages[0].Shard) != h.Shard {
		return status.Error(codes.InvalidArgument, "the header does not contain a MsgSnap for its shard")
	}
	m := messages[0]
	release, err := t.incoming.acquireSlot(s.Context(), m.Shard)
	if err != nil {
		return err
	}
	defer release()
	if err := t.incoming.reserve(t.cfg.Files, h.Size); err != nil {
		return err
	}
	left := h.Size
	defer func() { t.incoming.written(left) }()
	// The name is unique because the file of an earlier attempt may still be in use.
	index := m.Msg.GetSnapshot().GetMetadata().GetIndex()
	m.SnapshotFile = fmt.Sprintf("%d-%d-%d-in%d-%d.snap", m.Shard, m.Msg.GetTo(), index, time.Now().UnixNano(),
		t.fileSeq.Add(1))
	f, err := t.cfg.Files.Create(s.Context(), m.SnapshotFile, m.Shard, index)
	if err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	defer f.Abort()
	for {
		c, err := s.Recv()
		if err == io.EOF {
			break
		}
		if err != nil {
			return err
		}
		if crc32.Checksum(c.Chunk, castagnoli) != c.Crc {
			return damagedError(&m, fmt.Errorf("the checksum of the chunk at %d does not match", h.Size-left))
		}
		n := uint64(len(c.Chunk))
		if n > left {
			return damagedError(&m, fmt.Errorf("received more than the declared %d bytes", h.Size))
		}
		if n == 0 {
			return status.Errorf(codes.InvalidArgument, "chunk at %d is empty", h.Size-left)
		}
		if _, err := f.Write(c.Chunk); err != nil {
			return status.Error(codes.Internal, err.Error())
		}
		left -= n
		t.incoming.written(n)
		t.Stats.SnapshotBytesReceived.Add(n)
	}
	if left != 0 {
		return damagedError(&m, fmt.Errorf("received %d bytes, but %d were declared", h.Size-left, h.Size))
	}
	if err := f.Commit(); err != nil {
		return installError(&m, err)
	}
	if err := t.cfg.Install(m); err != nil {
		return installError(&m, err)
	}
	return nil
}

// installError converts a failure to commit or install a snapshot into a status for the sender.
func installError(m *worker.RaftMessage, err error) error {
	switch {
	case errors.Is(err, snapshot.ErrDamaged):
		return damagedError(m, err)
	case errors.Is(err, snapshot.ErrNewer):
		return status.Errorf(codes.FailedPrecondition, "the snapshot of shard %d from node %d: %v: upgrade this node",
			m.Shard, m.Peer, err)
	}
	return status.Error(codes.Internal, err.Error())
}

// damagedError reports a snapshot that was corrupted in transit. The receiver's own files are unaffected, and
// the sender retries.
func damagedError(m *worker.RaftMessage, err error) error {
	return status.Errorf(codes.DataLoss, "the snapshot of shard %d at index %d arrived damaged from node %d: %v",
		m.Shard, m.Msg.GetSnapshot().GetMetadata().GetIndex(), m.Peer, err)
}
