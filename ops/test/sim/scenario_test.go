//go:build system

package sim

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// TestDeadWaiter checks that a lock skips a waiter whose session has expired and passes to the next one.
func TestDeadWaiter(t *testing.T) {
	for _, mode := range []lockv1.Mode{lockv1.Mode_MODE_EXCLUSIVE, lockv1.Mode_MODE_SHARED, lockv1.Mode_MODE_COUNTED} {
		w := scenario(t, Config{Seed: 1})
		a, b, c := w.AddClient(), w.AddClient(), w.AddClient()
		holds := w.Lock(a.Open(20*second), exclusive("x", 0), 5*second)
		req := Request{Name: "x", Mode: mode, Wait: Wait}
		if mode == lockv1.Mode_MODE_COUNTED {
			req.Name, req.Permits, req.Limit = "y", 1, 1
			holds = w.Lock(a.Session, Request{Name: "y", Mode: mode, Permits: 1, Limit: 1}, 5*second)
		}
		dead := w.Lock(b.Open(3*second), req, second)
		b.Pause()
		last := w.Lock(c.Open(20*second), req, second)
		w.Run(9 * second)
		holds.Release()
		if !w.Until(second, func() bool { return last.State == Held }) {
			t.Fatalf("%v: the waiter behind the dead one was not granted", mode)
		}
		b.Resume()
		w.Run(200 * ms)
		if dead.State == Held && dead.Token < last.Token {
			t.Fatalf("%v: the dead waiter got token %d before %d", mode, dead.Token, last.Token)
		}
		end(t, w)
	}
}

// TestDeposedLeaderCannotExpire stalls a leader's disk for three TTLs. When it recovers, it must not expire the
// sessions that renewed with its successor.
func TestDeposedLeaderCannotExpire(t *testing.T) {
	w := scenario(t, Config{Seed: 2, Shards: 2})
	var held []*Grant
	for i := range 20 {
		g := w.Lock(w.AddClient().Open(5*second), exclusive(w.NameIn(1, i), 0), 5*second)
		held = append(held, g)
	}
	old := w.Leader(1)
	w.StallDisk(old)
	w.Run(15 * second)
	if l := w.Leader(1); l == 0 || l == old {
		t.Fatalf("got leader %d, want a leader other than the stalled node %d", l, old)
	}
	w.UnstallDisk(old)
	w.Run(10 * second)
	for _, g := range held {
		if !g.Protected() {
			t.Errorf("%s was lost: %v", g.Req.Name, g.Lost)
		}
	}
	if k := w.Expired(); k != 0 {
		t.Errorf("%d registrations expired", k)
	}
	end(t, w)
}

// TestDeposedLeaderCannotRenew partitions the leader together with a gateway and a holder. The holder must
// detect the loss before the majority grants the lock again.
func TestDeposedLeaderCannotRenew(t *testing.T) {
	w := scenario(t, Config{Seed: 3})
	a, b := w.AddClient(), w.AddClient()
	g := w.Lock(a.Open(3*second), exclusive("x", 0), 5*second)
	l := w.Leader(1)
	heal := w.Cut(w.Node(l), w.Gateway(1), a.Host())
	next := b.Open(10 * second).Acquire(exclusive("x", Wait))
	if !w.Until(30*second, func() bool { return next.State == Held }) {
		t.Fatal("the majority did not grant the lock")
	}
	if g.Protected() { // the online checker also verifies mutual exclusion
		t.Fatal("the partitioned holder still relies on its lock")
	}
	if next.Token <= g.Token {
		t.Errorf("got token %d, want more than %d", next.Token, g.Token)
	}
	heal()
	w.Run(5 * second)
	end(t, w)
}

