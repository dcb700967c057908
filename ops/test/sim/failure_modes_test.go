//go:build system

package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
)

// TestOneWayCuts checks that a shard keeps serving and its term stabilizes under asymmetric partitions,
// including the loss of all of the leader's inbound or outbound traffic.
func TestOneWayCuts(t *testing.T) {
	type link struct{ from, to int } // 0 is the leader; 1 and 2 are the followers
	for k, cut := range [][]link{{{0, 1}}, {{1, 0}}, {{1, 2}}, {{1, 0}, {2, 0}}, {{0, 1}, {0, 2}}} {
		w := scenario(t, Config{Seed: uint64(70 + k)})
		s := w.AddClient().Open(10 * second)
		w.Lock(s, exclusive("x", 0), 5*second).Release()
		l := w.Leader(1)
		node := func(i int) int { return w.Node((l-1+i)%3 + 1) }
		var heal []func()
		for _, c := range cut {
			heal = append(heal, w.CutOneWay(node(c.from), node(c.to)))
		}
		for k := range 5 {
			w.Run(4 * second)
			if g := w.Lock(s, exclusive(fmt.Sprint("x", k), Wait), 5*second); g.State != Held {
				t.Fatalf("links %v cut (0 is the old leader, node %d): no grant at %v", cut, l, w.Now())
			}
		}
		before := w.term(1)
		w.Run(60 * second)
		if after := w.term(1); after > before+1 {
			t.Errorf("links %v cut (0 is the old leader, node %d): the term grew from %d to %d in a minute",
				cut, l, before, after)
		}
		for _, f := range heal {
			f()
		}
		end(t, w)
	}
}

// TestReturningNode checks that a node that rejoins after a long partition does not depose a healthy leader, and
// that an election succeeds if the leader crashes at that time.
func TestReturningNode(t *testing.T) {
	for seed := range uint64(5) {
		w := scenario(t, Config{Seed: 90 + seed})
		s := w.AddClient().Open(10 * second)
		w.Lock(s, exclusive("x", 0), 5*second)
		l := w.Leader(1)
		follower := l%3 + 1
		heal := w.Cut(w.Node(follower))
		w.Run(60 * second)
		w.Lock(s, exclusive("y", 0), 5*second)
		before := w.term(1)
		heal()
		w.Run(10 * second)
		if w.Leader(1) != l || w.term(1) != before {
			t.Fatalf("seed %d: after node %d rejoined, got leader %d in term %d, want %d in term %d",
				seed, follower, w.Leader(1), w.term(1), l, before)
		}
		heal = w.Cut(w.Node(follower))
		w.Run(30 * second)
		w.Crash(l)
		w.Run(Time(seed) * 400 * ms)
		heal()
		if g := w.Lock(s, exclusive("z", Wait), 10*second); g.State != Held {
			t.Fatalf("seed %d: no leader within 10 s", seed)
		}
		end(t, w)
	}
}

// TestReleaseIsRetried checks that a release completes well before the TTL if its request or response is blocked
// or the leader crashes.
func TestReleaseIsRetried(t *testing.T) {
	for kind, fault := range map[string]func(w *World, a *Client) (heal func()){
		"request lost":  func(w *World, a *Client) func() { return w.cutGateways(a, true) },
		"response lost": func(w *World, a *Client) func() { return w.cutGateways(a, false) },
		"leader crash":  func(w *World, _ *Client) func() { w.Crash(w.Leader(1)); return func() {} },
	} {
		w := scenario(t, Config{Seed: 100})
		a, b := w.AddClient(), w.AddClient()
		g := w.Lock(a.Open(120*second), exclusive("x", 0), 5*second)
		next := w.Lock(b.Open(120*second), exclusive("x", Wait), second)
		heal := fault(w, a)
		g.Release()
		w.Run(8 * second)
		heal()
		if !w.Until(25*second, func() bool { return next.State == Held && g.State == Done }) {
			t.Fatalf("%s: got holder state %d and waiter state %d after 33 s, want Done and Held",
				kind, g.State, next.State)
		}
		end(t, w)
	}
}

// cutGateways blocks a client's traffic to all gateways if outbound is set, and from them otherwise.
func (w *World) cutGateways(c *Client, outbound bool) (heal func()) {
	var undo []func()
	for n := range w.gws {
		from, to := w.Gateway(n+1), c.Host()
		if outbound {
			from, to = to, from
		}
		undo = append(undo, w.CutOneWay(from, to))
	}
	return func() {
		for _, f := range undo {
			f()
		}
	}
}

