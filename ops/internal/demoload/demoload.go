// Package demoload generates the traffic of "mortise dev --demo": the services of a small online shop, at about 150
// acquires per second. The traffic covers every lock mode and both tiers. It includes a hot name, a client that exceeds
// its quota, and a client that crashes while it holds a lock.
package demoload

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// HotName is the lock for which several clients contend.
const HotName = "inventory/sku-1042"

const (
	ms = time.Millisecond
	// retryDelay follows a failed acquire, so that an outage does not cause a busy loop.
	retryDelay    = time.Second
	closeTimeout  = 2 * time.Second
	crashInterval = 20 * time.Second
	// cycle is the period with which the request rates rise and fall.
	cycle = 100 * time.Second
)

// service is a group of identical clients. Each of its workers repeatedly pauses, acquires a lock, and holds it.
type service struct {
	name             string
	clients, workers int // workers per client
	// pause and hold are mean durations.
	pause, hold time.Duration
	acquire     acquireFunc
}

type acquireFunc func(context.Context, *mortise.Client) (*mortise.Grant, error)

var services = []service{
	{"checkout", 3, 8, 300 * ms, 150 * ms, lockOneOf("orders/%d", 100_000, 900_000)},
	{"billing", 2, 40, 2 * time.Second, 8 * time.Second, lockOneOf("invoice/INV-%d", 50_000, 10_000)},
	{"stock", 3, 2, 20 * ms, 25 * ms, lock(HotName)},
	{"catalog", 1, 4, 200 * ms, 50 * ms, lockOneOf("inventory/sku-%d", 2000, 8)},
	{"scheduler", 3, 1, time.Second, time.Minute, lock("leader/scheduler")},
	{"pricing", 2, 2, time.Second, 3 * time.Second, readPrices},
	{"exporter", 2, 3, time.Second, 5 * time.Second, takeExportSlot},
	{"crawler", 1, 4, 150 * ms, 20 * ms, lockOneOf("crawl/host-%d", 1, 500)},
	{"cache", 1, 2, 100 * ms, 20 * ms, lockOneOf("cache/page-%d", 1, 5, mortise.WithTier(mortise.Fast))},
}

func lock(name string) acquireFunc {
	return func(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) { return c.Lock(ctx, name) }
}

func readPrices(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) {
	return c.RLock(ctx, "config/prices")
}

func takeExportSlot(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) {
	return c.Acquire(ctx, "exports/slots", mortise.Permits{Take: 1, Of: 4})
}

// lockOneOf returns a function that locks one of n numbered names at random.
func lockOneOf(format string, first, n int, opts ...mortise.AcquireOption) acquireFunc {
	return func(ctx context.Context, c *mortise.Client) (*mortise.Grant, error) {
		return c.Lock(ctx, fmt.Sprintf(format, first+rand.IntN(n)), opts...)
	}
}

// Quotas returns quotas for the demo's clients and prefixes. Only the crawler exceeds its quota.
func Quotas() *placementv1.Quotas {
	const client, prefix = placementv1.QuotaScope_QUOTA_SCOPE_CLIENT, placementv1.QuotaScope_QUOTA_SCOPE_PREFIX
	return &placementv1.Quotas{Quotas: []*placementv1.Quota{
		{Scope: client, Pattern: "billing-*", Rate: new(uint32(50)), Holds: new(uint32(60))},
		{Scope: client, Pattern: "checkout-*", Rate: new(uint32(100))},
		{Scope: client, Pattern: "crawler-*", Rate: new(uint32(10))},
		{Scope: prefix, Pattern: "invoice/", Holds: new(uint32(500))},
		{Scope: prefix, Pattern: "orders/", Rate: new(uint32(200)), Holds: new(uint32(1000))},
	}}
}

// Run generates traffic until ctx is done, and then closes its clients. cfg configures the SDK clients, and unary is a
// client of the same cluster. It returns an error only if cfg is invalid; failed acquires are retried.
func Run(ctx context.Context, cfg mortise.Config, unary lockv1.LockServiceClient) error {
	cfg.Logger = slog.New(slog.DiscardHandler) // every client would warn of an outage
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, s := range services {
		for i := range s.clients {
			cfg.ClientName = fmt.Sprintf("%s-%d", s.name, i+1)
			c, err := mortise.Open(context.WithoutCancel(ctx), cfg)
			if err != nil {
				return err
			}
			wg.Go(func() { s.runClient(ctx, c) })
		}
	}
	for job := 1; ; job++ {
		crash(ctx, unary, fmt.Sprintf("reports/job-%d", job))
		if !await.Sleep(ctx, jitter(crashInterval)) {
			return nil
		}
	}
}

func (s service) runClient(ctx context.Context, c *mortise.Client) {
	var wg sync.WaitGroup
	for range s.workers {
		wg.Go(func() { s.runWorker(ctx, c) })
	}
	wg.Wait()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	_ = c.Close(ctx) // on failure the session expires
}

func (s service) runWorker(ctx context.Context, c *mortise.Client) {
	for await.Sleep(ctx, jitter(time.Duration(float64(s.pause)*slowdown(time.Now())))) {
		grant, err := s.acquire(ctx, c)
		if err != nil {
			await.Sleep(ctx, retryDelay)
		} else if await.Sleep(ctx, jitter(s.hold)) {
			_ = grant.Release(ctx) // the lock may have been force-released
		}
	}
}

// crash acquires a lock in a session that it never renews, as a client does that crashes. Errors only skip this round.
func crash(ctx context.Context, c lockv1.LockServiceClient, name string) {
	ctx, cancel := context.WithTimeout(ctx, crashInterval)
	defer cancel()
	session, err := c.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "reporter-1", TtlMs: new(uint64(3000))})
	if err == nil {
		_, _ = c.Acquire(ctx, &lockv1.AcquireRequest{SessionId: session.SessionId, Name: name})
	}
}

// slowdown returns the factor for pauses at the given time, between 0.5 and 1.5.
func slowdown(now time.Time) float64 {
	return 1 + math.Sin(2*math.Pi*float64(now.UnixNano()%int64(cycle))/float64(cycle))/2
}

// jitter returns a uniformly distributed duration between half and one and a half times the mean.
func jitter(mean time.Duration) time.Duration { return mean/2 + rand.N(mean) }
