package redislock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/mortise-lock/mortise/proto/fast"
)

const (
	// maxBatch bounds the commands of one round trip, which then occupy Redis for a few milliseconds.
	maxBatch = 512
	// timeoutTicks is the number of consecutive timers that make up Config.Timeout. A pause of this process uses up
	// only one of them, whereas a single timer would expire although the response has arrived. See
	// "a pause of its caller is no failure of Redis" in TestContract.
	timeoutTicks = 10
	// maxProbeInterval bounds the backoff between the probes of a primary that is down.
	maxProbeInterval = 4 * fast.ProbeInterval
)

var errClosed = errors.New("the backend is closed")

// A request is an operation with its outcome, which its caller may read once done is closed.
type request struct {
	op     fast.Op
	result fast.Result
	err    error
	done   chan struct{}
	// mayHaveFreed is set for a release that an attempt has executed, or has written without getting a reply.
	mayHaveFreed bool
}

// An uptime is a period in which a primary is not marked down. Its context ends with the failure as its cause.
type uptime struct {
	ctx context.Context
	end context.CancelCauseFunc
}

// primary is the client of one Redis primary. One goroutine sends the waiting operations in batches.
//
// The automatic pipelining of go-redis 9.24 cannot send renewals first, and executes the commands of callers that have
// given up. With 64 callers and a local Redis, it also takes 1.4 times the client's CPU time for each pair.
//
// It has a circuit breaker. Without that, operations that wait for an unresponsive primary would use up a gateway's
// limit on operations in flight, and so fail the other primaries' names.
type primary struct {
	name    string
	hash    uint64
	timeout time.Duration
	log     *slog.Logger
	conn    connection // belongs to run

	ctx    context.Context // ends when the backend is closed
	cancel context.CancelCauseFunc

	// upkeep has the extends and releases, which a burst of newWork must not delay. Neither channel has a buffer, so a
	// caller that gives up leaves nothing behind.
	upkeep, newWork chan *request
	uptime          atomic.Pointer[uptime] // the latest
}

func newPrimary(name string, cfg *Config) *primary {
	p := &primary{
		name: name, hash: xxhash.Sum64String(name), timeout: cfg.timeout(), conn: connection{cfg: cfg, primary: name},
		log:    cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)).With("primary", name),
		upkeep: make(chan *request), newWork: make(chan *request),
	}
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	p.uptime.Store(p.newUptime())
	go p.run()
	return p
}

func (p *primary) do(ctx context.Context, op fast.Op) (fast.Result, error) {
	r, up := &request{op: op, done: make(chan struct{})}, p.uptime.Load().ctx
	queue := p.newWork
	if op.Verb == fast.Extend || op.Verb == fast.Release {
		queue = p.upkeep
	}
	select {
	case queue <- r:
	case <-up.Done():
		return fast.Result{}, fmt.Errorf("redis primary %s is down: %w; %w", p.name, context.Cause(up), fast.ErrNotSent)
	case <-ctx.Done():
		return fast.Result{}, fmt.Errorf("redis primary %s: %w; %w", p.name, ctx.Err(), fast.ErrNotSent)
	}
	var err error
	select {
	case <-r.done:
		if r.err == nil {
			return r.result, nil
		}
		err = r.err
	case <-up.Done():
		err = context.Cause(up)
	case <-ctx.Done():
		err = ctx.Err()
	}
	return fast.Result{}, fmt.Errorf("redis primary %s: %w", p.name, err)
}

func (p *primary) run() {
	for batch := p.nextBatch(); batch != nil; batch = p.nextBatch() {
		if err := p.send(batch); err != nil {
			p.markDown(err) // fails the batch's callers
			p.probe(batch[0].op.Name)
		} else {
			for _, r := range batch {
				close(r.done)
			}
		}
		if p.isDown() && p.ctx.Err() == nil {
			go p.log.Info("redis primary is up") // a logger that blocks must not delay renewals
			p.uptime.Store(p.newUptime())
		}
	}
}

// nextBatch waits for a request, and returns it with others that are waiting. It returns nil after Backend.Close.
func (p *primary) nextBatch() []*request {
	var first *request
	select {
	case first = <-p.upkeep:
	case first = <-p.newWork:
	case <-p.ctx.Done():
		return nil
	}
	return fill(fill([]*request{first}, p.upkeep), p.newWork)
}

func fill(batch []*request, queue <-chan *request) []*request {
	for len(batch) < maxBatch {
		select {
		case r := <-queue:
			batch = append(batch, r)
		default:
			return batch
		}
	}
	return batch
}

// send executes a batch. If the connection has become useless, as after a restart or a failover, it tries a new one.
func (p *primary) send(batch []*request) error {
	defer p.watchForSilence()()
	err := p.conn.execute(p.ctx, batch)
	if err != nil && !p.isDown() {
		err = p.conn.execute(p.ctx, batch)
	}
	return err
}

// watchForSilence marks the primary down unless stop is called within the timeout. That fails the callers but keeps the
// connection, so a primary that is only slow gets no dials, and is up again with its response.
func (p *primary) watchForSilence() (stop func()) {
	tick, stopped := p.timeout/timeoutTicks, make(chan struct{})
	first := time.AfterFunc(tick, func() {
		for range timeoutTicks - 1 {
			runtime.Gosched() // a timer overtakes the goroutines that wait for a CPU, such as the response's reader
			select {
			case <-stopped:
				return
			case <-time.After(tick):
			}
		}
		p.markDown(silenceError(p.timeout))
		<-stopped
	})
	return func() {
		if !first.Stop() {
			stopped <- struct{}{}
		}
	}
}

// probe returns once a primary responds. It extends the given lock by nothing, which changes no key.
func (p *primary) probe(lock string) {
	for delay := fast.ProbeInterval; p.ctx.Err() == nil; delay = min(2*delay, maxProbeInterval) {
		err := p.conn.execute(p.ctx, []*request{{op: fast.Op{Verb: fast.Extend, Name: lock}}})
		if err == nil {
			return
		}
		p.markDown(err)
		select {
		case <-p.ctx.Done():
		case <-time.After(delay):
		}
	}
}

func (p *primary) newUptime() *uptime {
	ctx, end := context.WithCancelCause(p.ctx)
	return &uptime{ctx, end}
}

func (p *primary) isDown() bool { return p.uptime.Load().ctx.Err() != nil }

// markDown fails the current and later operations with cause.
func (p *primary) markDown(cause error) {
	if !p.isDown() {
		go p.log.Warn("redis primary is down; its fast locks are unavailable", "err", cause)
	}
	ended := p.newUptime()
	ended.end(cause)
	p.uptime.Swap(ended).end(cause)
}
