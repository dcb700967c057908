package e2e

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestPinSuggestionCutsLatency checks that a pin is suggested for a prefix whose clients are all in a remote
// region, and that setting it removes the inter-region RTT from acquires.
func TestPinSuggestionCutsLatency(t *testing.T) {
	parallelUnlessLong(t)
	w := startRegions(t, 3)
	var took latencies
	l := startLoad(t, loadSpec{clients: 4, ttl: 10 * time.Second, think: 100 * time.Millisecond, names: 4,
		timeout: 20 * time.Second, prefix: "orders",
		observe: func(_ string, acquire, _ time.Duration) { took.add(acquire) }}, cluster.Endpoints(w.far)...)
	pins := func(ok func(*placementv1.ListPinsResponse) error) {
		t.Helper()
		w.do("ListPins", func(ctx context.Context, api placementv1.PlacementServiceClient) error {
			r, err := api.ListPins(ctx, &placementv1.ListPinsRequest{})
			if err != nil {
				return err
			}
			return ok(r)
		})
	}
	before := quantile(took.during(func() { time.Sleep(10 * time.Second) }), 0.5)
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
	w.pin(s.Prefix, s.ToRegion)
	after := quantile(took.during(func() { time.Sleep(10 * time.Second) }), 0.5)
	l.stop()
	figure(t, "clients at RTT %v: acquire p50 %v (reported: %.0f ms); after pinning, projected %.0f ms, measured %v",
		roundTrip, before.Round(time.Millisecond), s.CurrentLatencyMs, s.ProjectedLatencyMs,
		after.Round(time.Millisecond))
	// The projected gain should equal the RTT. The measured gain depends on machine load, so its limit is
	// looser.
	trip := float64(roundTrip.Milliseconds())
	if projected := s.CurrentLatencyMs - s.ProjectedLatencyMs; *long && math.Abs(projected-trip) > 20 {
		t.Errorf("projected gain is %.0f ms, want about the RTT of %.0f ms", projected, trip)
	}
	if gain := float64((before - after).Milliseconds()); *long && gain < trip/2 {
		t.Errorf("measured gain is %.0f ms, want at least half the RTT of %.0f ms", gain, trip)
	}
	pins(func(r *placementv1.ListPinsResponse) error {
		if len(r.Suggestions) > 0 {
			return errors.New("still suggested: " + r.Suggestions[0].Text)
		}
		return nil
	})
}
