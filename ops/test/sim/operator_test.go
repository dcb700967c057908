package sim

import (
	"testing"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// TestOperators: a forced release and a revocation hand the lock on at once, also
// when the leadership changes just then, and the holder comes to know of it.
func TestOperators(t *testing.T) {
	for _, trouble := range []struct {
		name string
		do   func(w *World)
	}{
		{"calm", func(*World) {}},
		{"the leader dies", func(w *World) { w.Crash(w.Leader(1)) }},
		{"the leader changes", func(w *World) { w.transfer(w.leader(1), 1, w.nodes[w.Leader(1)%3].id) }},
	} {
		for _, revoke := range []bool{false, true} {
			w := scenario(t, Config{Seed: 240})
			a, b, operator := w.AddClient(), w.AddClient(), w.AddClient()
			g := w.Lock(a.Open(10*second), excl("x", 0), 5*second)
			next := w.Lock(b.Open(60*second), excl("x", Wait), second)
			want := core.LostForced
			id := sessionOf(w, operator, g)
			trouble.do(w)
			if revoke {
				want = core.LostRevoked
				operator.Revoke(id, g.s.Name)
			} else {
				operator.ForceRelease("x", g.Token)
			}
			if !w.Until(5*second, func() bool { return next.State == Held }) {
				t.Fatalf("%s, revoke %v: the next one is in state %d after 5 s", trouble.name, revoke, next.State)
			}
			// A leader knows the holder's gateway once the holder has renewed there;
			// of a registration that is gone by then it tells with the next renewal.
			if w.Until(5*second, func() bool { return g.State == Over }); g.State != Over || g.Lost != want {
				t.Errorf("%s, revoke %v: 5 s later the holder's grant is in state %d, and it was told %q, want %q", trouble.name, revoke, g.State, g.Lost, want)
			}
			end(t, w)
		}
	}
}

// sessionOf finds the id of a holder's session as an operator would.
func sessionOf(w *World, operator *Client, g *Grant) (id string) {
	operator.ListSessions(func(all []*lockv1.SessionInfo) {
		for _, s := range all {
			if s.Client == g.s.Name {
				id = s.Id
			}
		}
	})
	w.Until(2*second, func() bool { return id != "" })
	return id
}

// TestRevokedWhileAway: a holder that is back at another gateway within its TTL
// is told of the revocation that it missed, by whom and why included, whether the
// leader of then is still there or not.
func TestRevokedWhileAway(t *testing.T) {
	for _, leaderDies := range []bool{false, true} {
		w := scenario(t, Config{Seed: 245})
		a, b, operator := w.AddClient(), w.AddClient(), w.AddClient()
		g := w.Lock(a.Open(60*second), excl("x", 0), 5*second)
		next := w.Lock(b.Open(60*second), excl("x", Wait), second)
		id := sessionOf(w, operator, g)
		heal := w.Cut(a.Host())
		operator.Revoke(id, g.s.Name)
		if !w.Until(2*second, func() bool { return next.State == Held }) {
			t.Fatal("the revoked session's lock was not passed on")
		}
		if leaderDies {
			w.Crash(w.Leader(1))
			w.Until(5*second, func() bool { return w.Leader(1) != 0 })
		}
		w.Run(25 * second) // its stream breaks
		heal()
		if w.Until(10*second, func() bool { return g.State == Over }); g.State != Over || g.Lost != core.LostRevoked {
			t.Errorf("leader dies %v: 10 s later the holder's grant is in state %d, and it was told %q", leaderDies, g.State, g.Lost)
		}
		end(t, w)
	}
}

// TestListsAreDescribes: lists show each name as a describe would, page by page,
// and names that nobody uses not at all.
func TestListsAreDescribes(t *testing.T) {
	w := scenario(t, Config{Seed: 250, Shards: 4, Names: 24})
	s := w.AddClient().Open(10 * second)
	for i, n := range w.names {
		if i%2 == 0 {
			w.Lock(s, excl(n.name, 0), second)
		}
	}
	before := len(w.history)
	w.AddClient().List("job/", "")
	w.Run(2 * second)
	told := map[string]int{}
	for _, e := range w.history[before:] {
		if e.Kind == history.Return && e.Op == history.Describe && e.Outcome == history.OK {
			told[e.Name] = len(e.Holders)
		}
	}
	for i, n := range w.names {
		if k, ok := told[n.name]; !ok || k != 1-i%2 {
			t.Errorf("%s: listed %v with %d holders, want %d", n.name, ok, k, 1-i%2)
		}
	}
	end(t, w)
}
