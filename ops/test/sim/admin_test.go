//go:build system

package sim

import (
	"testing"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// TestForceReleaseAndRevoke checks that both calls promptly pass the lock to the next waiter and notify the
// holder, even during a leader change.
func TestForceReleaseAndRevoke(t *testing.T) {
	for _, fault := range []struct {
		name string
		do   func(w *World)
	}{
		{"no fault", func(*World) {}},
		{"leader crash", func(w *World) { w.Crash(w.Leader(1)) }},
		{"leadership transfer", func(w *World) { w.transfer(w.leader(1), 1, w.nodes[w.Leader(1)%3].id) }},
	} {
		for _, revoke := range []bool{false, true} {
			w := scenario(t, Config{Seed: 240})
			a, b, admin := w.AddClient(), w.AddClient(), w.AddClient()
			g := w.Lock(a.Open(10*second), exclusive("x", 0), 5*second)
			next := w.Lock(b.Open(60*second), exclusive("x", Wait), second)
			want := core.LostForced
			id := sessionOf(w, admin, g)
			fault.do(w)
			if revoke {
				want = core.LostRevoked
				admin.Revoke(id, g.s.Name)
			} else {
				admin.ForceRelease("x", g.Token)
			}
			if !w.Until(5*second, func() bool { return next.State == Held }) {
				t.Fatalf("%s, revoke %v: got waiter state %d after 5 s, want Held", fault.name, revoke, next.State)
			}
			// A new leader does not know the holder's gateway, so the notification may have to wait for the
			// next renewal.
			w.Until(5*second, func() bool { return g.State == Done })
			if g.State != Done || g.Lost != want {
				t.Errorf("%s, revoke %v: got holder state %d and loss reason %q, want Done and %q",
					fault.name, revoke, g.State, g.Lost, want)
			}
			end(t, w)
		}
	}
}

// sessionOf looks up the ID of a holder's session with ListSessions, as an admin would.
func sessionOf(w *World, admin *Client, g *Grant) (id string) {
	admin.ListSessions(func(all []*lockv1.SessionInfo) {
		for _, s := range all {
			if s.Client == g.s.Name {
				id = s.Id
			}
		}
	})
	w.Until(2*second, func() bool { return id != "" })
	return id
}

// TestRevokedWhileDisconnected checks that a holder that reconnects within its TTL learns of a revocation
// that it missed, even after a leader change.
func TestRevokedWhileDisconnected(t *testing.T) {
	for _, leaderDies := range []bool{false, true} {
		w := scenario(t, Config{Seed: 245})
		a, b, admin := w.AddClient(), w.AddClient(), w.AddClient()
		g := w.Lock(a.Open(60*second), exclusive("x", 0), 5*second)
		next := w.Lock(b.Open(60*second), exclusive("x", Wait), second)
		id := sessionOf(w, admin, g)
		heal := w.Cut(a.Host())
		admin.Revoke(id, g.s.Name)
		if !w.Until(2*second, func() bool { return next.State == Held }) {
			t.Fatal("the revoked session's lock was not granted to the waiter")
		}
		if leaderDies {
			w.Crash(w.Leader(1))
			mustReach(t, w, 5*second, func() bool { return w.Leader(1) != 0 })
		}
		w.Run(25 * second) // long enough for the holder's stream to time out
		heal()
		w.Until(10*second, func() bool { return g.State == Done })
		if g.State != Done || g.Lost != core.LostRevoked {
			t.Errorf("leader crash %v: got holder state %d and loss reason %q, want Done and revoked",
				leaderDies, g.State, g.Lost)
		}
		end(t, w)
	}
}

// TestListMatchesDescribe checks that a paginated List reports the holder of each held lock and none for a
// free lock.
func TestListMatchesDescribe(t *testing.T) {
	w := scenario(t, Config{Seed: 250, Shards: 4, Names: 24})
	s := w.AddClient().Open(10 * second)
	for i, n := range w.names {
		if i%2 == 0 {
			w.Lock(s, exclusive(n.name, 0), second)
		}
	}
	before := len(w.history)
	w.AddClient().List("job/", "")
	w.Run(2 * second)
	listed := map[string]int{}
	for _, e := range w.history[before:] {
		if e.Kind == history.Return && e.Op == history.Describe && e.Outcome == history.OK {
			listed[e.Name] = len(e.Holders)
		}
	}
	for i, n := range w.names {
		if k, ok := listed[n.name]; !ok || k != 1-i%2 {
			t.Errorf("%s: listed %v with %d holders, want %d", n.name, ok, k, 1-i%2)
		}
	}
	end(t, w)
}