// TestTransfersDoNotExtendLeases checks that a killed holder expires after about one TTL despite repeated
// leadership transfers.
func TestTransfersDoNotExtendLeases(t *testing.T) {
	w := scenario(t, Config{Seed: 4})
	a, b := w.AddClient(), w.AddClient()
	w.Lock(a.Open(15*second), exclusive("x", 0), 5*second)
	next := b.Open(10 * second).Acquire(exclusive("x", Wait))
	w.Run(second)
	a.Kill(true)
	died := w.Now()
	for i := 0; next.State == Pending && w.Now()-died < 60*second; i++ {
		w.Transfer(1, 1+i%3)
		w.Run(2 * second)
	}
	if next.State != Held {
		t.Fatal("the killed holder's lock never expired")
	}
	if took := w.Now() - died; took > 20*second {
		t.Errorf("expiry with a TTL of 15s took %v, want at most 20s", took)
	}
	end(t, w)
}

// TestTransferAddsLittleToLongLease checks that a transfer early in a dead client's lease does not restart it.
func TestTransferAddsLittleToLongLease(t *testing.T) {
	const ttl = 90 * second
	for _, age := range []Time{3 * second, 8 * second, 15 * second, 50 * second} {
		w := scenario(t, Config{Seed: 4})
		a, b := w.AddClient(), w.AddClient()
		w.Lock(a.Open(ttl), exclusive("x", 0), 5*second)
		w.Run(11 * second) // the client renews once
		a.Kill(true)
		next := b.Open(10 * second).Acquire(exclusive("x", Wait))
		w.Run(age)
		w.Transfer(1, 1+w.Leader(1)%3)
		w.Run(ttl + failoverCost - age)
		if next.State != Held {
			t.Errorf("a transfer %v after the death delayed the expiry by more than %v", age, failoverCost)
		}
		end(t, w)
	}
}

// TestCancelRacesWithGrant cancels acquires at varying times around their grant. No hold or wait may remain.
func TestCancelRacesWithGrant(t *testing.T) {
	w := scenario(t, Config{Seed: 5, Latency: ms, Jitter: 4 * ms})
	a, b, c := w.AddClient(), w.AddClient(), w.AddClient()
	sa, sb, sc := a.Open(10*second), b.Open(10*second), c.Open(10*second)
	w.Run(second)
	for i := range 200 {
		g := w.Lock(sa, exclusive("x", Wait), 10*second)
		h := sb.Acquire(exclusive("x", Wait))
		w.Run(Time(i%20) * ms)
		g.Release()
		w.Run(Time(i%7) * ms)
		if i%50 == 49 {
			w.Transfer(1, 1+w.Leader(1)%3)
		}
		h.Cancel()
		h.Release() // in case the grant arrived first
		if g := w.Lock(sc, exclusive("x", Wait), 5*second); g.State != Held {
			t.Fatalf("round %d: the lock is stuck", i)
		} else {
			g.Release()
		}
	}
	end(t, w)
}

// TestPartitionedHolderDetectsLoss silently blocks all of a holder's traffic. It must detect the loss by its own
// clock before the next grant.
func TestPartitionedHolderDetectsLoss(t *testing.T) {
	for ppm := range int64(3) {
		w := scenario(t, Config{Seed: 6 + uint64(ppm), ClockPPM: ppm * 5000})
		a, b := w.AddClient(), w.AddClient()
		g := w.Lock(a.Open(6*second), exclusive("x", 0), 5*second)
		next := b.Open(10 * second).Acquire(exclusive("x", Wait))
		w.Run(second)
		cut := w.Now()
		heal := w.Cut(a.Host())
		lost := Time(0)
		w.Until(20*second, func() bool {
			if lost == 0 && !g.Protected() {
				lost = w.Now()
			}
			return next.State == Held
		})
		if next.State != Held || lost == 0 {
			t.Fatalf("lost after %v, next granted: %v", lost-cut, next.State == Held)
		}
		heal()
		end(t, w)
	}
}

// TestWaiterSurvivesGateway kills a gateway just as a lock is released. The grant must reach the waiter through
// the other gateway.
func TestWaiterSurvivesGateway(t *testing.T) {
	for seed := range uint64(6) {
		w := scenario(t, Config{Seed: 20 + seed, Gateways: 2})
		a, b := w.AddClient(), w.AddClient()
		g := w.Lock(a.Open(10*second), exclusive("x", 0), 5*second)
		next := w.Lock(b.Open(5*second), exclusive("x", Wait), second)
		w.KillGateway(1)
		w.Run(Time(seed) * ms)
		g.Release()
		if !w.Until(8*second, func() bool { return next.State == Held }) {
			t.Fatalf("seed %d: the waiter did not receive the grant", seed)
		}
		w.StartGateway(1)
		end(t, w)
	}
}

