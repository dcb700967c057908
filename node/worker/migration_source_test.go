package worker

import (
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// Half of a shard's names migrate with their holds and waits. Fencing tokens are preserved, and waiters are redirected
// and stay queued.
func TestMigration(t *testing.T) {
	s := newSim(t, 41, 3, 2)
	n := s.waitLeader(1)
	s.waitLeader(2)
	a, b := s.client(1, 60_000), s.client(1, 60_000)
	half := lowerHalf(s.owned(1)[0])
	tokens, waits := map[string]uint64{}, map[string]uint64{}
	for i := range 40 {
		name := s.nameIn(1, i)
		tokens[name] = a.mustAcquire(name)
		b.seq++
		waits[name] = s.send(n, b.stream, 1, b.acquireReq(b.seq, name, 60_000))
	}
	s.run(20 * milli)
	m := s.migrate(7, 1, 2, half)
	m.finish(3 * second)
	if len(m.last.Moved) != 1 || m.last.Moved[0].HashLast != half.HashLast {
		t.Fatalf("unexpected result: %+v", m.last)
	}
	s.checkOwnership()
	moved := 0
	for name, token := range tokens {
		rs := s.responses[waits[name]]
		if !half.Contains(name) {
			if len(rs) != 1 {
				t.Fatalf("%s did not migrate, but its waiter got %v", name, rs)
			}
			continue
		}
		moved++
		if len(rs) != 2 || rs[1].GetFailure().GetDetail().GetReason() != reason.Moved || rs[1].MovedTo != 2 {
			t.Fatalf("waiter for %s got %v, want WAITING and MOVED", name, rs)
		}
		r := s.do(2, 9,
			&nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}).GetDescribe()
		if len(r.GetHolders()) != 1 || r.Holders[0].Token != token || r.Waiters != 1 {
			t.Fatalf("%s at its new shard: %v", name, r)
		}
		if r := s.do(1, 9,
			&nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}); r.MovedTo != 2 {
			t.Fatalf("%s at its old shard: %v", name, r)
		}
	}
	if moved < 10 || moved > 30 || m.last.NamesMoved != uint64(moved) || m.last.Names != uint64(moved) {
		t.Fatalf("%d names moved, %+v", moved, m.last)
	}
	c := n.w.Counters()
	if c.SpansMoved != 1 || c.NamesMoved != uint64(moved) || c.FreezeTimeMax == 0 {
		t.Errorf("unexpected result: %+v", c)
	}
	t.Logf("spans were frozen for %d µs", c.FreezeTimeMax/1000)
	s.checkReplicas()
}

// A deposed leader must not report names as migrated away that its successor has imported, because the
// placement map would record that.
func TestStaleSource(t *testing.T) {
	s := newSim(t, 42, 3, 2)
	n := s.waitLeader(1)
	n.pause()
	s.waitLeader(1)
	s.waitLeader(2)
	names := s.owned(2)
	s.migrate(5, 2, 1, names...).finish(10 * second)

	s.partition(n.id)
	s.net = nil // keep the old leader from learning of the new term
	q := migrationRequest{Migration: 6, To: 2, Names: names}.call(1<<40, 1)
	n.in.Calls = append(n.in.Calls, q)
	n.resume()
	s.run(5 * second)
	if a, ok := s.results[q.ID]; !ok || a.Err == nil {
		t.Errorf("deposed leader returned %+v, want an error", a)
	}
	s.heal()
	s.migrate(6, 1, 2, names...).finish(10 * second)
	s.checkOwnership()
}

// With a one-way delay of 150 ms, each span needs a single Import, and none is retried or aborted. Spans start small
// and grow if the delay is distance. If it is queueing in a busy region, they have their full size.
func TestMigrationToSlowShard(t *testing.T) {
	t.Run("remote", func(t *testing.T) { testMigrationToSlowShard(t, true, 4, 8) })
	t.Run("local", func(t *testing.T) { testMigrationToSlowShard(t, false, 3, 3) })
}

