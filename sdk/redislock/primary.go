package redislock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/sdk/internal/compat"
	"github.com/redis/go-redis/v9"
)

// probeInterval is the delay between two probes of a primary that is down.
const probeInterval = 100 * time.Millisecond

// primary is the client of one Redis primary, with a circuit breaker. Without the breaker, operations that wait for an
// unresponsive primary would use up a gateway's limit on operations in flight, and so fail the other primaries' names.
type primary struct {
	name    string
	hash    uint64
	client  *redis.Client
	timeout time.Duration
	log     *slog.Logger

	ctx    context.Context // ends the probe
	cancel context.CancelFunc

	responses atomic.Uint64
	// down is the latest failure while the breaker is open, and nil otherwise. One probe runs while it is set.
	down atomic.Pointer[error]
}

func newPrimary(name string, cfg *Config) *primary {
	p := &primary{
		name: name, hash: xxhash.Sum64String(name), client: cfg.newClient(name), timeout: cfg.timeout(),
		log: cmp.Or(cfg.Logger, slog.New(compat.DiscardHandler)).With("primary", name),
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

func (p *primary) do(ctx context.Context, op fast.Op) (fast.Result, error) {
	if cause := p.down.Load(); cause != nil {
		return fast.Result{}, fmt.Errorf("redis primary %s is down: %w", p.name, *cause)
	}
	responses, start := p.responses.Load(), time.Now()
	limited, cancel := context.WithDeadline(ctx, start.Add(p.timeout))
	defer cancel()
	result, err := execute(limited, p.client, op)
	if responded(err) {
		p.responses.Add(1)
	} else {
		err = p.explain(err, start)
		// A failure does not show that the primary is down if the caller gave up, or if other operations completed in
		// the meantime, as they do when the connection pool is saturated.
		if !ended(ctx) && p.ctx.Err() == nil && p.responses.Load() == responses {
			p.markDown(err)
		}
	}
	if err != nil {
		return fast.Result{}, fmt.Errorf("redis primary %s: %w", p.name, err)
	}
	return result, nil
}

// responded reports whether a command that returned err reached the server. An error reply such as OOM counts.
func responded(err error) bool {
	if err == nil {
		return true
	}
	_, isReply := compat.AsType[redis.Error](err)
	return isReply && !errors.Is(err, redis.Nil)
}

// ended also compares the deadline, because a socket can time out before the context's timer fires.
func ended(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && !time.Now().Before(deadline)
}

// explain replaces the obscure errors of go-redis, for a command that began at start and had no response.
func (p *primary) explain(err error, start time.Time) error {
	switch {
	case errors.Is(err, redis.Nil):
		return errors.New("no Sentinel monitors a primary of that name")
	case time.Since(start) >= p.timeout:
		return fmt.Errorf("no response within %v", p.timeout)
	}
	return err
}

func (p *primary) markDown(cause error) {
	if p.down.CompareAndSwap(nil, &cause) {
		p.log.Warn("redis primary is down; its fast locks are unavailable", "err", cause)
		go p.probe()
	}
}

// probe closes the breaker once the primary responds. The first attempt is immediate, so that a single broken
// connection costs one round trip.
func (p *primary) probe() {
	for {
		start := time.Now()
		ctx, cancel := context.WithDeadline(p.ctx, start.Add(p.timeout))
		err := p.client.Ping(ctx).Err()
		cancel()
		if responded(err) {
			p.log.Info("redis primary is up")
			p.down.Store(nil)
			return
		}
		p.down.Store(compat.New(p.explain(err, start)))
		select {
		case <-p.ctx.Done():
			return
		case <-time.After(probeInterval):
		}
	}
}

func (p *primary) close() error {
	p.cancel()
	return p.client.Close()
}
