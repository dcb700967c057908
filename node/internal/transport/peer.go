package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
)

// peer holds the outbound connections and queues for one remote node.
type peer struct {
	t       *Transport
	node    worker.NodeID
	address string
	ctx     context.Context
	cancel  context.CancelFunc
	out     [numClasses]*outbox
	conns   [numClasses + 1]*grpc.ClientConn // the last one is for snapshots
	// snapshot is a semaphore that allows one snapshot to this peer at a time, so that a stalled peer cannot
	// occupy all of the transport's slots.
	snapshot chan struct{}
	failures snapshotFailures
	// snapshotBytes is written only by the holder of the semaphore.
	snapshotBytes atomic.Uint64
}

// outbox is the send queue of one stream.
type outbox struct {
	mu    sync.Mutex
	queue []worker.RaftMessage
	bytes int
	up    bool
	wake  chan struct{}
	// retry interrupts the reconnect backoff.
	retry chan struct{}
	// moved signals that the node's position has changed.
	moved chan struct{}
}

func newOutbox() *outbox {
	return &outbox{wake: make(chan struct{}, 1), retry: make(chan struct{}, 1), moved: make(chan struct{}, 1)}
}

// dial returns the connection with the given index in peer.conns.
func (t *Transport) dial(node worker.NodeID, address string, index int) (*grpc.ClientConn, error) {
	o := rpc.NodeOptions{
		TLS: t.cfg.TLS, OnTLS: t.cfg.OnTLS, AckTimeout: 3 * time.Second, KnownHosts: t.cfg.KnownHosts,
		Dialer: t.cfg.Dial,
	}
	if rpc.HasHostName(address) {
		o.Verify = rpc.Identity{Cluster: t.cfg.ClusterID, Node: uint64(node), Address: address}.Verify
	}
	// A snapshot takes no part in an election, and would start again whenever congestion has delayed the probes.
	if t.cfg.Relays != nil && index < numClasses {
		o.OnConnect = t.cfg.Relays.Track(address, fmt.Sprint("raft ", index))
	}
	return rpc.DialNode(address, o)
}

// client returns a client on the connection with the given index, or through a relay if the direct link has failed. It
// calls cancel when that path is replaced, until release is called.
func (p *peer) client(conn int, cancel context.CancelCauseFunc) (_ nodev1.PeerServiceClient, release func() bool) {
	var cc grpc.ClientConnInterface = p.conns[conn]
	path := context.Background()
	if relays := p.t.cfg.Relays; relays != nil {
		path = relays.PathContext(p.address)
		if relays.Relayed(p.address) {
			cc = relays.Conn(p.address)
		}
	}
	return nodev1.NewPeerServiceClient(cc), context.AfterFunc(path, func() { cancel(errPathReplaced) })
}

func (p *peer) closeConns() {
	for _, c := range p.conns {
		if c != nil {
			_ = c.Close()
		}
	}
}

func (p *peer) close() {
	p.cancel()
	p.closeConns()
}

// put queues a message and reports whether it fit. The limit is much lower while the stream is down, to avoid
// sending a stale backlog after reconnecting.
func (o *outbox) put(m *worker.RaftMessage) bool {
	n := cost(m)
	o.mu.Lock()
	defer o.mu.Unlock()
	if limit := maxQueueBytes; o.bytes+n > limit || (!o.up && o.bytes+n > limit/64) {
		return false
	}
	o.queue = append(o.queue, *m)
	o.bytes += n
	await.Notify(o.wake)
	return true
}

func (o *outbox) take(spare []worker.RaftMessage) []worker.RaftMessage {
	o.mu.Lock()
	defer o.mu.Unlock()
	q := o.queue
	o.queue, o.bytes = spare[:0], 0
	return q
}

// setUp records whether the stream is established. If it is not, setUp drops the queue and returns the number of
// dropped messages.
func (o *outbox) setUp(up bool) (lost int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.up = up
	if !up {
		lost = len(o.queue)
		o.queue, o.bytes = nil, 0
	}
	return lost
}

// resetBackoff makes the disconnected streams to a node reconnect immediately.
func (t *Transport) resetBackoff(node worker.NodeID) {
	t.mu.Lock()
	p := t.peers[node]
	t.mu.Unlock()
	if p == nil {
		return
	}
	for _, o := range p.out {
		o.mu.Lock()
		if !o.up {
			await.Notify(o.retry)
		}
		o.mu.Unlock()
	}
}

// announcePositions makes the control streams send each new position that no message has carried, until t is closed.
func (t *Transport) announcePositions() {
	var last uint64
	await.Every(t.ctx, announceInterval, func() {
		batch := t.cfg.Witness.Batch()
		if batch == last {
			return
		}
		last = batch
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, p := range t.peers {
			await.Notify(p.out[classControl].moved)
		}
	})
}

