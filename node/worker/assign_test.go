package worker

import (
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Leaders apply an assignment even during a migration. It survives restarts and applies only once, so it does
// not undo later migrations.
func TestAssignment(t *testing.T) {
	h := newMigrationFixture(t, 44, 60_000)
	d := h.client(1, 60_000)
	d.seq++
	wait := h.send(h.leader(1), d.stream, 1, d.acquireReq(d.seq, h.names[0], 60_000))
	h.freeze()
	acks := h.watch()
	all := slices.Concat(h.owned(1), h.owned(2))

	placed := *h.placed
	placed.Generation, placed.Shards = placed.Generation+1, slices.Clone(placed.Shards)
	for i := range placed.Shards {
		switch s := &placed.Shards[i]; s.Shard {
		case 1:
			s.Assign = &shard.Migration{ID: 9, CompletedBelow: 9, Peer: 2}
		case 2:
			s.Assign = &shard.Migration{ID: 9, CompletedBelow: 9, Peer: 1, Owns: all, Floor: 1 << 40}
		}
	}
	h.placed = &placed
	h.stepNet.lose = nil
	h.until(5*second, "both shards apply the assignment", func() bool {
		return h.leader(1).w.byShard[1].m.CompletedBelow() == 10 && h.leader(2).w.byShard[2].m.CompletedBelow() == 10
	})
	h.run(second)
	check := func() {
		t.Helper()
		h.checkOwnership()
		if len(h.owned(1)) > 0 {
			t.Fatalf("the lost shard owns %v", h.owned(1))
		}
	}
	check()
	if rs := h.responses[wait]; len(rs) == 0 || rs[len(rs)-1].MovedTo != 2 {
		t.Errorf("waiter got %v, want MOVED to shard 2", rs)
	}
	if holder, waiter := acks.hints[h.c.stream], acks.hints[d.stream]; holder != 1 || waiter != 0 {
		t.Errorf("the holder got %d loss hints and the waiter %d, want 1 and 0", holder, waiter)
	}
	e := h.client(2, 60_000)
	for i, name := range h.names {
		if token := e.mustAcquire(name); token < 1<<40 {
			t.Errorf("%s: token went from %d to %d, want at least 2^40", name, h.held[i], token)
		}
		if r := h.do(1, 9,
			&nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}); r.MovedTo != 2 {
			t.Errorf("%s at its old shard: %v", name, r)
		}
	}
	for _, n := range h.nodes {
		n.restart()
	}
	h.waitLeader(1)
	h.waitLeader(2)
	h.run(2 * second)
	check()
	back := h.migrate(10, 2, 1, lowerHalf(all[0]))
	back.finish(10 * second)
	h.leader(1).crash() // the next leader also sees the old assignment
	h.waitLeader(1)
	h.run(2 * second)
	if len(h.owned(1)) != 1 {
		t.Errorf("after migrating back, shard 1 owns %v, want one selector", h.owned(1))
	}
	h.checkOwnership()
}

// A frozen span's destination is permanently lost and the names are assigned to the source. The source must
// then be able to migrate them to a third shard.
func TestMigrationAfterAnAssignment(t *testing.T) {
	for _, lost := range []bool{false, true} {
		s := newSim(t, 44, 3, 3)
		for i := range 3 {
			s.waitLeader(shard.ID(i + 1))
		}
		c := s.client(1, 60_000)
		for i := range 5 {
			c.mustAcquire(s.nameIn(1, i))
		}
		all := s.owned(1)
		m := s.migrate(5, 1, 2, all...)
		s.stepNet.lose = func(st *Call, _ *CallResult) bool { return st.Step.Kind == shard.KindImport }
		s.until(2*second, "a frozen span", func() bool {
			m.act()
			return len(s.leader(1).w.byShard[1].m.FrozenSpans()) > 0
		})
		s.stepNet.lose = func(st *Call, _ *CallResult) bool { return st.Shard == 2 } // shard 2 is lost
		for end := s.now + 5*second; s.now < end; s.run(milli) {
			m.act()
		}
		placed := *s.placed
		placed.Generation, placed.Shards = placed.Generation+1, slices.Clone(placed.Shards)
		for i := range placed.Shards {
			if p := &placed.Shards[i]; p.Shard == 1 {
				p.Assign = &shard.Migration{ID: 9, CompletedBelow: 9, Peer: 2, Owns: all}
			}
		}
		s.placed = &placed
		s.until(5*second, "the assignment applies", func() bool {
			return s.leader(1).w.byShard[1].m.CompletedBelow() == 10
		})
		if !lost {
			s.stepNet.lose = nil
		}
		s.run(10 * second)
		next := s.migrate(10, 1, 3, lowerHalf(all[0]))
		begun := s.now
		for s.now < begun+10*second && !next.act() {
			s.run(milli)
		}
		if !next.last.Completed {
			t.Errorf("destination lost=%v: next migration is stuck at %+v, call %+v",
				lost, next.last, s.leader(1).w.byShard[1].leader.source.call)
		}
	}
}

// A returning shard must not renew holds that a promotion has discarded while its assignment is being committed.
func TestNoRenewalBeforeAssignment(t *testing.T) {
	h := newMigrationFixture(t, 45, 60_000)
	acks, leader := h.watch(), h.leader(1)
	for _, n := range h.nodes {
		n.syncTime = 500 * milli
	}
	placed := *h.placed
	placed.Generation, placed.Shards = placed.Generation+1, slices.Clone(placed.Shards)
	i := slices.IndexFunc(placed.Shards, func(s PlacedShard) bool { return s.Shard == 1 })
	placed.Shards[i].Assign = &shard.Migration{ID: 9, CompletedBelow: 9, Peer: 2}
	h.placed = &placed
	r := leader.w.byShard[1]
	h.until(5*second, "the leader has the assignment", r.awaitsAssignment)
	before := acks.byNode[leader.id]
	h.c.renew(leader)
	h.run(400 * milli)
	if !r.awaitsAssignment() || acks.byNode[leader.id] != before {
		t.Errorf("pending: %t, acks: %d; want true and 0", r.awaitsAssignment(), acks.byNode[leader.id]-before)
	}
}
