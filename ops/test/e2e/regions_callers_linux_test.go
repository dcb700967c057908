package e2e

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// TestSuggestionKeepsItsWord: names whose callers are all in another region are found,
// and once the suggested pin is set, acquires don't take the distance any more.
func TestSuggestionKeepsItsWord(t *testing.T) {
	mostlyWaits(t)
	w := startRegions(t, 3)
	var took latencies
	l := startLoad(t, loadSpec{clients: 4, ttl: 10 * time.Second, think: 100 * time.Millisecond, names: 4, patience: 20 * time.Second, under: "orders",
		took: func(_ string, acquire, _ time.Duration) { took.add(acquire) }}, gateways(w.far)...)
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
		t.Logf("callers %v, distances %v", r.Callers, r.Rtts)
		if len(r.Suggestions) == 0 {
			return errors.New("nothing is suggested")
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
	figure(t, "callers %v away: an acquire took %v at the median, told as %.0f ms; %.0f ms were foretold for the other home, it takes %v",
		roundTrip, before.Round(time.Millisecond), s.CurrentLatencyMs, s.ProjectedLatencyMs, after.Round(time.Millisecond))
	// What is foretold is the distance; what is gained has the load of the machine in it.
	trip := float64(roundTrip.Milliseconds())
	if foretold := s.CurrentLatencyMs - s.ProjectedLatencyMs; *long && math.Abs(foretold-trip) > 20 {
		t.Errorf("%.0f ms were foretold to be gained, where the regions are %.0f ms apart", foretold, trip)
	}
	if gain := float64((before - after).Milliseconds()); *long && gain < trip/2 {
		t.Errorf("it gained %.0f ms, where the regions are %.0f ms apart", gain, trip)
	}
	pins(func(r *placementv1.ListPinsResponse) error {
		if len(r.Suggestions) > 0 {
			return errors.New("still suggested: " + r.Suggestions[0].Text)
		}
		return nil
	})
}