// run maintains the stream of one traffic class, reconnecting with backoff.
func (p *peer) run(class int) {
	t, o := p.t, p.out[class]
	wait, broke := minRedialBackoff, false
	for p.ctx.Err() == nil {
		began := time.Now()
		opened, err := p.stream(class)
		if p.ctx.Err() != nil {
			return
		}
		lost := o.setUp(false)
		t.Stats.Dropped.Add(uint64(lost))
		if opened || lost > 0 {
			t.cfg.Unreachable(p.node)
		}
		limit := maxRedialBackoff
		switch {
		case opened:
			t.Stats.Breaks.Add(1)
			broke = true
			if time.Since(began) > maxRedialBackoff {
				wait = minRedialBackoff
				continue // without backoff
			}
			// A short-lived stream backs off like a failed attempt.
		case errors.Is(err, errPathReplaced):
			wait = minRedialBackoff
		case broke:
			broke = false
			t.log.Info("peer is down", "peer", uint64(p.node), "address", p.address, "class", classNames[class],
				"error", err)
			t.cfg.PeerDown(p.node)
		}
		if isPermanent(err) {
			limit = maxRejectedBackoff
			if t.logLimit.allow(p.address + err.Error()) {
				t.log.Warn("peer rejected the stream", "peer", uint64(p.node), "address", p.address,
					"error", status.Convert(err).Message())
			}
		}
		wait = min(wait, limit)
		retry := time.After(wait)
		wait = min(wait*2, limit)
		select {
		case <-p.ctx.Done():
		case <-o.retry:
			wait = minRedialBackoff // gRPC may take up to rpc.MaxBackoff to reconnect
		case <-retry:
		}
	}
}

var (
	errHandshakeTimeout = errors.New("handshake timed out")
	errPathReplaced     = errors.New("the path to the peer was replaced")
)

// stream opens a stream and sends on it until it fails. opened reports whether the handshake succeeded.
func (p *peer) stream(class int) (opened bool, err error) {
	ctx, cancel := context.WithCancelCause(p.ctx)
	defer cancel(nil)
	timeout := time.AfterFunc(handshakeTimeout, func() { cancel(errHandshakeTimeout) })
	defer timeout.Stop()
	client, release := p.client(class, cancel)
	defer release()
	s, err := client.Raft(rpc.WithMap(ctx, p.t.cfg.Map()))
	if err != nil {
		return false, causeOr(ctx, err)
	}
	witness := p.t.cfg.Witness
	hello := &nodev1.RaftHello{
		ClusterId: p.t.cfg.ClusterID, FromNode: uint64(p.t.cfg.Node), ToNode: uint64(p.node), Class: classNames[class],
		Position: witness.Position(), LastSeen: witness.LastSeen(p.node),
	}
	// If Send fails, Recv returns the stream's error.
	_ = s.Send(&nodev1.RaftRequest{Hello: hello})
	r, err := s.Recv()
	if err == nil {
		err = witness.Check(p.node, r.LastSeen)
	}
	if err == nil && !r.Accepted {
		err = errStarting
	}
	if err != nil {
		err = cmp.Or(context.Cause(ctx), err)
		p.t.log.Debug("peer handshake failed", "peer", uint64(p.node), "class", classNames[class], "error", err)
		return false, err
	}
	if !timeout.Stop() {
		return false, errHandshakeTimeout
	}
	p.t.log.Debug("peer stream is up", "peer", uint64(p.node), "class", classNames[class])
	o := p.out[class]
	o.setUp(true)
	go func() {
		// The peer sends nothing after the handshake, so Recv returns only when the stream ends.
		_, err := s.Recv()
		if err == nil {
			err = status.Error(codes.Internal, "unexpected message from the peer after the handshake")
		}
		cancel(err)
	}()
	var spare []worker.RaftMessage
	var frame []byte
	// Followers send each other no messages, but must know each other's position.
	var announced uint64
	announce := func() {
		if b := witness.Batch(); b != announced {
			announced = b
			_ = s.Send(&nodev1.RaftRequest{Batch: b}) // the Recv goroutine reports an error
		}
	}
	announce()
	for {
		select {
		case <-ctx.Done():
			return true, context.Cause(ctx)
		case <-o.moved:
			announce()
			continue
		case <-o.wake:
		}
		batch := o.take(spare)
		for i := 0; i < len(batch); {
			var n int
			frame, n = appendFrame(frame[:0], batch[i:])
			p.t.Stats.Sent.Add(uint64(n))
			i += n
			announced = witness.Batch()
			// gRPC has marshalled the frame when Send returns.
			q := &nodev1.RaftRequest{Messages: frame, Batch: announced, UnixMs: p.t.cfg.Wall().UnixMilli()}
			if s.Send(q) != nil {
				<-ctx.Done() // the Recv goroutine cancels ctx with the stream's error
				return true, context.Cause(ctx)
			}
		}
		clear(batch)
		spare = batch
	}
}
