package transport

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/time/rate"

	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// maxQueueBytes bounds the send queue of one stream.
	maxQueueBytes = 16 << 20
	// maxFrameBytes is the size at which the sender starts a new frame.
	maxFrameBytes    = 1 << 20
	minRedialBackoff = 50 * time.Millisecond
	maxRedialBackoff = time.Second
	// maxRejectedBackoff replaces maxRedialBackoff after a permanent rejection. A reconfigured peer opens its
	// own streams, which resets the backoff.
	maxRejectedBackoff = 10 * time.Second
	// announceInterval is how often a peer is sent a changed position without a message.
	announceInterval = time.Second
	// handshakeTimeout bounds the wait for the response to a RaftHello.
	handshakeTimeout = 5 * time.Second
)

// Traffic classes.
const (
	classControl = iota
	classAppend
	numClasses
)

var classNames = [numClasses]string{"CONTROL", "APPEND"}

// Files stores snapshot files.
type Files interface {
	// Open returns a file's content and its size in bytes. The error wraps snapshot.ErrDamaged if the file is
	// corrupt.
	Open(name string) (io.ReadCloser, int64, error)
	// AvailableBytes returns the disk space available for inbound snapshots, in bytes.
	AvailableBytes() (uint64, error)
	// Create starts a file for an inbound snapshot of the given shard and index. The file is not visible
	// until it is committed. ctx is the context of the inbound stream.
	Create(ctx context.Context, name string, s shard.ID, index uint64) (File, error)
}

// File is an inbound snapshot that has not been committed yet.
type File interface {
	io.Writer
	// Commit verifies the content and makes it durable under its name. The error wraps snapshot.ErrDamaged if
	// verification fails.
	Commit() error
	// Abort removes the file. It is a no-op after Commit.
	Abort()
}

// Witness tracks the positions of the data directories of this node and its peers. No message passes between two
// nodes until each has checked what the other has seen of it. A Witness must be safe for concurrent use.
type Witness interface {
	// Position returns this node's current position.
	Position() *nodev1.Position
	// LastSeen returns the latest position from which a peer has sent a message, or nil.
	LastSeen(peer worker.NodeID) *nodev1.Position
	// Saw records that a peer has sent a message at the given batch of a run. It returns false if another run of the
	// peer has taken the place of that one. The message must then be dropped.
	Saw(peer worker.NodeID, run *nodev1.Position, batch uint64) bool
	// Check returns an error if this node's directory lacks a position that a peer has seen, which may be nil.
	Check(peer worker.NodeID, seen *nodev1.Position) error
	// Batch is Position().Batch.
	Batch() uint64
}

// Config configures a Transport. The callbacks may be called from any goroutine and must not block for long.
type Config struct {
	ClusterID string
	Node      worker.NodeID
	TLS       *tls.Config // nil means plaintext
	OnTLS     rpc.TLSObserver
	// KnownHosts is optional; see rpc.NodeOptions.
	KnownHosts func(address string) []string
	// Dial, if set, replaces TCP for connections to peers.
	Dial    func(ctx context.Context, address string) (net.Conn, error)
	Logger  *slog.Logger
	Files   Files
	Witness Witness
	// Map, if set, returns the node's placement map. Only peers with the same history then accept its streams.
	Map func() *placementv1.Map
	// Wall, if set, replaces time.Now for the time that each frame reports.
	Wall func() time.Time
	// Relays, if set, carries the streams to the peers whose direct link has failed. It also closes the direct
	// connections of the Raft streams to a peer when the connection of its probes breaks.
	Relays *relay.Pool

	// Deliver receives inbound messages other than MsgSnap.
	Deliver func([]worker.RaftMessage)
	// Install receives an inbound MsgSnap once its file is durable. It restores the state machine and passes
	// it to the worker. Its error is returned to the sender.
	Install func(worker.RaftMessage) error
	// SnapshotSent reports the result of an outbound snapshot.
	SnapshotSent func(worker.SnapshotSent)
	// Unreachable reports that messages to a peer may have been dropped.
	Unreachable func(worker.NodeID)
	// PeerDown reports that a stream to a peer broke and could not be reopened.
	PeerDown func(worker.NodeID)
}

