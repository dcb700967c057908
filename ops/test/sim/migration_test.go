//go:build system

package sim

import (
	"fmt"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// TestMigrationNamesOnlyMovedHolds moves one of a session's 1,000 holds, and then breaks its stream.
func TestMigrationNamesOnlyMovedHolds(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true, NoHistory: true})
	s := w.AddClient().Open(10 * second)
	var grants []*Grant
	for i := range 1000 {
		grants = append(grants, s.Acquire(exclusive(fmt.Sprint("job/", i), Wait)))
	}
	w.Run(10 * second)
	from := w.shardOf("job/0")
	w.propose(&placementv1.BeginMigrationCommand{FromShard: uint32(from), ToShard: uint32(3 - from),
		Names: placement.EncodeSelectors(selectName("job/0")),
		Kind:  placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, Reason: "test", Actor: "test", StartedUnixMs: 1}, nil)
	w.Run(20 * second)
	s.current().c.abort()
	w.Run(70 * second)
	if named := w.stats.NamedHolds; w.shardOf("job/0") == from || named == 0 || named > 3 {
		t.Errorf("moved from shard %d to %d; %d holds were named", from, w.shardOf("job/0"), named)
	}
	for _, g := range grants {
		if !g.Protected() {
			t.Fatalf("%s was lost", g.Req.Name)
		}
	}
}

// TestWaitMigratesToRemovedRegistration moves a queue to a shard that removed the first
// waiter's idle registration without being able to notify its gateway.
func TestWaitMigratesToRemovedRegistration(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true})
	open := func() *Session { return w.AddClient().Open(30 * second) }
	name, s := w.nameIn("x", 1, 0), open()
	held := w.Lock(open(), exclusive(name, 0), 5*second)
	w.Lock(s, exclusive(w.nameIn("y", 2, 0), 0), 5*second).Release()
	first := w.Lock(s, exclusive(name, Wait), second)
	w.Lock(open(), exclusive(name, Wait), second)
	w.Run(30 * second)
	w.Transfer(2, w.Leader(2)%3+1)
	w.Run(w.cfg.ShardLimits.Retention.Idle)
	w.propose(&placementv1.BeginMigrationCommand{FromShard: 1, ToShard: 2,
		Names: placement.EncodeSelectors(selectName(name)),
		Kind:  placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, Reason: "test", Actor: "test", StartedUnixMs: 1}, nil)
	w.Run(10 * second)
	held.Release()
	if !w.Until(15*second, func() bool { return first.State == Held }) || w.shardOf(name) != 2 {
		t.Errorf("the first waiter was not granted the lock in shard %d", w.shardOf(name))
	}
}

// TestMigrationsPreserveHoldsAndWaits merges, isolates and splits shards with held and contended locks. Holds
// and queue order must survive, and freezes must be short.
func TestMigrationsPreserveHoldsAndWaits(t *testing.T) {
	w := scenario(t, Config{Seed: 310, Shards: 3, Gateways: 2, Driver: true, SpanNames: 3})
	w.ownership.healthyFrom = 0
	var held, next, last []*Grant
	for k := range 10 {
		name := w.NameIn(1, k)
		for _, list := range []*[]*Grant{&held, &next, &last} {
			*list = append(*list, w.Lock(w.AddClient().Open(10*second), exclusive(name, Wait), second))
		}
	}
	name := held[0].Req.Name
	h := shard.HashName(name)
	for i, c := range []*placementv1.BeginMigrationCommand{
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, FromShard: 1, ToShard: 2},
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, FromShard: 2, ToShard: 3},
		{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, FromShard: 3, ToShard: 1},
		{
			Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, FromShard: 1,
			Names: []*placementv1.Selector{{Prefix: name, HashFirst: h, HashLast: h}},
		},
		{
			Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: 1,
			Names: []*placementv1.Selector{{HashFirst: 1 << 63, HashLast: 1<<64 - 1, Excluded: []string{name}}},
		},
	} {
		if c.Names == nil {
			c.Names = placement.ShardByID(w.maps.newest, c.FromShard).Owns
		}
		c.Actor, c.BootstrapNode = "simadmin", uint64(w.leader(shard.ID(c.FromShard)).id)
		begun := w.maps.newest.NextOperatorId
		w.faults.proposeWithRetry(0, c)
		if !w.Until(60*second, func() bool {
			return w.maps.newest.NextOperatorId > begun && len(w.maps.newest.Migrations) == 0
		}) {
			t.Fatalf("migration %d: %s; %v", i, w.final.pendingPlacement(), w.problems)
		}
	}
	for _, g := range held {
		if !g.Protected() {
			t.Errorf("%s was lost: %v", g.Req.Name, g.Lost)
		}
	}
	for _, order := range [][2][]*Grant{{held, next}, {next, last}} {
		for i, g := range order[0] {
			waiter := order[1][i]
			g.Release()
			if !w.Until(second, func() bool { return waiter.State == Held }) || waiter.Token <= g.Token {
				t.Fatalf("%s: after token %d, the next waiter has state %d and token %d; want Held with a "+
					"greater token", g.Req.Name, g.Token, waiter.State, waiter.Token)
			}
		}
	}
	if w.stats.MaxFreeze > 300*ms || w.stats.Spans[shard.SpanPurged] < 10 {
		t.Errorf("got %d spans migrated and a longest freeze of %v, want at least 10 and at most 300ms",
			w.stats.Spans[shard.SpanPurged], w.stats.MaxFreeze)
	}
	end(t, w)
}

// TestLargeLockMigrates moves a shared lock with 8,000 holders and values of 1 KB over an RTT of 250 ms. It is frozen
// for longer than the TTL of some holders, who must keep it.
func TestLargeLockMigrates(t *testing.T) {
	cfg := Config{Seed: 1, Regions: 2, Driver: true, NoHistory: true}
	cfg.WANLatency[0][1], cfg.WANLatency[1][0] = 125*ms, 125*ms
	w := scenario(t, cfg)
	request := Request{Name: "us/large", Mode: lockv1.Mode_MODE_SHARED, Value: strings.Repeat("v", 1000), Wait: Wait}
	grants := []*Grant{w.Lock(w.AddClientIn(0).Open(3*second), request, second)}
	for range 40 {
		s := w.AddClientIn(0).Open(10 * second)
		for range 200 {
			grants = append(grants, s.Acquire(request))
		}
		w.Run(100 * ms)
	}
	w.Run(2 * second)
	w.pin(t, "us/", 1)
	w.awaitRehomed(t, 20*second)
	w.Run(10 * second)
	for i, g := range grants {
		if !g.Protected() {
			t.Fatalf("hold %d has state %d: %v", i, g.State, g.Lost)
		}
	}
	if aborted := w.stats.Spans[shard.SpanUnfrozen]; aborted > 0 || len(w.problems) > 0 {
		t.Errorf("%d imports were aborted; problems: %v", aborted, w.problems)
	}
}
