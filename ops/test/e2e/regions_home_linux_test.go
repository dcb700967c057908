package e2e

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// rehomingPauseMost is what a name that goes to another region may keep its clients
// waiting.
const rehomingPauseMost = 5 * roundTrip

// TestRehomingUnderLoad moves a prefix to another region and back while its locks are
// held, waited for and taken. No lock is lost or granted twice, queues keep their order,
// and no name pauses for longer than a few round trips.
func TestRehomingUnderLoad(t *testing.T) {
	const ttl, turns = 10 * time.Second, 5
	clients, held, queues, rounds := pick(20, 100), pick(2000, 20_000), pick(20, 125), pick(1, 5)
	w := startRegions(t, 3)
	m := &mover{cluster: w.cluster, api: placementv1.NewPlacementServiceClient(dial(t, w.grpc)), pauses: map[string][]time.Duration{}}
	l := startLoad(t, loadSpec{clients: clients, ttl: ttl, think: time.Duration(clients) * 20 * time.Millisecond, names: 8, patience: 30 * time.Second},
		gateways(w.home)...)
	kept := l.keep(held, func(i int) string { return fmt.Sprintf("moving/kept/%d", i) })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	for i := range queues {
		var queue []*mortise.Client
		for k := range turns {
			queue = append(queue, l.clients[(i*turns+k)%clients])
		}
		wg.Go(func() { l.takeTurns(ctx, fmt.Sprintf("moving/turns/%d", i), queue, 2*time.Second, 30*time.Second) })
	}
	wg.Go(func() { l.covet(ctx, kept, 50*time.Millisecond) })
	for i := range m.names {
		m.names[i] = fmt.Sprintf("moving/probe/%d", i)
		wg.Go(func() { m.probe(ctx, l, i) })
	}
	m.answered()

	var took []time.Duration
	for range rounds {
		for _, region := range []string{"us", "eu"} {
			begun := time.Now()
			m.change("to "+region, func(ctx context.Context) error {
				_, err := m.api.SetPin(ctx, &placementv1.SetPinRequest{Prefix: "moving/", Region: region, Actor: "test"})
				return err
			}, func(now *placementv1.Map) bool { return atHome(now, "moving/", region) == nil })
			took = append(took, time.Since(begun))
			w.keeps(kept, "on the way to "+region)
		}
	}
	cancel()
	wg.Wait()
	l.giveBack(kept)
	l.stop()

	var all []time.Duration
	for _, p := range m.pauses {
		for _, longest := range p {
			// The callers are far away from the one home or the other: a round trip of the
			// longest call is distance, and no pause.
			all = append(all, longest-roundTrip)
		}
	}
	if want := len(m.names) * 2 * rounds; len(all) != want {
		t.Errorf("%d probes saw their name move, want %d", len(all), want)
	}
	figure(t, "%d times to a region %v away and back, %d locks held and %d waiters: none lost, none granted twice; it took %v at the median; a name paused %v at the median, %v at most of %d",
		rounds, roundTrip, held, queues*(turns-1), quantile(took, 0.5).Round(10*time.Millisecond), quantile(all, 0.5).Round(time.Millisecond), quantile(all, 1).Round(time.Millisecond), len(all))
	if *long && quantile(all, 1) > rehomingPauseMost {
		t.Errorf("promised are at most %v", rehomingPauseMost)
	}
}
