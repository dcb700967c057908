package loadgen

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// fillTimeout is generous because a fill saturates the cluster by design.
	fillTimeout = 5 * time.Minute
	// fillBurst is the number of long-lived locks that one client requests in a row, as an instance does at startup.
	fillBurst = 64
	// connectInterval paces the handshakes of all processes together, each of which stands in for many machines.
	connectInterval = time.Millisecond
	// failureBackoff keeps a closed-loop worker from spinning on an immediate error.
	failureBackoff = 10 * time.Millisecond
	// heldSample is the number of long-lived grants checked for each progress report.
	heldSample = 256
)

// lockFunc acquires a lock in one session.
type lockFunc func(ctx context.Context, name string, tier mortise.Tier) (Grant, error)

// generator runs the clients of one load process.
type generator struct {
	assignment
	closers  []func(context.Context) error // one for each client
	redis    *redislock.Backend            // shared by all clients, as docs/use/tiers.md advises; may be nil
	sessions []lockFunc
	serial   atomic.Int64 // counter that makes lock names unique
	// rejections is not guarded by mu: waiting for mu in a stream's receiver would delay its renewals.
	rejections [numTiers]atomic.Int64

	mu         sync.Mutex
	tallies    tallies // measurements since the last report
	held       []Grant
	suspended  int           // of held, at the latest sweep
	start, end time.Time     // of the phase; end is zero while it runs
	cpu        time.Duration // process CPU time that has been accounted for
}

// connect opens this process's clients with dial, unless that is nil.
func (g *generator) connect(ctx context.Context, dial Dialer) error {
	for i := range g.share(g.Clients) {
		var err error
		if dial != nil {
			err = g.connectWith(ctx, dial, i)
		} else {
			err = g.connectSDK(ctx, i)
		}
		if err != nil {
			return err
		}
		if !g.AtOnce {
			await.Sleep(ctx, connectInterval*time.Duration(g.Processes*g.Sessions))
		}
	}
	return nil
}

func (g *generator) close() {
	ctx, cancel := context.WithTimeout(context.Background(), min(g.TTL, processTimeout/2))
	defer cancel()
	var wg sync.WaitGroup
	for _, closeClient := range g.closers {
		wg.Go(func() { _ = closeClient(ctx) }) // on failure the session expires instead
	}
	wg.Wait()
	if g.redis != nil {
		g.redis.Close()
	}
}

