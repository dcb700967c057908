package transport

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

const (
	chunkSize = 256 << 10
	// maxSnapshots bounds the concurrent snapshot transfers in each direction.
	maxSnapshots = 2
	// snapshotRate limits all outbound snapshots together, in bytes per second. It is a quarter of a 1 Gbit/s
	// link, leaving most of the bandwidth for appends.
	snapshotRate  = 32 << 20
	snapshotBurst = 4 * chunkSize
	// snapshotBaseTimeout plus a snapshot's size at 1/16 of snapshotRate is the time that the receiver has after the
	// last chunk. The transfer has no total limit, which a slow link would exceed in every attempt.
	snapshotBaseTimeout = 30 * time.Second
	// snapshotStallTimeout aborts a transfer that makes no progress.
	snapshotStallTimeout = 20 * time.Second
	// Bounds of the exponential backoff before a failed snapshot is reported to Raft, which then retries.
	minSnapshotBackoff = 100 * time.Millisecond
	maxSnapshotBackoff = 5 * time.Second
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	errNoPeer          = errors.New("unknown peer")
	errClosed          = errors.New("the transport is closed")
	errSnapshotTimeout = errors.New("snapshot transfer timed out")
	errStalled         = errors.New("snapshot transfer stalled: the peer stopped reading")
)

// snapshotFailures tracks failed snapshots to one peer, for backoff and logging.
type snapshotFailures struct {
	mu          sync.Mutex
	consecutive map[shard.ID]int
	// These fields rate-limit the log messages about failures, over all shards.
	failing  bool
	logged   time.Time
	unlogged int
}

// log logs failures at most once per logInterval, and the first success after them.
func (f *snapshotFailures) log(t *Transport, p *peer, s *worker.SnapshotSent) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if s.Err == nil {
		if f.failing {
			f.failing, f.unlogged, f.logged = false, 0, time.Time{}
			t.log.Info("snapshot transfers to peer recovered", "peer", uint64(p.node))
		}
		return
	}
	f.failing = true
	f.unlogged++
	if now := time.Now(); f.logged.IsZero() || now.Sub(f.logged) >= logInterval {
		t.log.Warn("failed to send snapshots to peer; retrying", "peer", uint64(p.node), "address", p.address,
			"failures", f.unlogged, "last_shard", uint32(s.Shard), "last_error", s.Err)
		f.logged, f.unlogged = now, 0
	}
}

// nextBackoff records a transfer's result and returns the jittered delay before reporting it, which is 0
// after a success.
func (f *snapshotFailures) nextBackoff(s shard.ID, failed bool) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !failed {
		delete(f.consecutive, s)
		return 0
	}
	if f.consecutive == nil {
		f.consecutive = map[shard.ID]int{}
	}
	pause := min(minSnapshotBackoff<<min(f.consecutive[s], 10), maxSnapshotBackoff)
	f.consecutive[s]++
	return pause/2 + rand.N(pause/2)
}

// sendSnapshot sends a snapshot asynchronously and reports the result exactly once (invariant TR3).
func (t *Transport) sendSnapshot(p *peer, m worker.RaftMessage) {
	done := worker.SnapshotSent{Shard: m.Shard, Replica: m.Msg.GetTo(), Err: errNoPeer}
	if p == nil {
		t.Stats.SnapshotsFailed.Add(1)
		t.cfg.SnapshotSent(done)
		return
	}
	if !t.startWork() {
		done.Err = errClosed
		t.cfg.SnapshotSent(done)
		return
	}
	go func() {
		defer t.work.Done()
		done.Err = p.sendWithSlots(&m)
		done.Damaged = errors.Is(done.Err, snapshot.ErrDamaged)
		if p.ctx.Err() == nil {
			p.failures.log(t, p, &done)
		}
		if done.Err != nil {
			t.Stats.SnapshotsFailed.Add(1)
		} else {
			t.Stats.SnapshotsSent.Add(1)
		}
		await.Sleep(p.ctx, p.failures.nextBackoff(m.Shard, done.Err != nil))
		t.cfg.SnapshotSent(done)
	}()
}

// sendWithSlots acquires the peer's snapshot slot and then one of the transport's, and sends the snapshot.
func (p *peer) sendWithSlots(m *worker.RaftMessage) error {
	for _, slot := range []chan struct{}{p.snapshot, p.t.outgoing} {
		select {
		case slot <- struct{}{}:
			defer func() { <-slot }()
		case <-p.ctx.Done():
			return p.ctx.Err()
		}
	}
	before := p.snapshotBytes.Load()
	err := p.streamSnapshot(m)
	if err != nil {
		p.snapshotBytes.Store(before)
	}
	return err
}

// SnapshotBytes returns the bytes that the successful snapshot transfers and the current one have sent to a peer.
func (t *Transport) SnapshotBytes(node worker.NodeID) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peers[node]; p != nil {
		return p.snapshotBytes.Load()
	}
	return 0
}

func (p *peer) streamSnapshot(m *worker.RaftMessage) error {
	f, size, err := p.t.cfg.Files.Open(m.SnapshotFile)
	if err != nil {
		return fmt.Errorf("opening the local snapshot: %w", err)
	}
	defer f.Close()
	ctx, cancel := context.WithCancelCause(p.ctx)
	defer cancel(nil)
	stall := time.AfterFunc(snapshotStallTimeout, func() { cancel(errStalled) })
	defer stall.Stop()
	client, release := p.client(numClasses, cancel)
	defer release()
	s, err := client.Snapshot(rpc.WithMap(ctx, p.t.cfg.Map()))
	if err != nil {
		return causeOr(ctx, err)
	}
	q := &nodev1.SnapshotRequest{Header: &nodev1.SnapshotHeader{ClusterId: p.t.cfg.ClusterID,
		FromNode: uint64(p.t.cfg.Node), ToNode: uint64(p.node), Shard: uint32(m.Shard), Message: appendMessage(nil, m),
		Size: uint64(size)}}
	buf := make([]byte, chunkSize)
	for left := size; ; {
		if s.Send(q) != nil {
			break // CloseAndRecv returns the error
		}
		stall.Reset(snapshotStallTimeout)
		if left == 0 {
			break
		}
		chunk := buf[:min(left, chunkSize)]
		if _, err := io.ReadFull(f, chunk); err != nil {
			// Returning cancels the stream, so the receiver cannot mistake this for EOF.
			return err
		}
		if err := p.t.pacer.WaitN(ctx, len(chunk)); err != nil {
			return causeOr(ctx, err)
		}
		left -= int64(len(chunk))
		p.snapshotBytes.Add(uint64(len(chunk)))
		p.t.Stats.SnapshotBytesSent.Add(uint64(len(chunk)))
		q = &nodev1.SnapshotRequest{Chunk: chunk, Crc: crc32.Checksum(chunk, castagnoli)}
	}
	// The receiver now verifies and restores the snapshot, and reports no progress meanwhile.
	stall.Stop()
	limit := snapshotBaseTimeout + time.Duration(size)*time.Second/(snapshotRate/16)
	defer time.AfterFunc(limit, func() { cancel(errSnapshotTimeout) }).Stop()
	_, err = s.CloseAndRecv()
	return causeOr(ctx, err)
}

// causeOr returns ctx's cause if its cancellation produced err, and otherwise err.
func causeOr(ctx context.Context, err error) error {
	c := status.Code(err)
	if err != nil && ctx.Err() != nil && (c == codes.Canceled || c == codes.DeadlineExceeded || c == codes.Unknown) {
		return context.Cause(ctx)
	}
	return err
}
