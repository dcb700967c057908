//go:build system

package sim

import (
	"slices"
	"testing"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Any response may be the first that the client receives, so none may renew a lost hold, however it was lost (T4).
func TestNotRenewedAfterLoss(t *testing.T) {
	for _, cause := range []string{"forced", "token", "session and token"} {
		w := scenario(t, Config{Seed: 1, Shards: 2, Gateways: 2})
		s := openScript(t, w.AddClient(), 10*second)
		kept := s.lock(w.NameIn(1, 0))
		lost := &lockv1.HoldRef{Name: w.NameIn(1, 1)}
		grant := invoke[lockv1.AcquireResponse](s, &lockv1.AcquireRequest{SessionId: s.token, Name: lost.Name, Seq: 7})
		lost.Token = grant.GetToken()
		switch cause {
		case "forced":
			invoke[lockv1.ForceReleaseResponse](s, &lockv1.ForceReleaseRequest{Name: lost.Name, Reason: "test"})
		case "token":
			invoke[lockv1.ReleaseResponse](s, &lockv1.ReleaseRequest{Name: lost.Name, Token: lost.Token})
		default:
			s.release(lost)
		}
		w.Lock(w.AddClient().Open(10*second), exclusive(lost.Name, 0), second)
		for i := range 12 {
			s.via = w.gws[i/2%2]
			q := &lockv1.KeepAliveRequest{SessionId: s.token, Tags: map[string]uint64{grant.Tag: 0}}
			r := invoke[lockv1.KeepAliveResponse](s, q)
			if len(r.GetChangedTags()) != 1 || !slices.Equal(r.ChangedTags[0].Affected, []uint64{7}) {
				t.Errorf("%s: by tag, call %d: %v, %v", cause, i, r, s.failure)
			}
			w.Run(second)
		}
		if r := s.keepAlive(); len(r.GetHolds()) != 1 || r.Holds[0].Name != kept.Name {
			t.Errorf("%s: by search: %v, %v", cause, r, s.failure)
		}
	}
}

// The caller of an Acquire without an ID disconnects, and then finds the hold by a search before the gateway's cancel
// has arrived. It must not renew that hold afterwards.
func TestGatewayCancelChangesTag(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Gateways: 2})
	s, first := openScript(t, w.AddClient(), 10*second), w.gws[0]
	s.c.unary(first, &lockv1.AcquireRequest{SessionId: s.token, Name: "x"}, 0, func(any, *lockv1.Failure) {})
	mustReach(t, w, second, func() bool { return w.hasHolder("x") })
	for n := range w.nodes {
		w.Slow(first.p.id, w.Node(n+1), second)
	}
	if !first.abandonAcquire(func(*lockv1.AcquireRequest) bool { return true }) {
		t.Fatal("the acquire has completed")
	}
	s.via = w.gws[1]
	found := s.keepAlive().GetHolds()
	if len(found) != 1 || !w.Until(5*second, func() bool { return !w.hasHolder("x") }) {
		t.Fatalf("the search found %v; still held: %v", found, w.hasHolder("x"))
	}
	q := &lockv1.KeepAliveRequest{SessionId: s.token, Tags: map[string]uint64{found[0].Tag: 0}}
	if r := invoke[lockv1.KeepAliveResponse](s, q); len(r.GetChangedTags()) != 1 || r.ChangedTags[0].NextTag != "" {
		t.Errorf("got %v, want all acquires of the tag to be affected", r)
	}
}

// curlLock acquires a lock, and waits for the grant.
func curlLock(t *testing.T, u *curlSession, name string) *curlHold {
	t.Helper()
	u.w.Until(5*second, func() bool { return u.id != "" })
	h := u.acquire(exclusive(name, 0), true)
	h.onGranted = func(*curlHold) {}
	if !u.w.Until(5*second, func() bool { return h.actsAsHolder }) {
		t.Fatalf("%s was not granted: %v", name, u.w.problems)
	}
	return h
}

// holdAll acquires the locks one after the other.
func holdAll(t *testing.T, s *Session, names ...string) (holds []*Grant) {
	t.Helper()
	for _, name := range names {
		g := s.w.Lock(s, exclusive(name, 0), 5*second)
		if !g.Protected() {
			t.Fatalf("%s was not granted: %v", name, s.w.problems)
		}
		holds = append(holds, g)
	}
	return holds
}

func (w *World) hasHolder(name string) bool {
	return len(w.currentState(w.shardOf(name)).Describe(name).Holders) > 0
}

// A copy of a finished Acquire arrives after its lock has migrated to a shard that has not seen the watermark. It is
// granted again, in a registration that the client renews for another hold.
func TestLateAcquireIsCancelled(t *testing.T) {
	for _, busy := range []bool{false, true} {
		w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true})
		const ttl = 10 * second
		s, name := w.AddClient().Open(ttl), w.NameIn(1, 0)
		holds := holdAll(t, s, w.NameIn(2, 0), name)
		holds[1].Release()
		w.Run(ttl)
		w.merge(1, 2)
		w.Run(ttl)
		w.expectMerged(t, 1)

		s.repeatAcquire(holds[1])
		if !w.Until(second, func() bool { return w.hasHolder(name) }) {
			t.Fatal("the copy was not granted")
		}
		if busy {
			takeShortLocks(s, "a")
			takeShortLocks(s, "b")
		}
		w.Run(ttl)
		if w.hasHolder(name) || !holds[0].Protected() {
			t.Errorf("busy %v: after a TTL, orphan held: %v, other lock held: %v; %v",
				busy, w.hasHolder(name), holds[0].Protected(), w.problems)
		}
	}
}

