package sim

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/cryptotest"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks the costs of unary sessions by counts, and compares their losses with those of stream sessions.

var twinSeedsFlag = flag.Int("twin-seeds", 8, "number of seeds for TestTwins, from -first")
var twinIntervalFlag = flag.Bool("twin-interval", true, "renew the unary twin as often as the Go SDK renews a stream")

func (w *World) entries() int {
	return sumCounter(func(c worker.Counters) uint64 { return c.Proposals }, w.nodes...)
}

func numberedNames(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

func countLost(holds []*unaryHold) (n int) {
	for _, h := range holds {
		if !h.actsAsHolder {
			n++
		}
	}
	return n
}

// takePairs acquires and releases fresh names, one after the other.
func takePairs(t *testing.T, u *unarySession, names []string) {
	t.Helper()
	for _, name := range names {
		h := holdAll(t, u, name)[0]
		h.release()
		u.w.Until(5*second, func() bool { return !h.cleaningUp })
	}
}

// A pair takes two entries, even as the session's first in its shard.
func TestUnaryPairTakesTwoEntries(t *testing.T) {
	const pairs = 200
	w := scenario(t, Config{Seed: 1, Shards: 16, NoHistory: true})
	w.Run(second)
	before := w.entries()
	takePairs(t, w.AddClient().openUnary(10*second), numberedNames("pair/", pairs))
	if got := w.entries() - before; got != 2*pairs {
		t.Errorf("%d pairs took %d entries", pairs, got)
	}
}

// The results of earlier acquires never cause a rejection, whether or not the watermark advances.
func TestPastRateRejectsNothing(t *testing.T) {
	const limit = 8
	w := scenario(t, Config{Seed: 1, ShardLimits: shard.Limits{ResultsPerRegistration: limit}})
	w.Lock(w.AddClient().Open(10*second), exclusive("busy", 0), 5*second)
	for _, numbered := range []bool{true, false} {
		u := w.AddClient().openUnary(10 * second)
		u.numbered = numbered
		holdAll(t, u)
		wait := u.acquire(exclusive("busy", 20*second), true) // it has no response, and so pins the watermark
		takePairs(t, u, numberedNames(u.Name, 10*limit))
		if !slices.Contains(u.holds, wait) {
			t.Errorf("numbered %v: the wait has ended", numbered)
		}
	}
	s := w.AddClient().Open(10 * second)
	wait := s.Acquire(exclusive("busy", Wait))
	for _, name := range numberedNames("stream/", 10*limit) {
		g := w.Lock(s, exclusive(name, 0), 5*second)
		if g.State != Held || wait.State != Pending {
			t.Fatalf("stream: %s is in state %v, and the wait in state %v; %v", name, g.State, wait.State, w.problems)
		}
		g.Release()
	}
}

// A registration that is never empty, and whose holds are all shorter than the interval between renewals, is renewed.
func TestOverlappingShortHoldsKeepTheirLease(t *testing.T) {
	w := scenario(t, Config{Seed: 1})
	u := w.AddClient().openUnary(3 * second)
	previous := holdAll(t, u, "short")[0]
	for _, name := range numberedNames("short/", 200) {
		next := holdAll(t, u, name)[0]
		if !previous.actsAsHolder {
			t.Fatalf("%s was lost; %v", previous.req.Name, w.problems)
		}
		previous.release()
		previous = next
		w.Run(50 * ms)
	}
	if w.Expired() != 0 {
		t.Error("the registration expired")
	}
}

func TestPollsWriteNothing(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, NoHistory: true})
	holder := w.Lock(w.AddClient().Open(10*second), exclusive("busy", 0), 5*second)
	var waits []*unaryHold
	for range 50 {
		u := w.AddClient().openUnary(10 * second)
		holdAll(t, u)
		h := u.request(exclusive("busy", u.ttl/3), true, 1000)
		h.onGranted = (*unaryHold).release
		waits = append(waits, h)
		w.Run(10 * ms)
	}
	before := w.entries()
	if w.Run(60 * second); w.entries() != before {
		t.Errorf("waiting for a minute took %d entries", w.entries()-before)
	}
	holder.Release()
	last := waits[len(waits)-1]
	w.Until(5*60*second, func() bool { return last.token != 0 })
	for i, h := range waits[1:] {
		if h.token <= waits[i].token {
			t.Fatalf("waiter %d has token %d, after %d; %v", i+1, h.token, waits[i].token, w.problems)
		}
	}
}

func TestBusyClientNamesNoHolds(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 256, NoHistory: true})
	u := w.AddClient().openUnary(10 * second)
	holds := holdAll(t, u, numberedNames("lock/", 1667)...)
	busy := w.shardOf("busy")
	takeShortLocks(u, "busy")
	takeShortLocks(u, w.neighbour("busy"))
	w.Run(2 * second)
	for end := w.now + u.ttl/2; w.now < end; w.Run(20 * ms) {
		for _, id := range w.lockShards() {
			if st, _ := w.leader(id).loopOf(id).w.Status(id); !st.Quiescent && id != busy {
				t.Fatalf("shard %d is awake at %v", id, w.now)
			}
		}
	}

	// The node fails just before a renewal, so that a third of the tags are late.
	last := u.renewal.started
	w.Until(u.ttl, func() bool { return u.renewal.started != last })
	w.Run(u.ttl * 29 / 100)
	terms := w.terms()
	w.Crash(w.Leader(busy))
	w.Run(u.ttl + second)
	if w.terms() == terms || w.stats.NamedHolds != 0 || countLost(holds) != 0 || len(w.problems) > 0 {
		t.Errorf("%d elections, %d holds named, %d lost; %v",
			w.terms()-terms, w.stats.NamedHolds, countLost(holds), w.problems)
	}
}

