//go:build system

package fleet

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// TestFleetMix adds the fast tier to the fleet workload, for 18,000 operations/s of which 70% are fast. No leader may
// change unplanned.
func TestFleetMix(t *testing.T) {
	f := startFleetCluster(t, 3)
	f.fill(t, loadgen.FleetConfig())
	rate := scaled(t, loadgen.FleetRate)
	r := f.runMix(t, "mix", rate, loadgen.MixFastRate(rate), fleetDuration(2*time.Minute))
	e2e.Figure(t, "%.0f operations/s; acquire p99 %.1f ms strict, %.1f ms fast",
		2*(r.PerSecond+r.Fast.PerSecond), r.Acquire.P99, r.Fast.Acquire.P99)
	f.checkNoLoss(t, r)
	f.checkStableLeaders(t)
}

var _ = sample.Add(TestFleetSaturated)

// TestFleetSaturated offers the whole mix on any machine, which is about twice what two cores complete. 1,200 clients
// must keep 500 locks each, and no leader may change unplanned.
func TestFleetSaturated(t *testing.T) {
	f := startFleetCluster(t, 3)
	cfg := loadgen.FleetConfig()
	cfg.Locks = 500 * cfg.Clients
	f.fill(t, cfg)
	rate := scaled(t, loadgen.FleetRate)
	r := f.runMix(t, "saturated", rate, loadgen.MixFastRate(rate), fleetDuration(50*time.Second))
	f.checkNoLoss(t, r)
	f.checkStableLeaders(t)
}

var _ = sample.Add(TestFleetFastFlood)

// TestFleetFastFlood offers 16 times the fast rate of the mix while 60,000 strict locks are held. No leader may
// change unplanned, and both tiers must recover.
func TestFleetFastFlood(t *testing.T) {
	f := startFleetCluster(t, 3)
	cfg := loadgen.FleetConfig()
	// The holders must stay healthy. With the default MaxPending, their load processes would have so many runnable
	// goroutines that they go unresponsive for longer than a TTL, whatever the servers do.
	cfg.Locks, cfg.Timeout, cfg.MaxPending = 60_000, 2*time.Second, 8192
	f.fill(t, cfg)
	rate, flood, duration := scaled(t, loadgen.FleetRate), scaled(t, 100_000), fleetDuration(time.Minute)
	check := func(t *testing.T, r loadgen.Result) {
		f.checkNoLoss(t, r)
		f.checkStableLeaders(t)
		r = f.runMix(t, "recovered", rate/2, rate/2, 5*time.Second)
		if r.Completed != r.Offered || r.Fast.Completed != r.Fast.Offered {
			t.Errorf("the cluster has not recovered: %v", r)
		} else if r.Lost > 0 {
			f.lostLeasef(t, "locks were lost after the recovery: %v", r)
		}
	}

	t.Run("OtherClients", func(t *testing.T) {
		cfg := f.cfg
		cfg.Clients, cfg.Locks, cfg.Progress, cfg.ProfileDir = 64, 0, nil, ""
		cfg.MaxPending = loadgen.FleetConfig().MaxPending
		flooders, err := loadgen.Start(cfg, loadCommand)
		if err != nil {
			t.Fatal(err)
		}
		var flooded loadgen.Result
		var wg sync.WaitGroup
		wg.Go(func() {
			flooded, err = flooders.Run(t.Context(), "flood", loadgen.Load{FastRate: flood, Duration: duration})
			err = errors.Join(err, flooders.Close())
		})
		defer wg.Wait()
		r := f.offer(t, "strict", rate, duration)
		wg.Wait()
		f.report(t, "flood", flooded, err)
		if flooded.Fast == nil || flooded.Fast.Completed == 0 {
			t.Error("no fast pair completed")
		}
		check(t, r)
	})
	// Here the flood also competes with the renewals inside each client's process and stream.
	t.Run("SameClients", func(t *testing.T) { check(t, f.runMix(t, "flood", rate, flood, duration)) })
}

