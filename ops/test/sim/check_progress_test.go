package sim

import "testing"

// TestClassifyFailures checks which failures the check of P12 requires a hold to survive.
func TestClassifyFailures(t *testing.T) {
	twoCrashes := func(gap Time) func(*World, *Client) {
		return func(w *World, _ *Client) {
			w.Crash(1)
			w.Run(second)
			w.Restart(1)
			w.Run(gap)
			w.Crash(2)
		}
	}
	for _, c := range []struct {
		name   string
		inject func(*World, *Client)
		want   failures
	}{
		{"nothing", func(*World, *Client) {}, noFailure},
		{"another client's gateway", func(w *World, c *Client) { c.gws = w.gws[1:]; w.KillGateway(1) }, noFailure},
		{"node", func(w *World, _ *Client) { w.Crash(1) }, oneFailure},
		{"gateway", func(w *World, _ *Client) { w.KillGateway(1) }, oneFailure},
		{"disk", func(w *World, _ *Client) { w.StallDisk(1) }, oneFailure},
		{"link between nodes", func(w *World, _ *Client) { w.CutLink(w.Node(1), w.Node(2)) }, oneFailure},
		{"link of the client", func(w *World, c *Client) { w.CutLink(c.Host(), w.Gateway(1)) }, oneFailure},
		{"zone", func(w *World, _ *Client) { w.CutZone(1) }, oneFailure},
		{"short pause", func(w *World, _ *Client) { w.PauseAll(defaultTTL / 3) }, oneFailure},
		{"two nodes far apart", twoCrashes(separation(defaultTTL)), oneFailure},
		{"two nodes in succession", twoCrashes(second), beyondOneFailure},
		{"long pause", func(w *World, _ *Client) { w.PauseAll(defaultTTL / 2) }, beyondOneFailure},
		{"pause and gateway", func(w *World, _ *Client) { w.PauseAll(second); w.KillGateway(1) }, beyondOneFailure},
		{"two zones", func(w *World, _ *Client) { w.Crash(1); w.KillGateway(2) }, beyondOneFailure},
		{"only endpoint", func(w *World, c *Client) { c.gws = w.gws[:1]; w.KillGateway(1) }, beyondOneFailure},
		{"client", func(_ *World, c *Client) { c.Pause() }, beyondOneFailure},
	} {
		w := scenario(t, Config{Seed: 1, Zones: 3})
		hold := subject{c: w.AddClient(), ttl: defaultTTL, name: "x"}
		w.Run(second)
		c.inject(w, hold.c)
		w.Run(6 * second)
		if got := w.availability.classify(hold, w.now-separation(defaultTTL)); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
