package worker

import (
	"fmt"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

func fastReq(verb fast.Verb, name string, token uint64) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Fast{Fast: &nodev1.Fast{
		Verb: uint32(verb), Name: name, Token: token, TtlMs: 60_000, Client: "fast"}}}
}

func (s *sim) expectFast(id shard.ID, verb fast.Verb, name string, token uint64, ok bool) {
	s.t.Helper()
	r := s.do(id, 9, fastReq(verb, name, token))
	for end := s.now + 5*second; reason.Of(r.Failure) == reason.Frozen && s.now < end; {
		r = s.do(id, 9, fastReq(verb, name, token))
	}
	if r.Failure != nil || r.GetFast().Ok != ok {
		s.t.Fatalf("%v of %s with token %d: %v, want ok %v", verb, name, token, r, ok)
	}
}

func TestFastOperationsWriteNothing(t *testing.T) {
	s := newSim(t, 61, 3, 1)
	n := s.waitLeader(1)
	s.run(second)
	before, _ := n.w.Status(1)
	reads := n.w.Counters().ReadIndexRounds
	for i := range 250 {
		for _, verb := range []fast.Verb{fast.Acquire, fast.Extend, fast.Describe, fast.Release} {
			s.expectFast(1, verb, fmt.Sprint(i), 1, true)
		}
	}
	s.expectFast(1, fast.Acquire, "expires", 1, true)
	s.run(61 * second)
	after, _ := n.w.Status(1)
	if after.LastIndex != before.LastIndex || after.Sessions != 0 || n.w.Counters().ReadIndexRounds != reads {
		t.Errorf("%d entries, %d registrations and %d ReadIndex rounds, want none",
			after.LastIndex-before.LastIndex, after.Sessions, n.w.Counters().ReadIndexRounds-reads)
	}
	if n.w.fastBudget.Bytes.Used() != 0 {
		t.Errorf("expired locks use %d bytes", n.w.fastBudget.Bytes.Used())
	}
}

func TestFastOperationsIgnoreStrictHolds(t *testing.T) {
	s := newSim(t, 62, 3, 1)
	n := s.waitLeader(1)
	s.expectFast(1, fast.Acquire, "x", 1, true)
	c := s.client(1, 1_000)
	token := c.mustAcquire("x")
	s.expectFast(1, fast.Extend, "x", token, false)
	s.expectFast(1, fast.Release, "x", token, false)
	if !n.w.Machine(1).CheckToken("x", shard.Token(token)) {
		t.Fatal("a fast operation ended the strict hold")
	}
	s.expectFast(1, fast.Release, "x", 1, true)
	for range 8 {
		s.expectFast(1, fast.Acquire, "x", token, true)
		s.run(200 * milli)
	}
	if c.live() {
		t.Error("fast operations renewed the strict hold")
	}
}

func TestFastLocksAreDroppedOnFailover(t *testing.T) {
	s := newSim(t, 63, 3, 1)
	old := s.waitLeader(1)
	s.expectFast(1, fast.Acquire, "x", 1, true)
	s.partition(old.id)
	s.run(5 * second)
	id := s.send(old, 9, 1, fastReq(fast.Extend, "x", 1))
	s.run(10 * milli)
	if reason.Of(s.responses[id][0].Failure) != reason.NotLeader || old.w.fastBudget.Locks != 0 {
		t.Errorf("the partitioned leader responded with %v and uses %+v", s.responses[id], old.w.fastBudget)
	}
	s.expectFast(1, fast.Extend, "x", 1, false)
	s.expectFast(1, fast.Acquire, "x", 2, true)
}

// A hold must not reappear when its name migrates back, and holds of other names must survive.
func TestFastLocksAreDroppedOnMigration(t *testing.T) {
	s := newSim(t, 64, 3, 2)
	s.waitLeader(1)
	s.waitLeader(2)
	half := lowerHalf(s.owned(1)[0])
	names := map[bool]string{}
	for i := 0; len(names) < 2; i++ {
		names[half.Contains(s.nameIn(1, i))] = s.nameIn(1, i)
	}
	moves, stays := names[true], names[false]
	s.expectFast(1, fast.Acquire, moves, 1, true)
	s.expectFast(1, fast.Acquire, stays, 1, true)
	s.migrate(7, 1, 2, half).finish(3 * second)
	if r := s.do(1, 9, fastReq(fast.Extend, moves, 1)); r.MovedTo != 2 {
		t.Fatalf("extend at the source: %v", r)
	}
	s.expectFast(2, fast.Extend, moves, 1, false)
	s.expectFast(2, fast.Acquire, moves, 2, true)
	s.migrate(8, 2, 1, half).finish(3 * second)
	s.expectFast(1, fast.Extend, moves, 1, false)
	s.expectFast(1, fast.Extend, stays, 1, true)
}

func TestFastLocksAreBounded(t *testing.T) {
	s := newSim(t, 65, 3, 1)
	s.waitLeader(1).w.fastBudget.Bytes.Capacity = 200
	s.expectFast(1, fast.Acquire, "x", 1, true)
	if f := s.do(1, 9, fastReq(fast.Acquire, "y", 1)).Failure; f.GetDetail().GetLimitName() != "fast_lock_bytes" {
		t.Errorf("acquire beyond the limit: %v", f)
	}
}

// A backlog of fast acquires delays neither another account's acquire nor its own account's extend, and is served.
func TestFastBacklogDelaysOnlyItsOwnAcquires(t *testing.T) {
	s := newSim(t, 66, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 1_000)
	n.w.cfg.Limits.StepRequests = 4
	var last uint64
	const flood = 16384
	for i := range flood {
		last = c.sendAs(n, "flood", fastReq(fast.Acquire, fmt.Sprint(i), 1))
	}
	extend := c.sendAs(n, "flood", fastReq(fast.Extend, "0", 1))
	c.mustAcquire("strict")
	if backlog := n.w.Backlog(); backlog < flood/2 || backlog == flood || len(s.responses[extend]) == 0 {
		t.Fatalf("after the strict grant, %d fast acquires are queued; the extend got %v", backlog, s.responses[extend])
	}
	s.until(60*second, "the last response", func() bool { return len(s.responses[last]) > 0 })
	if r := s.responses[last][0]; !r.GetFast().GetOk() {
		t.Errorf("the last fast acquire got %v", r)
	}
}

// A gateway sends its parked fast operations to a new leader at once, together with the strict sessions' requests.
func TestFastOperationsLeaveRoomForReadsAtNewLeader(t *testing.T) {
	for verb, want := range map[fast.Verb]string{
		fast.Extend: reason.ShardOverloaded, fast.Acquire: reason.LimitReached,
	} {
		s := newSim(t, 67, 3, 1)
		n := s.waitLeader(1)
		c, l := s.client(1, 60_000), n.w.byShard[1].leader
		l.reads.budget, l.ready = newQueueBudget(8*requestOverhead), false
		var ids []uint64
		for range 16 {
			ids = append(ids, c.sendAs(n, "fast", fastReq(verb, "x", 1)))
		}
		read := s.send(n, 9, 1, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: "x"}}})
		s.run(10 * milli)
		l.ready = true
		s.run(second)
		if r := s.responses[read][0]; r.Failure != nil {
			t.Fatalf("verb %v: the strict read got %v", verb, r)
		}
		first, last := s.responses[ids[0]][0], s.responses[ids[len(ids)-1]][0]
		if first.Failure != nil || reason.Of(last.Failure) != want {
			t.Errorf("verb %v: first fast operation: %v; last: %v, want %s", verb, first, last, want)
		}
	}
}