// runMix offers pairs in both tiers, and requires some fast ones to complete.
func (f *fleetCluster) runMix(t *testing.T, name string, rate, fastRate int, duration time.Duration) loadgen.Result {
	t.Helper()
	r := f.run(t, name, loadgen.Load{Rate: rate, FastRate: fastRate, Duration: duration})
	if r.Fast == nil || r.Fast.Completed == 0 {
		t.Fatalf("%s: no fast pair completed: %+v", name, r.Fast)
	}
	if r.Fast.FirstError != "" {
		t.Logf("first error in the fast tier: %s", r.Fast.FirstError)
	}
	return r
}

// pairFunc acquires and releases one lock.
type pairFunc func(ctx context.Context, name string) (acquired time.Time, err error)

// TestFleetFastBackends compares the fast tier with the usual lock on a plain go-redis client. The contestants take
// turns, so that a change in the machine's speed affects all of them. It fails only on an error.
func TestFleetFastBackends(t *testing.T) {
	const workers, rounds = 64, 3
	f, server := startFleetCluster(t, 3), cluster.StartRedis(t)
	plain := redis.NewClient(&redis.Options{Addr: server.Addr, PoolSize: workers})
	defer plain.Close()
	direct := e2e.OpenRedis(t, redislock.Config{Primaries: []string{server.Addr}})
	contestants := []struct {
		name string
		pair pairFunc
	}{
		{"plain go-redis", plainRedisPair(plain)},
		{"direct Redis", sdkPair(e2e.OpenWith(t, mortise.Config{Endpoints: f.Endpoints(), FastBackend: direct}))},
		{"embedded", sdkPair(e2e.OpenWith(t, mortise.Config{Endpoints: f.Endpoints()}))},
	}
	duration, rates := fleetDuration(3*time.Second), make([][]float64, len(contestants))
	for round := range rounds {
		for i, c := range contestants {
			if round == 0 {
				measurePairs(t, c.pair, workers, duration/6) // opens the connections
			}
			rates[i] = append(rates[i], float64(len(measurePairs(t, c.pair, workers, duration)))/duration.Seconds())
		}
	}
	median := func(i int) float64 { return slices.Sorted(slices.Values(rates[i]))[rounds/2] }
	for i, c := range contestants {
		alone := measurePairs(t, c.pair, 1, duration/2)
		e2e.Figure(t, "%s: %.0f pairs/s, %.2f times plain go-redis (rounds: %.0f); one worker's acquire p50 %v, p99 %v",
			c.name, median(i), median(i)/median(0), rates[i],
			alone[len(alone)/2].Round(time.Microsecond), alone[len(alone)*99/100].Round(time.Microsecond))
	}
}

func sdkPair(c *mortise.Client) pairFunc {
	return func(ctx context.Context, name string) (time.Time, error) {
		g, err := c.TryLock(ctx, name, e2e.FastTier)
		if err != nil {
			return time.Time{}, err
		}
		return time.Now(), g.Release(ctx)
	}
}

func plainRedisPair(c *redis.Client) pairFunc {
	release := redis.NewScript(`return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0`)
	return func(ctx context.Context, name string) (time.Time, error) {
		token := rand.Uint64()
		if ok, err := c.SetNX(ctx, name, token, mortise.DefaultLockTTL).Result(); !ok {
			return time.Time{}, errors.Join(errors.New("not acquired"), err)
		}
		return time.Now(), release.Run(ctx, c, []string{name}, token).Err()
	}
}

// measurePairs runs a closed loop on uncontended 60-byte names, and returns the sorted latencies of its acquires.
func measurePairs(t *testing.T, pair pairFunc, workers int, duration time.Duration) []time.Duration {
	latencies, end := make([][]time.Duration, workers), time.Now().Add(duration)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			name := fmt.Sprintf("bench/%054d", w)
			for start := time.Now(); start.Before(end); start = time.Now() {
				acquired, err := pair(t.Context(), name)
				if err != nil && !errors.Is(err, mortise.ErrNotHeld) { // the balancer may transfer a leader
					t.Error(err)
					return
				}
				latencies[w] = append(latencies[w], acquired.Sub(start))
			}
		})
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return slices.Sorted(slices.Values(slices.Concat(latencies...)))
}