// repeatAcquire sends a copy of the acquire of an exclusive lock, like a gateway that was cut off.
func (s *Session) repeatAcquire(g *Grant) {
	token := s.w.codec.Mint(gwcore.Identity{
		Cluster: s.w.initialMap.ClusterId, Session: s.id, TTL: s.core.TTL(), Client: s.Name,
	})
	r := &lockv1.AcquireRequest{SessionId: token, Name: g.Req.Name, Seq: g.seq, FirstIncompleteSeq: g.seq}
	s.c.unary(s.c.gws[0], r, 0, func(any, *lockv1.Failure) {})
}

// takeShortLocks makes a session acquire and release a lock again and again.
func takeShortLocks(s *Session, name string) {
	s.Acquire(exclusive(name, Wait)).onGranted = func(g *Grant) {
		g.Release()
		s.w.after(10*ms, func() { takeShortLocks(s, name) })
	}
}

// The client's host fails after it has sent a renewal to a paused gateway. The lock is free one TTL after the pause,
// which is less than two TTLs after the failure (P4).
func TestExpiryAfterPausedGateway(t *testing.T) {
	const ttl, pause, step = 6 * second, 2750 * ms, 500 * ms
	for _, kind := range []string{"unary", "stream"} {
		for phase := Time(0); phase < ttl/3; phase += step { // in one phase, a renewal is sent in the first step
			w := scenario(t, Config{Seed: 1, Gateways: 1})
			c, g := w.AddClient(), w.gws[0]
			if kind == "unary" {
				curlLock(t, c.openCurl(ttl), "x")
			} else {
				w.Lock(c.Open(ttl), exclusive("x", 0), 5*second)
			}
			w.Run(ttl + phase)
			g.p.pause(false)
			w.Run(step)
			c.p.pause(false)
			w.Run(pause - step)
			g.p.resume()
			resumed := w.now
			freed := w.Until(2*ttl, func() bool { return !w.hasHolder("x") })
			if after := w.now - resumed; !freed || after > ttl+300*ms {
				t.Errorf("%s: a lease of %v ended %v after the pause; %v", kind, ttl, after, w.problems)
			}
		}
	}
}

// A running client whose only gateway pauses for half a TTL keeps its lock, at any phase of its renewals.
func TestLeaseSurvivesPausedGateway(t *testing.T) {
	const ttl = 6 * second
	for phase := Time(0); phase < ttl/3; phase += ttl / 30 {
		w := scenario(t, Config{Seed: 1, Gateways: 1})
		h := curlLock(t, w.AddClient().openCurl(ttl), "unary")
		g := w.Lock(w.AddClient().Open(ttl), exclusive("stream", 0), 5*second)
		w.Run(ttl + phase)
		w.gws[0].p.pause(false)
		w.Run(ttl / 2)
		w.gws[0].p.resume()
		w.Run(2 * ttl)
		if !h.actsAsHolder || !g.Protected() || len(w.problems) > 0 {
			t.Errorf("phase %v: unary held: %v, stream held: %v; %v", phase, h.actsAsHolder, g.Protected(), w.problems)
		}
	}
}

// Each shard in turn has no quorum for three TTLs.
func TestHoldsSurviveShardWithoutQuorum(t *testing.T) {
	for _, down := range []shard.ID{1, 2} {
		w := scenario(t, Config{Seed: 1, Nodes: 6, Replicas: 3, Shards: 2})
		holds := holdAll(t, w.AddClient().Open(6*second), w.NameIn(down, 0), w.NameIn(3-down, 0))
		for _, a := range w.nodes {
			for _, b := range w.nodes {
				if a != b && a.loopOf(3-down).w.Machine(3-down) == nil {
					w.CutLink(a.p.id, b.p.id)
				}
			}
		}
		w.Run(18 * second)
		if holds[0].Protected() || !holds[1].Protected() {
			t.Errorf("shard %d down: held there: %v, held in the other: %v; %v",
				down, holds[0].Protected(), holds[1].Protected(), w.problems)
		}
	}
}

// Between the import and the purge, both shards of a migration have the hold.
func TestMigratingHoldIsListedOnce(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true})
	s := openScript(t, w.AddClient(), 10*second)
	s.lock(w.NameIn(1, 0))
	s.lock(w.NameIn(2, 0))
	w.faults.dropStepResults[1] = true
	w.merge(1, 2)
	atBothEnds := func() bool {
		from, _ := w.currentState(1).Lookup(s.Session)
		to, _ := w.currentState(2).Lookup(s.Session)
		return from.Holds+to.Holds == 3
	}
	w.Run(2 * second)
	if r := s.keepAlive(); !atBothEnds() || len(r.GetHolds()) != 2 {
		t.Errorf("got %v, want two holds; the hold is in both shards: %v", r, atBothEnds())
	}
}
