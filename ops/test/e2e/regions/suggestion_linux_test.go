//go:build system

package regions

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

// TestPinSuggestionCutsLatency checks that a pin is suggested for a prefix whose clients are all in a remote
// region, and that setting it removes the inter-region RTT from acquires.
func TestPinSuggestionCutsLatency(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	w := fixture.StartRegions(t, 3)
	var took e2e.Latencies
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 4, TTL: 10 * time.Second, Think: 100 * time.Millisecond, Names: 4,
		Timeout: 20 * time.Second, Prefix: "orders",
		Observe: func(_ string, acquire, _ time.Duration) { took.Add(acquire) }}, cluster.Endpoints(w.Far)...)
	pins := func(ok func(*placementv1.ListPinsResponse) error) {
		t.Helper()
		w.Do("ListPins", func(ctx context.Context, api placementv1.PlacementServiceClient) error {
			r, err := api.ListPins(ctx, &placementv1.ListPinsRequest{})
			if err != nil {
				return err
			}
			return ok(r)
		})
	}
	before := e2e.Quantile(took.During(func() { time.Sleep(10 * time.Second) }), 0.5)
	var s *placementv1.PinSuggestion
	pins(func(r *placementv1.ListPinsResponse) error {
		t.Logf("callers %v, RTTs %v", r.Callers, r.Rtts)
		if len(r.Suggestions) == 0 {
			return errors.New("no suggestion")
		}
		s = r.Suggestions[0]
		return nil
	})
	t.Log(s.Text)
	if s.Prefix != "orders/" || s.FromRegion != "eu" || s.ToRegion != "us" {
		t.Fatalf("suggested: %v", s)
	}
	w.Pin(s.Prefix, s.ToRegion)
	after := e2e.Quantile(took.During(func() { time.Sleep(10 * time.Second) }), 0.5)
	l.Stop()
	e2e.Figure(t,
		"clients at RTT %v: acquire p50 %v (reported: %.0f ms); after pinning, projected %.0f ms, measured %v",
		fixture.RoundTrip, before.Round(time.Millisecond), s.CurrentLatencyMs, s.ProjectedLatencyMs,
		after.Round(time.Millisecond))
	// The projected gain should equal the RTT. The measured gain depends on machine load, so its limit is
	// looser.
	trip := float64(fixture.RoundTrip.Milliseconds())
	if projected := s.CurrentLatencyMs - s.ProjectedLatencyMs; *e2e.Long && math.Abs(projected-trip) > 20 {
		t.Errorf("projected gain is %.0f ms, want about the RTT of %.0f ms", projected, trip)
	}
	if gain := float64((before - after).Milliseconds()); *e2e.Long && gain < trip/2 {
		t.Errorf("measured gain is %.0f ms, want at least half the RTT of %.0f ms", gain, trip)
	}
	pins(func(r *placementv1.ListPinsResponse) error {
		if len(r.Suggestions) > 0 {
			return errors.New("still suggested: " + r.Suggestions[0].Text)
		}
		return nil
	})
}