// TestMassExpiry kills 300 clients at once and crashes the leader during their expiry. All must expire within
// two TTLs and an election, and a live session must keep its lock.
func TestMassExpiry(t *testing.T) {
	w := scenario(t, Config{Seed: 110})
	var dead []*Client
	for i := range 300 {
		c := w.AddClient()
		c.Open(5 * second).Acquire(exclusive(w.NameIn(1, i), 0))
		dead = append(dead, c)
	}
	alive := w.Lock(w.AddClient().Open(5*second), exclusive("mine", 0), 5*second)
	waiter := w.AddClient().Open(20 * second)
	w.Run(2 * second)
	var next []*Grant
	for i := range 300 {
		next = append(next, waiter.Acquire(exclusive(w.NameIn(1, i), Wait)))
	}
	w.Run(second)
	for _, c := range dead {
		c.Kill(true)
	}
	if !w.Until(10*second, func() bool { return w.Expired() > 0 }) {
		t.Fatal("no registration expired")
	}
	w.Crash(w.Leader(1))
	held := func() (k int) {
		for _, g := range next {
			if g.State == Held {
				k++
			}
		}
		return k
	}
	if !w.Until(9*second, func() bool { return held() == 300 }) {
		t.Fatalf("got %d locks of killed clients granted again, want 300", held())
	}
	if !alive.Protected() {
		t.Errorf("a live session lost its lock: %v", alive.Lost)
	}
	end(t, w)
}

// TestLeaseClocks checks that wall clock jumps expire nothing, that expiry follows the holder's TTL rather than
// the waiter's, and that a suspended holder detects the loss on resuming.
func TestLeaseClocks(t *testing.T) {
	w := scenario(t, Config{Seed: 120})
	a, b := w.AddClient(), w.AddClient()
	g := w.Lock(a.Open(20*second), exclusive("x", 0), 5*second)
	next := w.Lock(b.Open(3*second), exclusive("x", Wait), second)
	for i := range 30 {
		for k, p := range w.procs {
			p.wall += int64(1-2*((i+k)%2)) * 3_600_000
		}
		w.Run(second)
	}
	if !g.Protected() || w.Expired() != 0 || next.State != Pending {
		t.Fatalf("after jumps of wall clocks: protected %v, %d expired", g.Protected(), w.Expired())
	}
	a.p.pause(true)
	asleep := w.Now()
	if !w.Until(30*second, func() bool { return next.State == Held }) {
		t.Fatal("the suspended holder's lock never expired")
	}
	if took := w.Now() - asleep; took < 12*second || took > 21*second {
		t.Errorf("expiry with a TTL of 20s took %v, want 12s to 21s", took)
	}
	a.Resume()
	if g.Protected() {
		t.Error("the holder still relies on its lock after waking")
	}
	end(t, w)
}

// TestTransferToIneligibleNode checks that a leadership transfer to a node that is down or needs a snapshot
// interrupts service for no longer than an election.
func TestTransferToIneligibleNode(t *testing.T) {
	for _, up := range []bool{false, true} {
		w := scenario(t, Config{
			Seed: 130, Snapshots: worker.SnapshotPolicy{Entries: 30, KeepEntries: 5}, SnapshotTime: 5 * second,
		})
		s := w.AddClient().Open(30 * second)
		l := w.Leader(1)
		ineligible := l%3 + 1
		w.Crash(ineligible)
		for i := range 100 {
			w.Lock(s, exclusive(fmt.Sprint("x", i), 0), 5*second).Release()
			w.Run(20 * ms)
		}
		if up {
			w.Restart(ineligible)
			w.Run(300 * ms)
		}
		for i := range 10 {
			if n := w.leader(1); n != nil {
				w.transfer(n, 1, w.nodes[ineligible-1].id)
			}
			if g := w.Lock(s, exclusive(fmt.Sprint("y", i), Wait), 3*second); g.State != Held {
				t.Fatalf("up %v, transfer %d: nothing is granted for 3 s", up, i)
			}
		}
		end(t, w)
	}
}

// TestSlowLinkReconnects briefly adds a minute of latency between the only two live nodes. They must reconnect
// within the transport's timeout instead of waiting for the delayed frames. Seed 70001745
// found this bug in the network model.
func TestSlowLinkReconnects(t *testing.T) {
	w := scenario(t, Config{Seed: 9})
	a := w.AddClient()
	w.Lock(a.Open(60*second), exclusive("x", 0), 5*second).Release()
	l := w.Leader(1)
	gone, other := l%3+1, (l+1)%3+1
	w.Crash(gone)
	heal := w.Slow(w.Node(other), w.Node(l), 60*second)
	w.Run(300 * ms)
	heal()
	w.Run(20 * second)
	if g := w.Lock(a.Session, exclusive("y", Wait), 5*second); g.State != Held {
		t.Errorf("no grant 20 s after the link recovered: %s", w.clusterStatus())
	}
	end(t, w)
}