// TestMinorityRejects checks that a leader without a quorum serves no reads (P8).
func TestMinorityRejects(t *testing.T) {
	w := scenario(t, Config{Seed: 30})
	a := w.AddClient()
	g := w.Lock(a.Open(5*second), exclusive("x", 0), 5*second)
	if h := w.Holders(a, "x", 3*second); len(h) != 1 || h[0].Token != g.Token {
		t.Fatalf("holders: %v", h)
	}
	heal := w.Cut(w.Node(w.Leader(1)), w.Gateway(1), w.Gateway(2), w.Gateway(3), a.Host())
	w.Run(100 * ms)
	if h := w.Holders(a, "x", 5*second); h != nil {
		t.Errorf("got holders %v from a minority, want no response", h)
	}
	heal()
	end(t, w)
}

// TestRejectionAfterGrant crashes the leader after it has proposed an acquire. The next leader is low on disk
// space and rejects the retry without deduplicating it. The first attempt must not leave an orphaned hold.
func TestRejectionAfterGrant(t *testing.T) {
	for seed := range uint64(10) {
		w := scenario(t, Config{Seed: 40 + seed, Sync: 100 * us})
		a := w.AddClient()
		w.Lock(a.Open(5*second), exclusive("y", 0), 5*second).Release()
		l := w.Leader(1)
		for n := range 3 {
			w.nodes[n].disk.low = n+1 != l
		}
		g := a.Session.Acquire(exclusive("x", Wait))
		w.Run(second/1000 + Time(seed)*200*us)
		w.Crash(l)
		w.Run(4 * second)
		g.Cancel()
		g.Release()
		w.Run(3 * second)
		for n := range 3 {
			w.nodes[n].disk.low = false
		}
		if left := w.final.remainingLocks(); left != "" {
			t.Fatalf("seed %d: %s", seed, left)
		}
		end(t, w)
	}
}

// TestRetryAfterUnavailable sends a unary acquire to a gateway that cannot reach the leader, and retries it
// with the same request ID at another. The first gateway must not undo the grant when the partition heals.
func TestRetryAfterUnavailable(t *testing.T) {
	w := scenario(t, Config{Seed: 60, Gateways: 2})
	a := w.AddClient()
	u := a.openCurl(10 * second)
	u.gw = 0
	w.Run(second)
	heal := w.CutOneWay(w.Gateway(1), w.Node(w.Leader(1)))
	h := u.acquire(Request{Name: "x", Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: second}, true)
	h.onGranted = func(*curlHold) {}
	mustReach(t, w, 30*second, func() bool { return h.token != 0 })
	heal()
	w.Run(15 * second)
	if w.final.remainingLocks() == "" {
		t.Fatal("the hold was released after the partition healed")
	}
	end(t, w)
}

// TestWaitFollowsLeader checks that the gateway sends a queued acquire to a new leader. Otherwise the grant would
// arrive only with the client's next poll, which the liveness check accepts.
func TestWaitFollowsLeader(t *testing.T) {
	const ttl = 30 * second
	for name, depose := range map[string]func(w *World, leader int){
		"crash":    (*World).Crash,
		"pause":    (*World).Pause,
		"transfer": func(w *World, leader int) { w.Transfer(1, leader%3+1) },
	} {
		t.Run(name, func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Shards: 1, Gateways: 1})
			holder := w.Lock(w.AddClient().Open(ttl), exclusive("x", 0), 5*second)
			waiter := w.Lock(w.AddClient().Open(ttl), exclusive("x", Wait), second)
			depose(w, w.Leader(1))
			holder.Release()
			if !w.Until(electionTime, func() bool { return waiter.State == Held }) {
				t.Fatal("the grant has not arrived after the change of leader")
			}
		})
	}
}
