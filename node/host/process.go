package host

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/internal/observe/health"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/reason"
)

// The errors of calls that reach a node before or after its time as a member.
var (
	errNoCluster = reason.Error(codes.Unavailable, reason.NotInitialized, "this node belongs to no cluster yet")
	errStopping  = status.Error(codes.Unavailable, "this node is stopping")
)

// process is the context that all components of a node share: configuration, clock, lifetime and health flags.
type process struct {
	cfg     Config
	log     *slog.Logger
	id      uint64 // random; distinguishes processes with the same node identity
	address string // advertised
	started worker.Time
	// identity holds the IDs of the cluster and the node. It is nil until they are known.
	identity  atomic.Pointer[disk.Identity]
	sightings sightings

	// ctx is canceled when the node stops. The node then waits for the goroutines in the work group.
	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup
	// fatal stops the node after an unrecoverable error.
	fatal func(error)

	// joinError is why the last attempt to join a cluster has failed. It is nil if the node has found none.
	joinError atomic.Pointer[string]

	draining  atomic.Bool
	failed    atomic.Bool
	diskStall atomic.Pointer[disk.Stall] // nil unless a file operation is stalled

	pausesMu sync.Mutex
	pauses   eventloop.PauseDetector
}

// newProcess applies the defaults to cfg. fatal must stop the node.
func newProcess(cfg Config, fatal func(error)) *process {
	cfg.setDefaults()
	p := &process{cfg: cfg, log: cfg.Logger, id: randomID(), started: cfg.now(), fatal: fatal}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// self returns what the node answers to a peer that asks who it is.
func (p *process) self() rpc.Identity {
	self := rpc.Identity{Address: p.address}
	if id := p.identity.Load(); id != nil {
		self.Cluster, self.Node = id.ClusterID, id.NodeID
	}
	return self
}

// randomID returns a random nonzero number.
func randomID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:]) | 1
}

// readClock returns the current time, the total length of the process pauses that extend leases, and the number of
// pauses since the process last ran for a second.
func (p *process) readClock() (now worker.Time, paused time.Duration, streak int) {
	p.pausesMu.Lock()
	defer p.pausesMu.Unlock()
	now = p.cfg.now()
	paused = p.pauses.Observe(now)
	return now, paused, p.pauses.Streak()
}

func (p *process) pauseCount() uint64 {
	p.pausesMu.Lock()
	defer p.pausesMu.Unlock()
	return p.pauses.Count()
}

func (p *process) uptime() time.Duration { return time.Duration(p.cfg.now() - p.started) }

// uptimeMS returns the uptime that the node sends to gateways, which echo it to date their frames. It is never 0, which
// on the wire means "none".
func (p *process) uptimeMS() uint64 { return uint64(p.uptime().Milliseconds()) + 1 }

// every starts a goroutine that calls f at each interval until the node stops.
func (p *process) every(interval time.Duration, f func()) {
	p.work.Go(func() { await.Every(p.ctx, interval, f) })
}

// whyNoCluster returns the reason why the node is not a member.
func (p *process) whyNoCluster() string {
	if p.identity.Load() != nil {
		return "this node is loading its replicas"
	}
	if cause := p.joinError.Load(); cause != nil {
		return "this node cannot join the cluster: " + *cause
	}
	return "this node belongs to no cluster yet, and finds none through gossip.join; if the cluster is new, " +
		health.AwaitsInit
}
