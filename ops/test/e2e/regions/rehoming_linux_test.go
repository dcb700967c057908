//go:build system

package regions

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// maxRehomingPause limits the time for which a cross-region migration may block a lock.
const maxRehomingPause = 5 * fixture.RoundTrip

// TestRehomingUnderLoad migrates a prefix to another region and back while its locks are held and contended.
// No lock may be lost or granted twice, queues must stay FIFO, and no lock may be blocked for more than a few
// RTTs.
func TestRehomingUnderLoad(t *testing.T) {
	const ttl, turns = 10 * time.Second, 5
	clients, held, queues, rounds := e2e.Pick(20, 100), e2e.Pick(2000, 20_000), e2e.Pick(20, 125), e2e.Pick(1, 5)
	w := fixture.StartRegions(t, 3)
	m := &fixture.Mover{Cluster: w.Cluster, API: w.Placement(), Pauses: map[string][]time.Duration{}}
	l := e2e.StartLoad(t, e2e.LoadSpec{
		Clients: clients, TTL: ttl, Think: time.Duration(clients) * 20 * time.Millisecond, Names: 8,
		Timeout: 30 * time.Second,
	},
		cluster.Endpoints(w.Home)...)
	kept := l.AcquireMany(held, func(i int) string { return fmt.Sprintf("moving/kept/%d", i) })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	for i := range queues {
		var queue []*mortise.Client
		for k := range turns {
			queue = append(queue, l.Clients[(i*turns+k)%clients])
		}
		wg.Go(func() { l.CheckFIFO(ctx, fmt.Sprintf("moving/turns/%d", i), queue, 2*time.Second, 30*time.Second) })
	}
	wg.Go(func() { l.CheckExclusion(ctx, kept, 50*time.Millisecond) })
	for i := range m.Names {
		m.Names[i] = fmt.Sprintf("moving/probe/%d", i)
		wg.Go(func() { m.Canary(ctx, l, i) })
	}
	m.AwaitCanaries()

	var took []time.Duration
	for range rounds {
		for _, region := range []string{"us", "eu"} {
			started := time.Now()
			m.Change("to "+region, func(ctx context.Context) error {
				_, err := m.API.SetPin(ctx, &placementv1.SetPinRequest{
					Prefix: "moving/", Region: region, Actor: "test",
				})
				return err
			}, func(now *placementv1.Map) bool { return fixture.CheckRehomed(now, "moving/", region) == nil })
			took = append(took, time.Since(started))
			w.RequireHeld(kept, "migration to "+region)
		}
	}
	cancel()
	wg.Wait()
	l.ReleaseMany(kept)
	l.Stop()

	var all []time.Duration
	for _, p := range m.Pauses {
		for _, longest := range p {
			// The clients are remote either before or after the migration, so one RTT of the call is network
			// latency.
			all = append(all, longest-fixture.RoundTrip)
		}
	}
	if want := len(m.Names) * 2 * rounds; len(all) != want {
		t.Errorf("%d canaries saw their name move, want %d", len(all), want)
	}
	e2e.Figure(t, "%d migrations to a region at RTT %v and back, with %d holds and %d waiters: none lost or granted "+
		"twice; duration p50 %v; locks blocked for p50 %v, max %v (%d samples)",
		rounds, fixture.RoundTrip, held, queues*(turns-1), e2e.Quantile(took, 0.5).Round(10*time.Millisecond),
		e2e.Quantile(all, 0.5).Round(time.Millisecond), e2e.Quantile(all, 1).Round(time.Millisecond), len(all))
	if *e2e.Long && e2e.Quantile(all, 1) > maxRehomingPause {
		t.Errorf("want locks blocked for at most %v", maxRehomingPause)
	}
}

// TestRehomingLargeLock moves a shared lock with 8,000 holders and values of 1 KB over an RTT of 250 ms. While the link
// cannot carry its chunks, the pin must give the reason.
func TestRehomingLargeLock(t *testing.T) {
	w := fixture.StartRegions(t, 3)
	link := wan.Link{Delay: 125 * time.Millisecond}
	w.SetLink(link)
	value := mortise.WithValue(strings.Repeat("v", 1000))
	held := make([]*mortise.Grant, 8000)
	var wg sync.WaitGroup
	for part := range slices.Chunk(held, 200) {
		client := e2e.Open(t, "reader", 10*time.Second, cluster.Endpoints(w.Home)...)
		wg.Go(func() {
			for i := range part {
				g, err := client.RLock(t.Context(), "large/x", value)
				if err != nil {
					t.Error(err)
					return
				}
				part[i] = g
			}
		})
	}
	wg.Wait()
	if t.Failed() {
		return
	}
	w.Pin("large/", "us")
	time.Sleep(10 * time.Second)
	w.RequireHeld(held, "after the migration")

	link.Loss = 0.05 // keeps TCP's congestion window small
	w.SetLink(link)
	e2e.Admin{T: t, Endpoints: []string{w.GRPC}}.Do("pin set large/ eu --yes --request-timeout 1m", "are migrating")
	cluster.Eventually(t, 2*time.Minute, "the reason", func() error {
		_, errs, _ := cluster.CLI(t, w.ClientEnv(cluster.Admin), "pin", "ls")
		return e2e.WantText(errs, "blocked at the shard leader")
	})
}
