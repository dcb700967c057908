//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks the costs of sessions by counts.

func (w *World) entries() int {
	return sumCounter(func(c worker.Counters) uint64 { return c.Proposals }, w.nodes...)
}

func numberedNames(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

func countLost(holds []*Grant) int {
	return len(slices.DeleteFunc(slices.Clone(holds), (*Grant).Protected))
}

// takePairs acquires and releases fresh names, one after the other.
func takePairs(t *testing.T, s *Session, names []string) {
	t.Helper()
	for _, name := range names {
		g := holdAll(t, s, name)[0]
		g.Release()
		s.w.Until(5*second, func() bool { return g.State == Done })
	}
}

// A pair takes two entries, even as the session's first in its shard.
func TestPairTakesTwoEntries(t *testing.T) {
	const pairs = 200
	w := scenario(t, Config{Seed: 1, Shards: 16, NoHistory: true})
	w.Run(second)
	before := w.entries()
	takePairs(t, w.AddClient().Open(10*second), numberedNames("pair/", pairs))
	if got := w.entries() - before; got != 2*pairs {
		t.Errorf("%d pairs took %d entries", pairs, got)
	}
}

// The results of earlier acquires never cause a rejection, whether or not the caller sends a watermark.
func TestPastRateRejectsNothing(t *testing.T) {
	const limit = 8
	w := scenario(t, Config{Seed: 1, ShardLimits: shard.Limits{ResultsPerRegistration: limit}})
	w.Lock(w.AddClient().Open(10*second), exclusive("busy", 0), 5*second)
	u := w.AddClient().openCurl(10 * second)
	curlLock(t, u, "first")
	unaryWait := u.acquire(exclusive("busy", 20*second), true)
	for _, name := range numberedNames("curl/", 10*limit) {
		curlLock(t, u, name).release()
	}
	s := w.AddClient().Open(10 * second)
	wait := s.Acquire(exclusive("busy", Wait))
	takePairs(t, s, numberedNames("sdk/", 10*limit))
	if !slices.Contains(u.holds, unaryWait) || wait.State != Pending {
		t.Errorf("a wait has ended; %v", w.problems)
	}
}

// A registration that is never empty, and whose holds are all shorter than the interval between renewals, is renewed.
func TestOverlappingShortHoldsKeepTheirLease(t *testing.T) {
	w := scenario(t, Config{Seed: 1})
	s := w.AddClient().Open(3 * second)
	previous := holdAll(t, s, "short")[0]
	for _, name := range numberedNames("short/", 200) {
		next := holdAll(t, s, name)[0]
		if !previous.Protected() {
			t.Fatalf("%s was lost; %v", previous.Req.Name, w.problems)
		}
		previous.Release()
		previous = next
		w.Run(50 * ms)
	}
	if w.Expired() != 0 {
		t.Error("the registration expired")
	}
}

// The only entries of a shard whose waiters poll are those that log the leader's time every 5 s, for the age of a wait.
func TestPollsWriteNothing(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, NoHistory: true})
	holder := w.Lock(w.AddClient().Open(10*second), exclusive("busy", 0), 5*second)
	var waits []*Grant
	for range 50 {
		g := w.AddClient().Open(10 * second).Acquire(exclusive("busy", Wait))
		g.onGranted = (*Grant).Release
		waits = append(waits, g)
		mustReach(t, w, second, func() bool { return g.Queued })
	}
	commands := func() int { return sumCounter(func(c worker.Counters) uint64 { return c.Commands }, w.nodes...) }
	entriesBefore, commandsBefore := w.entries(), commands()
	w.Run(60 * second)
	if entries, n := w.entries()-entriesBefore, commands()-commandsBefore; entries > 60/5 || n > 0 {
		t.Errorf("waiting for a minute took %d entries with %d commands", entries, n)
	}
	holder.Release()
	w.Until(10*second, func() bool { return waits[len(waits)-1].Token != 0 })
	for i, g := range waits[1:] {
		if g.Token <= waits[i].Token {
			t.Fatalf("waiter %d has token %d, after %d; %v", i+1, g.Token, waits[i].Token, w.problems)
		}
	}
}

func TestBusyClientNamesNoHolds(t *testing.T) {
	const ttl = 10 * second
	w := scenario(t, Config{Seed: 1, Shards: 256, NoHistory: true})
	s := w.AddClient().Open(ttl)
	holds := holdAll(t, s, numberedNames("lock/", 1667)...)
	busy := w.shardOf("busy")
	takeShortLocks(s, "busy")
	takeShortLocks(s, w.neighbour("busy"))
	w.Run(2 * second)
	for end := w.now + ttl/2; w.now < end; w.Run(20 * ms) {
		for _, id := range w.lockShards() {
			if st, _ := w.leader(id).loopOf(id).w.Status(id); !st.Quiescent && id != busy {
				t.Fatalf("shard %d is awake at %v", id, w.now)
			}
		}
	}

	// The node fails just before a renewal, so that a third of the tags are late.
	renewals := w.stats.KeepAlives
	mustReach(t, w, ttl, func() bool { return w.stats.KeepAlives != renewals })
	w.Run(ttl * 32 / 100)
	terms := w.terms()
	w.Crash(w.Leader(busy))
	w.Run(ttl + second)
	if w.terms() == terms || w.stats.NamedHolds != 0 || countLost(holds) != 0 || len(w.problems) > 0 {
		t.Errorf("%d elections, %d holds named, %d lost; %v",
			w.terms()-terms, w.stats.NamedHolds, countLost(holds), w.problems)
	}
}

// A split under load loses no hold, and clients name little more than the holds that move.
func TestSplitUnderLoad(t *testing.T) {
	const clients, locks, ttl = 40, 500, 10 * second
	w := scenario(t, Config{Seed: 1, Driver: true, Embedded: true, CPUCost: 8, NoHistory: true, SpanNames: 500})
	var holds []*Grant
	for range clients {
		s := w.AddClient().Open(ttl)
		for _, name := range numberedNames(s.Name+"/", locks) {
			holds = append(holds, s.Acquire(exclusive(name, Wait)))
		}
		mustReach(t, w, ttl, holds[len(holds)-1].Protected)
	}
	for _, c := range w.Clients[:clients/2] {
		takeShortLocks(c.Session, c.Session.Name)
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
	for _, g := range holds {
		if w.shardOf(g.Req.Name) != 1 {
			moved++
		}
	}
	t.Logf("%d of %d holds moved, %d were named, and %d lost", moved, len(holds), w.stats.NamedHolds, countLost(holds))
	if moved < len(holds)/3 || w.stats.NamedHolds > uint64(moved*11/10) || countLost(holds) > 0 {
		t.Errorf("want about half to move, about those to be named, and no loss; %v", w.problems)
	}
}
