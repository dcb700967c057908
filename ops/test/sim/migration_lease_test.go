//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// untilSpan runs the world until a shard has applied a transition of a span to the given state.
func untilSpan(t *testing.T, w *World, state shard.SpanState) {
	t.Helper()
	before := w.stats.Spans[state]
	if !w.Until(60*second, func() bool { return w.stats.Spans[state] > before }) {
		t.Fatalf("no span reached state %d; %v", state, w.problems)
	}
}

// rehomeUntil pins the prefix "us/" to region 1, and runs the world until the span of a name has reached a state.
func (w *World) rehomeUntil(t *testing.T, name string, state shard.SpanState) {
	t.Helper()
	source := w.shardOf(name)
	w.faults.proposeWithRetry(0, &placementv1.SetPinRequest{Prefix: "us/", Region: regionNames[1], Actor: "test"})
	if !w.Until(60*second, func() bool {
		place, _ := w.currentState(source).Locate(name)
		return place == shard.LocationFrozen
	}) {
		t.Fatalf("%s was not frozen; %v", name, w.problems)
	}
	if state != shard.SpanFrozen {
		untilSpan(t, w, state)
	}
}

// TestWANCutDuringRehoming cuts the WAN before the source has purged a span. The holders, their gateway and the source
// are all in one region, so they must keep their locks for as long as the cut lasts.
func TestWANCutDuringRehoming(t *testing.T) {
	for _, c := range []struct {
		name              string
		at                shard.SpanState
		inbound, outbound bool
	}{
		{"import lost", shard.SpanFrozen, true, true},
		{"only responses lost", shard.SpanFrozen, false, true},
		{"response to the import lost", shard.SpanImported, true, true},
	} {
		for seed := range uint64(4) {
			t.Run(fmt.Sprint(c.name, "/", seed), func(t *testing.T) {
				w := scenario(t, Config{Seed: 400 + seed, Regions: 2, Driver: true})
				req := exclusive("us/x", 0)
				req.Mode = lockv1.Mode_MODE_SHARED
				stream := w.Lock(w.AddClientIn(0).Open(10*second), req, 5*second)
				s := openScript(t, w.AddClientIn(0), 10*second)
				token := invoke[lockv1.AcquireResponse](s,
					&lockv1.AcquireRequest{SessionId: s.token, Name: req.Name, Mode: req.Mode}).GetToken()
				source := w.shardOf(req.Name)
				w.faults.proposeWithRetry(0, &placementv1.SetPinRequest{
					Prefix: "us/", Region: regionNames[1], Actor: "test",
				})
				for frozen := false; !frozen; {
					s.keepAlive()
					w.Until(2*second, func() bool {
						place, _ := w.currentState(source).Locate(req.Name)
						frozen = place == shard.LocationFrozen
						return frozen
					})
				}
				if c.at != shard.SpanFrozen {
					untilSpan(t, w, c.at)
				}
				heal := w.CutRegion(1, c.outbound, c.inbound)
				s.renewFor(40*second, 1)
				if !w.currentState(source).Owns(req.Name) {
					t.Fatal("the span was purged in spite of the cut")
				}
				heal()
				s.renewFor(40*second, 1)
				if !stream.Protected() || w.shardOf(req.Name) == source ||
					!w.currentState(w.shardOf(req.Name)).CheckToken(req.Name, shard.Token(token)) {
					t.Fatalf("stream hold lost: %v; owner %d, source %d; %v",
						stream.Lost, w.shardOf(req.Name), source, w.problems)
				}
				s.close()
				end(t, w)
			})
		}
	}
}

// TestDeadHolderExpiresAfterStalledMigration checks that the destination keeps a hold for as long as the source can
// have renewed it, and for no longer than a TTL beyond that.
func TestDeadHolderExpiresAfterStalledMigration(t *testing.T) {
	const ttl = 10 * second
	w := scenario(t, Config{Seed: 400, Regions: 2, Driver: true})
	holder := w.AddClientIn(0)
	held := w.Lock(holder.Open(ttl), exclusive("us/x", 0), 5*second)
	next := w.Lock(w.AddClientIn(0).Open(60*second), exclusive("us/x", Wait), second)
	w.rehomeUntil(t, "us/x", shard.SpanImported)
	heal := w.CutRegion(1, true, true)
	w.Run(3 * ttl)
	if !held.Protected() {
		t.Fatalf("the hold was lost: %v", held.Lost)
	}
	w.Cut(holder.Host())
	cutAt := w.now
	heal()
	if !w.Until(2*ttl, func() bool { return next.State == Held }) || held.Protected() || len(w.problems) > 0 {
		t.Fatalf("after %v: waiter in state %d, holder protected %v; %v",
			w.now-cutAt, next.State, held.Protected(), w.problems)
	}
}

