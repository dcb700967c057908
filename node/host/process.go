package host

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/bootclock"
)

// process is the context that all components of a node share: configuration, clock, lifetime and health flags.
type process struct {
	cfg     Config
	log     *slog.Logger
	id      uint64 // random; distinguishes processes with the same node identity
	address string // advertised
	started worker.Time

	// ctx is canceled when the node stops. The node then waits for the goroutines in the work group.
	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup
	// fatal stops the node after an unrecoverable error.
	fatal func(error)

	draining  atomic.Bool
	failed    atomic.Bool
	diskStall atomic.Pointer[disk.Stall] // nil unless a file operation is stalled

	pausesMu sync.Mutex
	pauses   eventloop.PauseDetector
}

func newProcess(cfg Config, fatal func(error)) *process {
	cfg.setDefaults()
	p := &process{cfg: cfg, log: cfg.Logger, id: randomID(), started: cfg.now(), fatal: fatal}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// randomID returns a random nonzero number.
func randomID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:]) | 1
}

// bootTime reads the clock for leases and frame ages. It keeps running while the host is suspended, so a suspension is
// detected like any other process pause.
func bootTime() worker.Time { return worker.Time(bootclock.Now()) }

// readClock returns the current time and the total length of all process pauses until then.
func (p *process) readClock() (worker.Time, time.Duration) {
	p.pausesMu.Lock()
	defer p.pausesMu.Unlock()
	now := p.cfg.now()
	return now, p.pauses.Observe(now)
}

func (p *process) uptime() time.Duration { return time.Duration(p.cfg.now() - p.started) }

// uptimeMS returns the uptime that the node sends to gateways, which echo it to date their frames. It is never 0, which
// on the wire means "none".
func (p *process) uptimeMS() uint64 { return uint64(p.uptime().Milliseconds()) + 1 }

// every calls f at each interval until the node stops.
func (p *process) every(interval time.Duration, f func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for receive(p.ctx, ticker.C) {
		f()
	}
}

// receive waits for ch. It returns false if ctx ends first.
func receive[T any](ctx context.Context, ch <-chan T) bool {
	select {
	case <-ctx.Done():
		return false
	case <-ch:
		return true
	}
}

// notify wakes the receiver of ch, which has a buffer of one, without blocking.
func notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
