package sim

import (
	"fmt"
	"slices"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Any response may be the first that the client receives, so none may renew a lease that includes a lost hold.
func TestNotRenewedAfterLoss(t *testing.T) {
	for _, forced := range []bool{true, false} {
		w := scenario(t, Config{Seed: 1, Shards: 2, Gateways: 2})
		s := openScript(t, w.AddClient(), 10*second)
		lost, kept := s.lock(w.NameIn(3-s.Root.Shard, 0)), s.lock(w.NameIn(s.Root.Shard, 0))
		if forced {
			invoke[lockv1.ForceReleaseResponse](s, &lockv1.ForceReleaseRequest{Name: lost.Name, Reason: "test"})
		} else {
			invoke[lockv1.ReleaseResponse](s, &lockv1.ReleaseRequest{Name: lost.Name, Token: lost.Token})
		}
		w.Lock(w.AddClient().Open(10*second), exclusive(lost.Name, 0), second)
		for i := range 10 {
			s.via = w.gws[i/2%2]
			if r := s.keepAlive(); r.GetRenewed() || len(r.GetLost()) != 1 {
				t.Errorf("forced %v: call %d: %v, %v", forced, i, r, s.failure)
			}
			w.Run(second)
		}
		s.expectHeld(kept.Name, true)
	}
}

// holdAll acquires the locks, and waits for the grants.
func holdAll(t *testing.T, u *unarySession, names ...string) (holds []*unaryHold) {
	t.Helper()
	u.w.Until(5*second, func() bool { return u.id != "" })
	for _, name := range names {
		h := u.acquire(exclusive(name, 0), true)
		h.onGranted = func(*unaryHold) {}
		if holds = append(holds, h); !u.w.Until(5*second, func() bool { return h.actsAsHolder }) {
			t.Fatalf("%s was not granted: %v", name, u.w.problems)
		}
	}
	return holds
}

func (w *World) hasHolder(name string) bool {
	return len(w.currentState(w.shardOf(name)).Describe(name).Holders) > 0
}

// A copy of an Acquire arrives after the shard has dropped its cached result, and is granted again.
func TestLateUnaryAcquireIsCancelled(t *testing.T) {
	for _, disconnects := range []bool{false, true} { // a disconnect leaves the link to the lock's shard idle
		w := scenario(t, Config{Seed: 1, Shards: 2})
		u := w.AddClient().openUnary(10 * second)
		holdAll(t, u)
		id, _ := w.codec.Verify(u.id)
		name := w.NameIn(3-id.Root.Shard, 0)
		holds := holdAll(t, u, name, w.NameIn(id.Root.Shard, 0))
		holds[0].release()
		w.Run(w.cfg.ShardLimits.Retention.WithDefaults().Results + 20*second)

		g := u.gateway()
		holds[0].sendAcquire()
		if !w.Until(second, func() bool { return w.hasHolder(name) }) {
			t.Fatal("the copy was not granted")
		}
		for _, c := range g.calls {
			if _, ok := c.req.(*lockv1.AcquireRequest); ok && disconnects {
				g.callerDisconnected(c.call)
			}
		}
		if w.Run(u.ttl); w.hasHolder(name) || !holds[1].actsAsHolder {
			t.Errorf("disconnects %v: after a TTL, orphan held: %v, other lock held: %v; %v",
				disconnects, w.hasHolder(name), holds[1].actsAsHolder, w.problems)
		}
	}
}

// The client's host fails after it has sent a renewal to a paused gateway.
func TestPausedGatewayDoesNotExtendLease(t *testing.T) {
	const ttl, pause, step = 6 * second, 2750 * ms, 500 * ms
	for _, kind := range []string{"unary", "stream"} {
		for phase := Time(0); phase < ttl/3; phase += step { // in one phase, a renewal is sent in the first step
			w := scenario(t, Config{Seed: 1, Gateways: 1})
			c, g := w.AddClient(), w.gws[0]
			if kind == "unary" {
				holdAll(t, c.openUnary(ttl), "x")
			} else {
				w.Lock(c.Open(ttl), exclusive("x", 0), 5*second)
			}
			w.Run(ttl + phase)
			g.p.pause(false)
			w.Run(step)
			c.p.pause(false)
			died := w.now
			w.Run(pause - step)
			g.p.resume()
			freed := w.Until(2*ttl, func() bool { return !w.hasHolder("x") })
			if after := w.now - died; !freed || after > ttl+300*ms {
				t.Errorf("%s: a lease of %v ended %v after the client's last message; %v", kind, ttl, after, w.problems)
			}
		}
	}
}

// A running client whose only gateway pauses for half a TTL keeps its lock, at any phase of its renewals.
func TestLeaseSurvivesPausedGateway(t *testing.T) {
	const ttl = 6 * second
	for phase := Time(0); phase < ttl/3; phase += ttl / 30 {
		w := scenario(t, Config{Seed: 1, Gateways: 1})
		h := holdAll(t, w.AddClient().openUnary(ttl), "unary")[0]
		g := w.Lock(w.AddClient().Open(ttl), exclusive("stream", 0), 5*second)
		w.Run(ttl + phase)
		w.gws[0].p.pause(false)
		w.Run(ttl / 2)
		w.gws[0].p.resume()
		if w.Run(2 * ttl); !h.actsAsHolder || !g.Protected() || len(w.problems) > 0 {
			t.Errorf("phase %v: unary held: %v, stream held: %v; %v", phase, h.actsAsHolder, g.Protected(), w.problems)
		}
	}
}

// leaderRenewals returns the number of renewals that the running nodes have acknowledged.
func (w *World) leaderRenewals() (n uint64) {
	for _, node := range w.nodes {
		for _, l := range node.loops {
			n += l.w.Counters().Renewals
		}
	}
	return n
}

// The client names its holds during an election, and when its own operations change the checksum.
func TestUnaryRenewalsIndependentOfHolds(t *testing.T) {
	phases := []struct {
		name  string
		start func(w *World, u *unarySession)
	}{
		{"idle", func(*World, *unarySession) {}},
		{"election", func(w *World, u *unarySession) {
			last := u.renewal.attempted
			w.Until(u.ttl, func() bool { return u.renewal.attempted != last })
			w.after(5*second, w.Cut(w.Node(w.Leader(1))))
		}},
		{"busy", func(w *World, u *unarySession) {
			var next func()
			next = func() {
				u.acquire(exclusive("busy", 0), true).onGranted = func(h *unaryHold) {
					h.release()
					w.after(5*ms, next)
				}
			}
			next()
		}},
	}
	count := func(locks int) (counts []uint64) {
		w := scenario(t, Config{Seed: 1, Shards: 4, NoHistory: true})
		var names []string
		for i := range locks {
			names = append(names, fmt.Sprint("lock/", i))
		}
		u := w.AddClient().openUnary(10 * second)
		holds := holdAll(t, u, names...)
		for _, p := range phases {
			p.start(w, u)
			before := w.leaderRenewals()
			w.Run(2 * u.ttl)
			counts = append(counts, w.leaderRenewals()-before)
		}
		if slices.ContainsFunc(holds, func(h *unaryHold) bool { return !h.actsAsHolder }) || len(w.problems) > 0 {
			t.Fatalf("a lock was lost; %v", w.problems)
		}
		return counts
	}
	few, many := count(50), count(2000)
	for i, p := range phases {
		t.Logf("%s: %d renewals in two TTLs with 50 locks, %d with 2,000", p.name, few[i], many[i])
		if many[i] > 2*few[i] {
			t.Errorf("%s: want at most twice as many", p.name)
		}
	}
}

// Each shard in turn, including the session's root, has no quorum for three TTLs.
func TestUnaryHoldsSurviveShardWithoutQuorum(t *testing.T) {
	for _, down := range []shard.ID{1, 2} {
		w := scenario(t, Config{Seed: 1, Nodes: 6, Replicas: 3, Shards: 2})
		holds := holdAll(t, w.AddClient().openUnary(6*second), w.NameIn(down, 0), w.NameIn(3-down, 0))
		for _, a := range w.nodes {
			for _, b := range w.nodes {
				if a != b && a.loopOf(3-down).w.Machine(3-down) == nil {
					w.CutLink(a.p.id, b.p.id)
				}
			}
		}
		if w.Run(18 * second); holds[0].actsAsHolder || !holds[1].actsAsHolder {
			t.Errorf("shard %d down: held there: %v, held in the other: %v; %v",
				down, holds[0].actsAsHolder, holds[1].actsAsHolder, w.problems)
		}
	}
}

// Between the import and the purge, both shards of a migration have the hold.
func TestMigratingHoldCountsOnce(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true})
	s := openScript(t, w.AddClient(), 10*second)
	var want shard.HoldSum
	for _, id := range []shard.ID{1, 2} {
		h := s.lock(w.NameIn(id, 0))
		want = want.Plus(shard.SumOfHold(h.Name, shard.Token(h.Token)))
	}
	w.faults.dropStepResults[1] = true
	w.merge(1, 2)
	atBothEnds := func() bool {
		from, _ := w.currentState(1).Lookup(s.Session)
		to, _ := w.currentState(2).Lookup(s.Session)
		return from.Holds+to.Holds == 3
	}
	w.Run(2 * second)
	if r := s.keepAlive(); !atBothEnds() || r.GetHoldCount() != want.Count || r.GetChecksum() != want.Checksum {
		t.Errorf("got %v, want %v; the hold is in both shards: %v", r, want, atBothEnds())
	}
}