func (g *generator) run(ctx context.Context, ph phase) {
	switch {
	case ph.Fill && g.AtOnce:
		g.fillEachSession(ctx)
	case ph.Fill:
		g.fill(ctx)
	case ph.Load.Workers > 0:
		g.closedLoop(ctx, ph.Load)
	default:
		var wg sync.WaitGroup
		wg.Go(func() { g.openLoop(ctx, mortise.Fast, ph.Load.FastRate, ph.Load) })
		g.openLoop(ctx, mortise.Strict, ph.Load.Rate, ph.Load)
		wg.Wait()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.chargeCPULocked()
	g.end = time.Now()
	g.sweepHeldLocked()
}

// name returns a lock name of exactly NameBytes, or longer if the suffix does not fit.
func (g *generator) name(suffix string) string {
	padding := g.NameBytes - len("bench///") - len(g.Run) - len(suffix)
	return "bench/" + g.Run + "/" + suffix + "/" + strings.Repeat("x", max(0, padding))
}

// fresh returns an unused lock name and the session to acquire it. burst is the number of consecutive names
// that go to the same session.
func (g *generator) fresh(burst int) (lockFunc, string) {
	n := g.serial.Add(1)
	return g.sessions[(n-1)/int64(burst)%int64(len(g.sessions))], g.name(fmt.Sprintf("%d/%d", g.Index, n))
}

// next returns the session and the lock name for the nth pair of a worker.
func (g *generator) next(load Load, worker, n int) (lockFunc, string) {
	lock := g.sessions[worker%len(g.sessions)]
	switch {
	case load.Names > 0:
		for i := n % load.Names; ; i += load.Names {
			name := g.name(fmt.Sprintf("%d/%d/%d", g.Index, worker, i))
			contains := func(s shard.Selector) bool { return s.Contains(name) }
			if len(load.Within) == 0 || slices.ContainsFunc(load.Within, contains) {
				return lock, name
			}
		}
	case load.Workers > 0:
		return lock, g.name("contended")
	}
	return g.fresh(1)
}

func (g *generator) fill(ctx context.Context) {
	var remaining atomic.Int64
	remaining.Store(int64(g.share(g.Locks)))
	burst := min(max(g.Locks/g.Clients/g.Sessions, 1), fillBurst)
	var wg sync.WaitGroup
	for range g.share(min(g.InFlight, g.Locks)) {
		wg.Go(func() {
			for remaining.Add(-1) >= 0 {
				lock, name := g.fresh(burst)
				if !g.hold(ctx, lock, name) {
					remaining.Store(0)
				}
			}
		})
	}
	wg.Wait()
}

func (g *generator) fillEachSession(ctx context.Context) {
	var wg sync.WaitGroup
	for _, lock := range g.sessions {
		wg.Go(func() {
			for range g.Locks / g.Clients / g.Sessions {
				if _, name := g.fresh(1); !g.hold(ctx, lock, name) {
					return
				}
			}
		})
	}
	wg.Wait()
}

// hold acquires one long-lived lock and reports whether it succeeded.
func (g *generator) hold(ctx context.Context, lock lockFunc, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, fillTimeout)
	defer cancel()
	start := time.Now()
	grant, err := lock(ctx, name, mortise.Strict)
	latency := time.Since(start)

	g.mu.Lock()
	defer g.mu.Unlock()
	g.recordLocked(mortise.Strict, latency, err)
	if err == nil {
		g.held = append(g.held, grant)
	}
	return err == nil
}

// openLoop starts pairs on a fixed schedule, in which the processes take turns. Goroutines are reused, because growing
// a new stack for each pair is a significant part of its cost.
func (g *generator) openLoop(ctx context.Context, tier mortise.Tier, rate int, load Load) {
	start, duration := time.Now(), load.Duration
	idle := make(chan time.Time)
	var wg sync.WaitGroup
	workers := 0
	for n := int64(g.Index); float64(n) < float64(rate)*duration.Seconds(); n += int64(g.Processes) {
		due := start.Add(time.Duration(float64(n) / float64(rate) * float64(time.Second)))
		if !await.Sleep(ctx, time.Until(due)) {
			break
		}
		select {
		case idle <- due:
			continue
		default:
		}
		if workers == g.share(g.MaxPending) {
			g.count(tier, Counts{Offered: 1, Dropped: 1})
			continue
		}
		worker := workers
		workers++
		wg.Go(func() {
			for i, ok := 0, true; ok; due, ok = <-idle {
				lock, name := g.next(load, worker, i)
				g.pair(ctx, lock, tier, name, due)
				i++
			}
		})
	}
	await.Sleep(ctx, duration-time.Since(start))
	close(idle)
	wg.Wait()
}

func (g *generator) closedLoop(ctx context.Context, load Load) {
	end := time.Now().Add(load.Duration)
	completed := make([]int, g.share(load.Workers))
	var wg sync.WaitGroup
	for i := range completed {
		wg.Go(func() {
			for n := 0; ctx.Err() == nil && time.Now().Before(end); n++ {
				lock, name := g.next(load, i, n)
				if g.pair(ctx, lock, load.Tier, name, time.Now()) {
					completed[i]++
				} else {
					await.Sleep(ctx, failureBackoff)
				}
			}
		})
	}
	wg.Wait()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tallies.byTier[load.Tier].perWorker = completed
}

