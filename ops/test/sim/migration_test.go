package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// TestMigrationListsOnlyMovedHolds moves one of a session's 1,000 holds, and then resumes the session.
func TestMigrationListsOnlyMovedHolds(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true, NoHistory: true})
	s := w.AddClient().Open(10 * second)
	var grants []*Grant
	for i := range 1000 {
		grants = append(grants, s.Acquire(exclusive(fmt.Sprint("job/", i), Wait)))
	}
	w.Run(10 * second)
	listed := 0
	w.onFrame = func(frame any) {
		response, _ := frame.(*lockv1.SessionResponse)
		for _, e := range response.GetEvents() {
			listed += len(e.GetInventory().GetHolds()) + len(e.GetInventory().GetDelta().GetScope())
		}
	}
	from := w.shardOf("job/0")
	w.propose(placement.BeginMigration{From: uint32(from), To: uint32(3 - from), Names: selectName("job/0"),
		Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, Reason: "test", By: "test", StartedUnixMS: 1}, nil)
	w.Run(20 * second)
	s.cur.c.abort()
	w.Run(70 * second)
	if w.shardOf("job/0") == from || listed == 0 || listed > 10 {
		t.Errorf("moved from shard %d to %d; inventories had %d entries", from, w.shardOf("job/0"), listed)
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
	w.Run(shard.LeaveAfter)
	w.propose(placement.BeginMigration{From: 1, To: 2, Names: selectName(name),
		Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, Reason: "test", By: "test", StartedUnixMS: 1}, nil)
	w.Run(10 * second)
	held.Release()
	if !w.Until(15*second, func() bool { return first.State == Held }) || w.shardOf(name) != 2 {
		t.Errorf("the first waiter was not granted the lock in shard %d", w.shardOf(name))
	}
}
