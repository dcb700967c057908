package process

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
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/reason"
)

// The errors of calls that reach a node before or after its time as a member.
var (
	ErrNoCluster = reason.Error(codes.Unavailable, reason.NotInitialized, "this node belongs to no cluster yet")
	ErrStopping  = status.Error(codes.Unavailable, "this node is stopping")
)

// Process is the context that all components of a node share: configuration, clock, lifetime and health flags.
type Process struct {
	Config  Config
	Log     *slog.Logger
	ID      uint64 // random; distinguishes processes with the same node identity
	Address string // advertised
	started worker.Time
	// Identity holds the IDs of the cluster and the node. It is nil until they are known.
	Identity  atomic.Pointer[disk.Identity]
	Sightings gossip.Sightings

	// Ctx is canceled when the node stops. The node then waits for the goroutines in the work group.
	Ctx    context.Context
	Cancel context.CancelFunc
	Work   sync.WaitGroup
	// Fatal stops the node after an unrecoverable error.
	Fatal func(error)

	// JoinError is why the last attempt to join a cluster has failed. It is nil if the node has found none.
	JoinError atomic.Pointer[string]

	Draining  atomic.Bool
	Failed    atomic.Bool
	DiskStall atomic.Pointer[disk.Stall] // nil unless a file operation is stalled

	pausesMu sync.Mutex
	pauses   eventloop.PauseDetector
}

// New applies the defaults to cfg. fatal must stop the node.
func New(cfg Config, fatal func(error)) *Process {
	cfg.setDefaults()
	p := &Process{Config: cfg, Log: cfg.Logger, ID: RandomID(), started: cfg.Now(), Fatal: fatal}
	p.Ctx, p.Cancel = context.WithCancel(context.Background())
	return p
}

// Self returns what the node answers to a peer that asks who it is.
func (p *Process) Self() rpc.Identity {
	self := rpc.Identity{Address: p.Address}
	if id := p.Identity.Load(); id != nil {
		self.Cluster, self.Node = id.ClusterID, id.NodeID
	}
	return self
}

// RandomID returns a random nonzero number.
func RandomID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:]) | 1
}

// ReadClock returns the current time, and the total length of the process pauses that extend leases.
func (p *Process) ReadClock() (now worker.Time, paused time.Duration) {
	p.pausesMu.Lock()
	defer p.pausesMu.Unlock()
	now = p.Config.Now()
	return now, p.pauses.Observe(now)
}

// PauseCount returns the number of pauses that ReadClock has detected.
func (p *Process) PauseCount() uint64 {
	p.pausesMu.Lock()
	defer p.pausesMu.Unlock()
	return p.pauses.Count()
}

// Uptime includes the time for which the machine was suspended.
func (p *Process) Uptime() time.Duration { return time.Duration(p.Config.Now() - p.started) }

// UptimeMS returns the uptime that the node sends to gateways, which echo it to date their frames. It is never 0, which
// on the wire means "none".
func (p *Process) UptimeMS() uint64 { return uint64(p.Uptime().Milliseconds()) + 1 }

// Every starts a goroutine that calls f at each interval until the node stops.
func (p *Process) Every(interval time.Duration, f func()) {
	p.Work.Go(func() { await.Every(p.Ctx, interval, f) })
}

// WhyNoCluster returns the reason why the node is not a member.
func (p *Process) WhyNoCluster() string {
	if p.Identity.Load() != nil {
		return "this node is loading its replicas"
	}
	if cause := p.JoinError.Load(); cause != nil {
		return "this node cannot join the cluster: " + *cause
	}
	return "this node belongs to no cluster yet, and finds none through gossip.join; if the cluster is new, " +
		health.AwaitsInit
}

// CertificateExpired reports whether the certificate that the node presents has expired.
func (p *Process) CertificateExpired() bool {
	own := health.OwnCertificate(p.Config.Certificates())
	return own != nil && own.NotAfterUnixMs < time.Now().UnixMilli()
}