// pair acquires and releases one lock and reports whether both succeeded.
func (g *generator) pair(ctx context.Context, lock lockFunc, tier mortise.Tier, name string, due time.Time) bool {
	lag := time.Since(due)
	ctx, cancel := context.WithDeadline(ctx, due.Add(g.Timeout))
	defer cancel()
	grant, err := lock(ctx, name, tier)
	acquired := time.Now()
	if err == nil {
		err = grant.Release(ctx)
	}
	released := time.Now()

	g.mu.Lock()
	defer g.mu.Unlock()
	g.recordLocked(tier, acquired.Sub(due), err)
	observe(g.tallies.lag, lag)
	if grant != nil {
		observe(g.tallies.byTier[tier].release, released.Sub(acquired))
	}
	return err == nil
}

// recordLocked counts a finished operation, unless an interruption of the phase cut it short.
func (g *generator) recordLocked(tier mortise.Tier, acquireLatency time.Duration, err error) {
	t := g.tallies.byTier[tier]
	switch {
	case err == nil:
		t.add(Counts{Offered: 1, Completed: 1})
	case errors.Is(err, mortise.ErrNotHeld) && tier == mortise.Fast: // a failover or a migration drops a fast lock
		t.add(Counts{Offered: 1, Completed: 1}.withLoss(err))
	case errors.Is(err, mortise.ErrNotHeld):
		t.add(Counts{Offered: 1, Failed: 1, FirstError: err.Error()}.withLoss(err))
	case errors.Is(err, context.Canceled):
		return
	default:
		t.add(Counts{Offered: 1, Failed: 1, FirstError: err.Error()})
	}
	observe(t.acquire, acquireLatency)
}

func (g *generator) count(tier mortise.Tier, c Counts) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tallies.byTier[tier].add(c)
}

// sampleHeld detects a mass loss during a phase. Checking every grant each second would cost more than the load, so
// isolated losses are only certain to be found by the sweep at the end of the phase.
func (g *generator) sampleHeld() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for range min(heldSample, len(g.held)) {
		if err := g.held[rand.IntN(len(g.held))].Err(); err != nil && !isSuspension(err) {
			g.sweepHeldLocked()
			return
		}
	}
}

// sweepHeldLocked counts and forgets the long-lived grants that were lost.
func (g *generator) sweepHeldLocked() {
	g.suspended = 0
	g.held = slices.DeleteFunc(g.held, func(grant Grant) bool {
		err := grant.Err()
		if err == nil {
			return false
		}
		if isSuspension(err) {
			g.suspended++
			return false
		}
		g.tallies.byTier[mortise.Strict].add(Counts{FirstError: err.Error()}.withLoss(err))
		return true
	})
}

func isSuspension(err error) bool {
	lost, ok := errors.AsType[*mortise.LostError](err)
	return ok && lost.Reason == mortise.LostSuspended
}

// measureStalls records how late a periodic timer fires, until ctx is done.
func (g *generator) measureStalls(ctx context.Context) {
	const interval = 200 * time.Millisecond
	for last := time.Now(); await.Sleep(ctx, interval); {
		now := time.Now()
		g.mu.Lock()
		g.tallies.stall, last = max(g.tallies.stall, now.Sub(last)-interval), now
		g.mu.Unlock()
	}
}

func (g *generator) resetClocks() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.start, g.end, g.cpu = time.Now(), time.Time{}, cpuTime()
}

func (g *generator) chargeCPULocked() {
	now := cpuTime()
	g.tallies.cpu += now - g.cpu
	g.cpu = now
}

// report returns the measurements since the previous report.
func (g *generator) report(done bool) report {
	g.mu.Lock()
	defer g.mu.Unlock()
	end := g.end
	if end.IsZero() {
		end = time.Now()
		g.chargeCPULocked()
	}
	r := report{CPU: g.tallies.cpu, Stall: g.tallies.stall, Elapsed: end.Sub(g.start), Done: done}
	r.Held, r.Lag = len(g.held)-g.suspended, g.tallies.lag.Export()
	for tier, t := range g.tallies.byTier {
		t.Rejections += int(g.rejections[tier].Swap(0))
		r.Tiers[tier] = tierReport{t.Counts, t.acquire.Export(), t.release.Export(), t.perWorker}
	}
	g.tallies = newTallies()
	return r
}