// A split under load loses no hold of either kind of session, and unary clients name little more than the holds that
// move.
func TestSplitUnderLoad(t *testing.T) {
	const clients, locks, ttl = 20, 500, 10 * second
	w := scenario(t, Config{Seed: 1, Driver: true, Embedded: true, CPUCost: 8, NoHistory: true, SpanNames: 500})
	var unary []*unaryHold
	var stream []*Grant
	for i := range clients {
		u, s := w.AddClient().openUnary(ttl), w.AddClient().Open(ttl)
		for _, name := range numberedNames(fmt.Sprint("stream/", i, "/"), locks) {
			stream = append(stream, s.Acquire(exclusive(name, Wait)))
		}
		unary = append(unary, holdAll(t, u, numberedNames(fmt.Sprint("unary/", i, "/"), locks)...)...)
	}
	for _, c := range w.Clients {
		if c.unarySession != nil {
			takeShortLocks(c.unarySession, c.unarySession.Name)
		}
	}
	w.Run(second)
	upper := placement.Selectors(placement.ShardByID(w.maps.newest, 1))[0]
	upper.HashFirst = 1 << 63
	w.faults.proposeWithRetry(0, &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: 1, Actor: "test",
		BootstrapNode: uint64(w.leader(1).id),
		Names:         placement.EncodeSelectors([]shard.Selector{upper}),
	})
	w.Run(2 * ttl)

	moved := 0
	for _, h := range unary {
		if w.shardOf(h.req.Name) != 1 {
			moved++
		}
	}
	streamLost := len(slices.DeleteFunc(stream, (*Grant).Protected))
	t.Logf("%d of %d unary holds moved, and %d were named; lost: %d unary, %d stream",
		moved, len(unary), w.stats.NamedHolds, countLost(unary), streamLost)
	if moved < len(unary)/3 || w.stats.NamedHolds > uint64(moved*11/10) || countLost(unary)+streamLost > 0 {
		t.Errorf("want about half to move, about those to be named, and no loss; %v", w.problems)
	}
}

// twins are a stream session and a unary session of one client. In each round they hold one lock each, in the same
// shard and for the same time, so that they meet the same faults.
type twins struct {
	c                             *Client
	ttl                           Time
	rounds, lostUnary, lostStream int

	inc    uint64
	unary  *unaryHold
	stream *Grant
	held   bool // both were granted in this round
	until  Time
}

// step runs every 100 ms.
func (x *twins) step() {
	c, w := x.c, x.c.w
	switch {
	case w.workloadStopped || c.dead || c.p.paused:
	case c.Session == nil:
		c.Open(x.ttl)
	case c.unarySession == nil:
		u := c.openUnary(x.ttl)
		if *twinIntervalFlag {
			u.interval -= u.interval / 16
		}
	case c.unarySession.id == "":
	case x.unary == nil || x.inc != c.p.inc:
		name := fmt.Sprint("twin/", c.Index, "/", w.now)
		x.stream = c.Session.Acquire(exclusive(name, 0))
		x.unary = c.unarySession.acquire(exclusive(w.neighbour(name), 0), true)
		x.unary.onGranted = func(*unaryHold) {}
		x.inc, x.held, x.until = c.p.inc, false, w.now+second
	case !x.held && x.unary.actsAsHolder && x.stream.Protected():
		x.held, x.until = true, w.now+2*x.ttl
	case w.now >= x.until:
		x.endRound()
	}
}

func (x *twins) endRound() {
	revoked := x.c.w.forces.revoked
	if x.held && !revoked[x.unary.u.Name] && !revoked[x.stream.s.Name] {
		x.rounds++
		x.lostUnary += countLost([]*unaryHold{x.unary})
		if !x.stream.Protected() {
			x.lostStream++
		}
	}
	x.unary.u.releaseAll()
	x.stream.Cancel()
	x.stream.Release()
	x.unary = nil
}

// TestTwins adds twins to the seeds of TestSeeds, and requires that unary sessions lose no more holds than streams.
func TestTwins(t *testing.T) {
	var rounds, lostUnary, lostStream int
	for seed := *firstFlag; seed < *firstFlag+uint64(*twinSeedsFlag); seed++ {
		cryptotest.SetGlobalRandom(t, seed)
		w := New(Swarm(seed))
		var all []*twins
		for _, ttl := range []Time{3 * second, 5 * second, 10 * second, 20 * second} {
			x := &twins{c: w.AddClient(), ttl: ttl}
			x.c.scripted = true
			w.every(100*ms, x.step)
			all = append(all, x)
		}
		if w.catchPanic(w.runPhases); len(w.problems) > 0 {
			t.Errorf("seed %d: %v", seed, w.problems[0])
		}
		for _, x := range all {
			rounds, lostUnary, lostStream = rounds+x.rounds, lostUnary+x.lostUnary, lostStream+x.lostStream
		}
	}
	t.Logf("%d rounds; lost: %d unary, %d stream", rounds, lostUnary, lostStream)
	if lostUnary > lostStream {
		t.Error("unary sessions lost more holds")
	}
}