// Stats are cumulative counters.
type Stats struct {
	Sent, Received atomic.Uint64 // messages
	Dropped        atomic.Uint64 // messages dropped because the queue was full or the peer disconnected
	Rejected       atomic.Uint64 // inbound streams that failed the handshake
	Breaks         atomic.Uint64 // established outbound streams that failed
	Malformed      atomic.Uint64 // inbound frames that failed to decode

	SnapshotsSent, SnapshotsReceived         atomic.Uint64
	SnapshotsFailed                          atomic.Uint64 // in either direction, including damaged ones
	SnapshotsDamaged                         atomic.Uint64 // inbound snapshots that failed verification
	SnapshotBytesSent, SnapshotBytesReceived atomic.Uint64
}

// Transport exchanges Raft messages and snapshots with all peers. It is safe for concurrent use.
type Transport struct {
	cfg    Config
	log    *slog.Logger
	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup

	mu     sync.Mutex
	peers  map[worker.NodeID]*peer
	fences map[worker.NodeID]*peerFences

	outgoing chan struct{} // semaphore for outbound snapshots
	incoming incoming
	pacer    *rate.Limiter // shared by all outbound snapshots
	fileSeq  atomic.Uint64 // makes inbound file names unique
	logLimit logLimiter
	Stats    Stats
}

// New returns a transport without peers. The caller must close it.
func New(cfg Config) *Transport {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Map == nil {
		cfg.Map = func() *placementv1.Map { return nil }
	}
	if cfg.Wall == nil {
		cfg.Wall = time.Now
	}
	t := &Transport{
		cfg: cfg, log: cfg.Logger, peers: map[worker.NodeID]*peer{}, fences: map[worker.NodeID]*peerFences{},
		outgoing: make(chan struct{}, maxSnapshots), pacer: rate.NewLimiter(snapshotRate, snapshotBurst),
	}
	t.incoming.init()
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.work.Go(t.announcePositions)
	return t
}

// SetPeer adds a peer or updates its address.
func (t *Transport) SetPeer(node worker.NodeID, address string) error {
	if node == t.cfg.Node {
		return nil
	}
	moved, err := t.setPeer(node, address)
	if moved {
		t.cfg.Unreachable(node) // the queues for the old address were dropped
	}
	return err
}

func (t *Transport) setPeer(node worker.NodeID, address string) (moved bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return false, t.ctx.Err()
	}
	old := t.peers[node]
	if old != nil && old.address == address {
		return false, nil
	}
	p := &peer{t: t, node: node, address: address, snapshot: make(chan struct{}, 1)}
	for i := range p.conns {
		c, err := t.dial(node, address, i)
		if err != nil {
			p.closeConns()
			return false, err
		}
		p.conns[i] = c
	}
	if old != nil {
		old.close()
	}
	p.ctx, p.cancel = context.WithCancel(t.ctx)
	t.peers[node] = p
	for class := range p.out {
		p.out[class] = newOutbox()
		t.work.Go(func() { p.run(class) })
	}
	return old != nil, nil
}

// KeepPeers removes the peers for which the predicate returns false. Nodes that have left the cluster must not be
// redialed, since their addresses may be reused.
func (t *Transport) KeepPeers(listed func(worker.NodeID) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for node, p := range t.peers {
		if !listed(node) {
			p.close()
			delete(t.peers, node)
		}
	}
}

// Close closes the outbound streams and waits for all senders and handlers. The gRPC server must be stopped
// first, so that the handlers return.
func (t *Transport) Close() {
	t.mu.Lock()
	t.cancel()
	for _, p := range t.peers {
		p.close()
	}
	t.mu.Unlock()
	t.work.Wait()
}

// Send queues messages without blocking. It calls Unreachable at most once per peer.
func (t *Transport) Send(messages []worker.RaftMessage) {
	var reported []worker.NodeID
	for i := range messages {
		m := &messages[i]
		t.mu.Lock()
		p := t.peers[m.Peer]
		t.mu.Unlock()
		if m.Msg.GetType() == raftpb.MsgSnap {
			t.sendSnapshot(p, *m)
			continue
		}
		// An empty MsgApp uses the append stream too: if it overtook earlier entries, the follower would
		// reject it.
		class := classControl
		if m.Msg.GetType() == raftpb.MsgApp || len(m.Msg.GetEntries()) > 0 {
			class = classAppend
		}
		if p != nil && p.out[class].put(m) {
			continue
		}
		t.Stats.Dropped.Add(1)
		if !slices.Contains(reported, m.Peer) {
			reported = append(reported, m.Peer)
			t.cfg.Unreachable(m.Peer)
		}
	}
}