func testMigrationToSlowShard(t *testing.T, remote bool, minSpans, maxSpans uint64) {
	const away, names = 150 * milli, 3000
	s := newSim(t, 43, 3, 2)
	s.waitLeader(1)
	s.waitLeader(2)
	s.stepNet.extraDelay = away
	c := s.client(1, 60_000)
	n, held := s.leader(1), 0
	for i := range names {
		c.seq++
		s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, i), 0))
		if i%500 == 499 {
			s.run(20 * milli)
		}
	}
	s.run(50 * milli)
	held = int(n.w.byShard[1].m.Stats().Holds)
	m := s.migrate(7, 1, 2, s.owned(1)...)
	m.q.Remote = remote
	begun := s.now
	m.finish(30 * second)
	k, steps := n.w.Counters(), s.stepNet.sent
	t.Logf("%d names in %d spans after %d ms; spans were frozen for %d ms at most; steps %v",
		held, k.SpansMoved, (s.now-begun)/milli, k.FreezeTimeMax/uint64(milli), steps)
	if held != names || k.NamesMoved != names || k.SpansUnfrozen > 0 {
		t.Errorf("of %d names %d have moved: %+v", held, k.NamesMoved, k)
	}
	if pause := Time(k.FreezeTimeMax); pause < 4*away || pause > 5*away {
		t.Errorf("spans were frozen for %d ms, %d round trips", pause/milli, pause/(2*away))
	}
	if steps[shard.KindImport] != int(k.SpansMoved) || steps[shard.KindRejectSpan] > 0 ||
		steps[shard.KindBeginMigration] > 3 {
		t.Errorf("%d spans took these steps: %v", k.SpansMoved, steps)
	}
	if k.SpansMoved < minSpans || k.SpansMoved > maxSpans {
		t.Errorf("%d spans", k.SpansMoved)
	}
	s.checkOwnership()
	s.checkReplicas()
}

// A migration loses no hold, so it causes no loss hint, and the registration that it has emptied goes idle.
func TestEmptiedSourceRegistrationGoesIdle(t *testing.T) {
	h := newMigrationFixture(t, 59, 2_000)
	acks := h.watch()
	h.finish(second)
	if v, ok := h.leader(1).w.Machine(1).Lookup(h.c.session); !ok || v.NeedsLease() {
		t.Fatalf("source registration after the migration: %+v, live=%v; want live and empty", v, ok)
	}
	h.run(3 * second)
	if !h.c.live() || len(acks.hints) > 0 {
		t.Errorf("live: %v, loss hints: %v; want true and none", h.c.live(), acks.hints)
	}
}

// A source reports the limit that keeps the destination from importing a span, until a span has moved.
func TestMigrationReportsExceededLimit(t *testing.T) {
	s := newSim(t, 45, 3, 2, func(s *sim) { s.shardLimits.Holds = 1 })
	s.waitLeader(1)
	s.waitLeader(2)
	s.client(1, 60_000).mustAcquire(s.nameIn(1, 0))
	name := s.nameIn(2, 0)
	token := s.client(2, 60_000).mustAcquire(name)
	m := s.migrate(5, 1, 2, s.owned(1)...)
	s.until(5*second, "the limit is reported", func() bool { m.act(); return m.last.ExceededLimit == "holds of 1" })
	s.do(2, 9, &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{
		Name: name, Token: token, Actor: "ann", Reason: "make room",
	}}})
	m.finish(20 * second)
	if m.last.ExceededLimit != "" {
		t.Errorf("after the migration, the exceeded limit is %q", m.last.ExceededLimit)
	}
}

// A cancellation does not wait for the import, which has no time limit while it makes progress.
func TestCancelEndsFreeze(t *testing.T) {
	h := newMigrationFixture(t, 46, 60_000)
	h.freeze()
	h.q.Stop = true
	h.finish(importTimeout / 2)
	h.checkHeldAt(1)
}

// The chunks of an import are progress, but not those that a retry repeats.
func TestMigrationReportsChunks(t *testing.T) {
	h := newMigrationFixture(t, 47, 60_000)
	options, err := proto.Marshal(&lockv1.HoldOptions{Value: strings.Repeat("v", 1000)})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 400 {
		h.c.seq++
		q := h.c.acquireReq(h.c.seq, h.nameIn(1, len(h.names)+i), 0)
		q.GetAcquire().Options = options
		h.request(q)
	}
	h.stepNet.lose = func(st *Call, _ *CallResult) bool { return st.Step.Migration.Chunk > 1 }
	h.until(second, "the first chunk", func() bool { h.act(); return h.last.Chunks == 1 })
	h.until(20*second, "three attempts", func() bool {
		h.act()
		if h.last.Chunks != 1 {
			t.Fatalf("got %v, want one chunk", h.last)
		}
		return h.leader(1).w.Counters().SpansUnfrozen == 3
	})
}