// TestIdleDropBeforeImport removes the session's idle registration at the destination between a KeepAlive and the
// import. The KeepAlive's promise must hold nevertheless.
func TestIdleDropBeforeImport(t *testing.T) {
	for seed := range uint64(3) {
		w := scenario(t, Config{Seed: seed, Shards: 3, Driver: true})
		const ttl = 10 * second
		s := openScript(t, w.AddClient(), ttl)
		from, to := shard.ID(1), shard.ID(2)
		w.Transfer(from, 1)
		w.Transfer(to, 2)
		s.keepAlive()
		name := w.NameIn(from, 0)
		s.lock(name)
		s.release(s.lock(w.NameIn(to, 0)))
		idleAt := w.now + Time(w.currentState(to).Limits().Retention.Idle)
		next := w.Lock(w.AddClient().Open(60*second), exclusive(name, Wait), second)
		s.renewFor(idleAt-w.now-12*second, 1)
		w.Run(idleAt - w.now - 5500*ms)
		s.keepAlive()
		w.Run(idleAt - w.now - 700*ms)
		w.merge(from, to)
		untilSpan(t, w, shard.SpanFrozen)
		heal := w.CutOneWay(w.Node(w.Leader(from)), w.Node(w.Leader(to)))
		sent := w.now
		r := s.keepAlive()
		w.Run(sent + 800*ms - w.now)
		heal()
		if !w.Until(20*second, next.Protected) || len(r.GetHolds()) != 1 {
			t.Fatalf("seed %d: KeepAlive returned %v, waiter in state %d; %v", seed, r, next.State, w.problems)
		}
		if promised := Time(r.LeaseForMs) * ms * 99 / 100; w.now-sent < promised {
			t.Errorf("seed %d: KeepAlive promised %v, but the lock was granted after %v", seed, promised, w.now-sent)
		}
	}
}

// TestMergeAfterPartialRevocation merges a shard that a revocation missed into one that it reached. The session has
// acquired a lock since, which must outlast its lease and its lock-delay.
func TestMergeAfterPartialRevocation(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true, Gateways: 2})
	w.Transfer(1, 1)
	w.Transfer(2, 2)
	a, b, admin := w.AddClient(), w.AddClient(), w.AddClient()
	a.gws, b.gws, admin.gws = w.gws[:1], w.gws[:1], w.gws[1:]
	s := a.Open(10 * second)
	w.Lock(s, exclusive(w.NameIn(1, 0), 0), 5*second).Release()
	id := sessionOf(w, admin, w.Lock(s, exclusive(w.NameIn(2, 0), 0), 5*second))
	w.Run(12 * second)
	s.current().c.abort() // the new stream does not list shard 1, so it misses the revocation there
	w.Run(12 * second)
	for n := 1; n <= 3; n++ {
		if n != 1 {
			w.CutLink(w.Gateway(2), w.Node(n))
		}
	}
	heal := w.CutLink(w.Node(1), w.Node(2))
	admin.unary(admin.gws[0], &lockv1.RevokeSessionRequest{Id: id, Reason: "test"}, 10*second,
		func(any, *lockv1.Failure) {})
	w.Run(500 * ms)
	w.KillGateway(2)
	heal()
	w.Run(60 * second)

	req := exclusive(w.NameIn(2, 1), 0)
	req.LockDelay = 5 * second
	held := w.Lock(s, req, 5*second)
	next := w.Lock(b.Open(10*second), exclusive(req.Name, Wait), second)
	if _, revoked := w.currentState(1).Ended(w.currentState(2).Describe(req.Name).Holders[0].Session); !revoked {
		t.Fatal("the revocation did not reach shard 1")
	}
	w.merge(2, 1)
	if !w.Until(30*second, func() bool { return !held.Protected() || next.Protected() }) || next.Protected() {
		t.Fatalf("holder protected %v, waiter protected %v; %v", held.Protected(), next.Protected(), w.problems)
	}
	lostAt := w.now
	if !w.Until(30*second, next.Protected) || w.now-lostAt < req.LockDelay || len(w.problems) > 0 {
		t.Errorf("waiter in state %d after %v, want a grant after the lock-delay; %v",
			next.State, w.now-lostAt, w.problems)
	}
}

