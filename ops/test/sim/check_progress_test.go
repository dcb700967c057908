package sim

import "testing"

// TestInterruptionTakesRenewalInFlight checks for how long before a failure the check of P12 assumes that a renewal
// was in flight.
func TestInterruptionTakesRenewalInFlight(t *testing.T) {
	for _, c := range []struct {
		unusable       int
		since, counted Time
	}{
		{0, 400 * ms, 400 * ms},
		{0, second, 0},
		{1, 1500 * ms, 1500 * ms},
		{1, 2 * second, 0},
	} {
		w := scenario(t, Config{Seed: 1, Shards: 1, Gateways: 3})
		s := w.AddClient().Open(10 * second)
		for i := range c.unusable {
			w.Cut(w.Gateway(i + 1))
		}
		w.Run(20 * second)
		failedAt := w.now
		w.Crash(w.Leader(1))
		w.Run(6 * second)
		hold, from := s.subject("x"), w.now-10*second
		without := w.progress.measure(&hold, from, w.now).total
		hold.dueAt = failedAt - c.since
		if got := w.progress.measure(&hold, from, w.now).total - without; (got - c.counted).Abs() > sampleInterval {
			t.Errorf("%d unusable endpoints, renewal %v before the failure: got %v more, want %v",
				c.unusable, c.since, got, c.counted)
		}
	}
}
