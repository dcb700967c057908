//go:build system

package sim

import "testing"

// TestCleanupOutlastsOutage releases a hold or cancels a wait at the start of a long outage. Afterwards another hold of
// the session renews the abandoned acquire. The SDK must have kept trying to end it (H9), because the search for
// orphans can take a minute in a busy session.
func TestCleanupOutlastsOutage(t *testing.T) {
	for _, call := range []string{"release", "release of a lost hold", "cancel"} {
		t.Run(call, func(t *testing.T) {
			w := scenario(t, Config{Seed: 1})
			first := w.Lock(w.AddClient().Open(120*second), exclusive("x", 0), 5*second)
			if call != "cancel" {
				first.Release()
			}
			s := w.AddClient().Open(defaultTTL)
			abandoned := w.Lock(s, exclusive("x", Wait), second)
			for node := range 3 {
				w.Crash(node + 1)
			}
			switch call {
			case "release":
				abandoned.Release()
			case "cancel":
				abandoned.Cancel()
			}
			w.Run(6 * defaultTTL)
			for node := range 3 {
				w.Restart(node + 1)
			}
			other := w.Lock(s, exclusive("y", 0), defaultTTL)
			first.Release()
			next := w.Lock(w.AddClient().Open(defaultTTL), exclusive("x", Wait), defaultTTL/2)
			expectProtected(t, w, []*Grant{other, next})
			if w.stats.Paths[pathOrphanReported] > 0 {
				t.Error("the SDK left the acquire to the search for orphans")
			}
			end(t, w)
		})
	}
}