// TestMigrationStallOutlastsRetention stalls a migration at each step for longer than any record is retained. The
// gateways still reach both shards, so holds and queue positions must survive, also across elections and reconnects.
func TestMigrationStallOutlastsRetention(t *testing.T) {
	const name, ttl = "us/x", 10 * second
	retention := shard.Retention{Results: ttl, Idle: 2 * ttl, Redirects: 2 * ttl, Tombstones: 3 * ttl}
	for _, at := range []shard.SpanState{shard.SpanFrozen, shard.SpanImported, shard.SpanPurged} {
		t.Run(fmt.Sprint(at), func(t *testing.T) {
			w := scenario(t, Config{
				Seed: 401, Regions: 2, Driver: true, ShardLimits: shard.Limits{Retention: retention},
			})
			unary := curlLock(t, w.AddClientIn(0).openCurl(ttl), name)
			var queue []*Grant
			for i := range 3 {
				queue = append(queue, w.Lock(w.AddClientIn(i%2).Open(ttl), exclusive(name, Wait), 500*ms))
			}
			w.rehomeUntil(t, name, at)
			var heals []func()
			for _, a := range w.nodes {
				for _, b := range w.nodes {
					if a.p.region < b.p.region {
						heals = append(heals, w.CutLink(a.p.id, b.p.id))
					}
				}
			}
			for _, id := range w.lockShards()[:2] {
				w.Run(ttl)
				leader := w.Leader(id)
				w.Crash(leader)
				w.Run(ttl)
				w.Restart(leader)
				for _, g := range queue {
					for _, st := range slices.Clone(g.s.streams) {
						st.c.abort()
					}
				}
			}
			if place, _ := w.currentState(w.shardOf(name)).Locate(name); place == shard.LocationLocal {
				t.Fatal("the migration did not stall")
			}
			for _, heal := range heals {
				heal()
			}
			w.Run(ttl)
			if !unary.actsAsHolder {
				t.Fatalf("the hold was lost; %v", w.problems)
			}
			unary.release()
			for i, g := range queue {
				if !w.Until(2*second, g.Protected) {
					t.Fatalf("waiter %d is in state %d; %v", i, g.State, w.problems)
				}
				g.Release()
			}
			end(t, w)
		})
	}
}

// TestWaitSurvivesExpiryAtSource pauses a waiter while its migration is stalled after the import. Its registration at
// the source expires while the destination has a copy of the wait. The waiter may lose its place, but that copy must
// not block the lock.
func TestWaitSurvivesExpiryAtSource(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true})
	w.Run(second)
	name, paused := w.NameIn(1, 0), w.AddClient()
	holder := w.Lock(w.AddClient().Open(20*second), exclusive(name, 0), 5*second)
	first := w.Lock(paused.Open(3*second), exclusive(name, Wait), second)
	next := w.Lock(w.AddClient().Open(20*second), exclusive(name, Wait), second)
	w.faults.dropStepResults[1] = true
	w.merge(1, 2)
	if !w.Until(10*second, func() bool { return len(w.ownership.get(2).incoming) > 0 }) {
		t.Fatal("nothing was imported")
	}
	paused.Pause()
	w.Run(4 * second)
	paused.Resume()
	w.Run(second)
	delete(w.faults.dropStepResults, 1)
	w.Run(10 * second)
	w.expectMerged(t, 1)
	holder.Release()
	for waiters := []*Grant{first, next}; len(waiters) > 0; {
		if !w.Until(second, func() bool { return slices.ContainsFunc(waiters, (*Grant).Protected) }) {
			t.Fatalf("the first waiter is in state %d, the next in state %d", first.State, next.State)
		}
		i := slices.IndexFunc(waiters, (*Grant).Protected)
		waiters[i].Release()
		waiters = slices.Delete(waiters, i, i+1)
	}
	end(t, w)
}

// TestSourceFailsAfterMigration makes a shard unreachable as soon as some of its locks have migrated. It cannot tell
// their holders that their tags have changed, so the holders must find the new shard by naming the holds.
func TestSourceFailsAfterMigration(t *testing.T) {
	for _, failure := range []string{"crash", "host crash", "crash, and a rejected naming"} {
		t.Run(failure, func(t *testing.T) {
			w := newRecoveryScenario(t)
			name := w.NameIn(w.a, 0)
			var held []*Grant
			for range 10 {
				req := Request{Name: name, Mode: lockv1.Mode_MODE_SHARED}
				held = append(held, w.Lock(w.AddClient().Open(defaultTTL), req, 5*second))
				w.Run(defaultTTL / 30)
			}
			w.startMerge(w.a, w.b, selectName(name))
			finished := func() bool { return w.shardOf(name) == w.b && len(w.maps.newest.Migrations) == 0 }
			if !w.Until(30*second, finished) {
				t.Fatalf("the migration did not finish; %v", w.problems)
			}
			for _, n := range w.replicaNodes(w.a) {
				n.crash(failure == "host crash")
			}
			if failure == "crash, and a rejected naming" {
				w.Run(second)
				named := w.stats.NamedHolds
				mustReach(t, w.World, defaultTTL, func() bool { return w.stats.NamedHolds > named })
				w.cfg.OverQuota = 1
				w.Run(10 * ms)
				w.cfg.OverQuota = 0
			}
			w.Run(3 * defaultTTL)
			expectProtected(t, w.World, held)
		})
	}
}
