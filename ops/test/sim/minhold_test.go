//go:build system

package sim

import (
	"slices"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func withMinHold(name string, wait, minHold Time) Request {
	r := exclusive(name, wait)
	r.MinHold = minHold
	return r
}

// migrate moves one lock to the other of two shards.
func migrate(w *World, name string) {
	from := w.shardOf(name)
	w.propose(&placementv1.BeginMigrationCommand{FromShard: uint32(from), ToShard: uint32(3 - from),
		Names: placement.EncodeSelectors(selectName(name)),
		Kind:  placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, Reason: "test", Actor: "test", StartedUnixMs: 1}, nil)
}

// crashLeader kills the leader of a lock's shard, and restarts it 5 s later.
func crashLeader(w *World, name string) {
	node := w.Leader(w.shardOf(name))
	w.Crash(node)
	w.after(5*second, func() { w.Restart(node) })
}

// TestCron starts thirty hosts within 5 s of the beginning of each minute. Like `lock run --try`, each opens a session,
// tries the lock, runs a 10 ms job and closes the session. The job must run once per period, whatever happens to the
// shard in between. Without a minimum hold, it runs many times.
func TestCron(t *testing.T) {
	const period, spread, name = 60 * second, 5 * second, "cron/report"
	crash := func(w *World) { crashLeader(w, name) }
	faults := []struct {
		at     Time // within the period
		inject func(*World)
	}{
		{0, func(*World) {}},
		{0, crash},
		{second, crash},      // after the job, while other hosts are starting
		{40 * second, crash}, // the next leader must know how much of the minimum hold has elapsed
		{2 * second, func(w *World) { id := w.shardOf(name); w.Transfer(id, w.Leader(id)%3+1) }},
		{second, func(w *World) { migrate(w, name) }},
		{0, func(*World) {}},
	}
	run := func(minHold Time, periods int) []int {
		w := scenario(t, Config{Seed: 24, Shards: 2, Gateways: 2, Driver: true, ClockPPM: 10_000})
		hosts, runs := make([]*Client, 30), make([]int, periods)
		for i := range hosts {
			hosts[i] = w.AddClient()
		}
		firstShard := w.shardOf(name)
		for p, fault := range faults[:periods] {
			next := w.now + period
			for _, c := range hosts {
				c.p.later(w.upTo(spread), func() {
					s := c.Open(10 * second)
					g := s.Acquire(withMinHold(name, 0, minHold))
					g.onGranted = func(g *Grant) {
						runs[p]++
						c.p.later(10*ms, g.Release)
					}
					g.onEnded = func(*Grant) { c.p.later(ms, s.Close) }
				})
			}
			w.Run(fault.at)
			fault.inject(w)
			w.Run(next - w.now)
		}
		if periods == len(faults) && w.shardOf(name) == firstShard {
			t.Error("the lock did not migrate")
		}
		endAndCheck(t, w)
		return runs
	}
	if runs := run(45*second, len(faults)); slices.Min(runs) != 1 || slices.Max(runs) != 1 {
		t.Errorf("runs per period: %v, want 1 in each", runs)
	}
	if runs := run(0, 1); runs[0] < 10 {
		t.Errorf("without a minimum hold the job ran %d times; the hosts do not test it", runs[0])
	}
}

// endAndCheck is like end, and also runs the history checker.
func endAndCheck(t *testing.T, w *World) {
	t.Helper()
	end(t, w)
	w.final.checkHistory()
	if len(w.problems) > 0 {
		t.Fatal(w.problems[0])
	}
}

// setMinHold changes the minimum hold of the lock x from another client, and waits for the response.
func setMinHold(t *testing.T, w *World, token, seq uint64, left Time) {
	t.Helper()
	c, done := w.AddClient(), false
	req := &lockv1.SetMinHoldRequest{Name: "x", Token: token, Seq: seq, MinHoldMs: uint64(left / ms)}
	c.unary(c.randomGateway(), req, 10*second, func(_ any, f *lockv1.Failure) { done = f == nil })
	if !w.Until(10*second, func() bool { return done }) {
		t.Fatalf("change %d of the minimum hold failed", seq)
	}
}

// TestMinHoldBounds measures when a lock is granted again after the first holder's hold has ended in various ways.
func TestMinHoldBounds(t *testing.T) {
	const minHold = 60 * second
	for _, tc := range []struct {
		name      string
		maxHold   Time
		end       func(w *World, g *Grant)
		low, high Time
	}{
		{"release", 0, func(_ *World, g *Grant) { g.Release() }, minHold, minHold + second},
		{"close", 0, func(_ *World, g *Grant) { g.s.Close() }, minHold, minHold + second},
		{"expiry", 0, func(w *World, g *Grant) { g.s.c.Pause() }, minHold, minHold + second},
		{"loss in the client", second, func(*World, *Grant) {}, minHold, minHold + second},
		{"forced release", 0, func(w *World, g *Grant) {
			g.Release()
			w.Run(10 * second)
			w.AddClient().ForceRelease("x", g.Token)
		}, 10 * second, 11 * second},
		// Each failover may add the interval of time entries and an election.
		{"failovers while held", 0, func(w *World, g *Grant) {
			for range 2 {
				w.Run(24 * second)
				crashLeader(w, "x")
			}
			w.Run(8 * second)
			g.Release()
		}, minHold, minHold + 16*second},
		{"migrations", 0, func(w *World, g *Grant) {
			migrate(w, "x")
			w.Run(20 * second)
			g.Release()
			migrate(w, "x")
			w.Run(20 * second)
		}, minHold, minHold + 2*second},
		{"shortened while held", 0, func(w *World, g *Grant) {
			setMinHold(t, w, g.Token, 1, 5*second)
			g.Release()
		}, 5 * second, 6 * second},
		{"shortened after an expiry", 0, func(w *World, g *Grant) {
			g.s.c.Pause()
			w.Run(20 * second)
			setMinHold(t, w, g.Token, 1, 0)
		}, 20 * second, 21 * second},
		{"lengthened, with delayed copies of an earlier change", 0, func(w *World, g *Grant) {
			setMinHold(t, w, g.Token, 2, 90*second)
			migrate(w, "x")
			w.Run(10 * second)
			setMinHold(t, w, g.Token, 1, 0)
			g.Release()
			migrate(w, "x")
			w.Run(10 * second)
			crashLeader(w, "x")
			setMinHold(t, w, g.Token, 1, 0)
		}, 90 * second, 100 * second},
	} {
		w := scenario(t, Config{Seed: 25, Shards: 2, Driver: true})
		a, b := w.AddClient().Open(10*second), w.AddClient().Open(10*second)
		req := withMinHold("x", 0, minHold)
		req.MaxHold = tc.maxHold
		w.Run(second)
		start := w.now
		tc.end(w, w.Lock(a, req, 5*second))
		next := w.Lock(b, exclusive("x", Wait), 2*minHold)
		if got := w.now - start; next.State != Held || got < tc.low || got > tc.high {
			t.Errorf("%s: state %d after %v, want a grant after %v to %v", tc.name, next.State, got, tc.low, tc.high)
		}
	}
}

// TestUnseenGrantLeavesNoMinHold cancels an acquire whose grant is delayed in the network.
func TestUnseenGrantLeavesNoMinHold(t *testing.T) {
	w := scenario(t, Config{Seed: 26, Gateways: 1})
	a, b := w.AddClient(), w.AddClient()
	w.Lock(a.Open(10*second), exclusive("warm-up", 0), 5*second)
	heal := w.Slow(w.Gateway(1), a.Host(), second)
	g := w.Lock(a.Session, withMinHold("x", 0, hour), 100*ms)
	if len(w.Holders(b, "x", second)) != 1 || g.State != Pending {
		t.Fatal("the lock must be held while the grant is in flight")
	}
	g.Cancel()
	heal()
	if next := w.Lock(b.Open(10*second), exclusive("x", Wait), 2*second); next.State != Held {
		t.Error("the cancelled acquire left a minimum hold")
	}
	endAndCheck(t, w)
}

// TestOrphanLeavesNoDelay lets a gateway that was cut off repeat a cancelled acquire in the destination of a migration,
// which knows nothing of the cancel. The orphan must block the lock for no longer than a TTL (P6).
func TestOrphanLeavesNoDelay(t *testing.T) {
	const ttl = 10 * second
	for name, req := range map[string]Request{
		"minimum hold": {Name: "x", Wait: Wait, MinHold: hour},
		"lock-delay":   {Name: "x", Wait: Wait, LockDelay: 60 * second},
	} {
		t.Run(name, func(t *testing.T) {
			w := scenario(t, Config{Seed: 28, Shards: 2, Gateways: 2, Driver: true})
			a, b := w.AddClient().Open(ttl), w.AddClient().Open(ttl)
			w.Lock(a, exclusive("x", 0), 5*second).Release()
			cutOff := a.gateway().id
			heals := []func(){w.CutLink(b.c.Host(), cutOff)}
			blocker := w.Lock(b, exclusive("x", Wait), 5*second)

			for node := 1; node <= 3; node++ {
				heals = append(heals, w.CutLink(cutOff, w.Node(node)))
			}
			g := a.Acquire(req)
			if !w.Until(5*second, func() bool { return g.Queued }) {
				t.Fatal("the acquire was not repeated at the other gateway")
			}
			g.Cancel()
			w.Run(100 * ms)
			blocker.Release()
			source := w.shardOf("x")
			migrate(w, "x")
			mustReach(t, w, 5*second, func() bool { return w.shardOf("x") != source })
			for _, heal := range heals {
				heal()
			}
			w.Run(2 * second)
			if len(w.Holders(b.c, "x", 5*second)) != 1 {
				t.Fatal("the gateway's repeat was not granted")
			}

			if next := w.Lock(b, exclusive("x", Wait), ttl+second); next.State != Held {
				t.Error("the lock is still blocked after a TTL")
			}
			endAndCheck(t, w)
		})
	}
}

// TestMinHoldsAreBounded checks one client's share of the locks that are recorded only for their minimum hold.
func TestMinHoldsAreBounded(t *testing.T) {
	w := scenario(t, Config{Seed: 27, Shards: 1, Limits: worker.Limits{MinHolds: 3}})
	s := w.AddClient().Open(10 * second)
	for _, name := range []string{"a", "b"} {
		w.Lock(s, withMinHold(name, 0, 20*second), 5*second).Release()
		w.Run(100 * ms)
	}
	third := w.Lock(s, withMinHold("c", Wait, 20*second), 10*second)
	if plain := w.Lock(s, exclusive("d", 0), second); third.State != Pending || plain.Outcome != history.OK {
		t.Errorf("at the limit: state %d with a minimum hold, outcome %v without", third.State, plain.Outcome)
	}
	if !w.Until(30*second, func() bool { return third.State == Held }) {
		t.Error("the limit still applies after the minimum holds have elapsed")
	}
	endAndCheck(t, w)
}

// TestShortenedMinHoldIsRefunded runs a job that reserves its lock for an hour, more often than its share of minimum
// holds would allow if they all ran to their planned end.
func TestShortenedMinHoldIsRefunded(t *testing.T) {
	w := scenario(t, Config{Seed: 29, Shards: 1, Limits: worker.Limits{MinHolds: 3}})
	s := w.AddClient().Open(10 * second)
	for run := range 6 {
		g := w.Lock(s, withMinHold("x", Wait, hour), 5*second)
		if g.State != Held {
			t.Fatalf("run %d did not get the lock", run)
		}
		setMinHold(t, w, g.Token, 1, 0)
		g.Release()
	}
}
