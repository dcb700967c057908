package worker

import (
	"bytes"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"go.etcd.io/raft/v3/raftpb"
)

// proposer.flush reuses its buffer, so raft must copy proposed data.
func TestProposalsAreCopied(t *testing.T) {
	s := newSim(t, 1, 1, 1)
	r := s.waitLeader(1).w.byShard[1]
	data := []byte("some bytes")
	if err := r.group.Raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(r.group.ID),
		Entries: []*raftpb.Entry{{Data: data}}}); err != nil {
		t.Fatal(err)
	}
	rd := r.group.Raft.Ready()
	got := rd.Entries[len(rd.Entries)-1].GetData()
	data[0] = 'X'
	if !bytes.Equal(got, []byte("some bytes")) {
		t.Fatal("raft keeps the proposer's buffer")
	}
}

// A queue that is full of one account's releases is no reason to reject the commands of another.
func TestReleaseFloodRejectsOnlyItsAccount(t *testing.T) {
	s := newSim(t, 75, 3, 1, func(s *sim) {
		s.limits = Limits{StepRequests: 64, BatchCommands: 1, InflightEntries: 1, PendingCommands: 500}
	})
	n := s.waitLeader(1)
	hostile, victim := s.client(1, 600_000), s.client(1, 600_000)
	token := victim.mustAcquire("held")
	var last uint64
	for range 2000 {
		last = hostile.sendAs(n, "hostile", &nodev1.Request{Op: &nodev1.Request_Release{
			Release: &nodev1.Release{Name: "x", Token: 1}}})
	}
	s.until(second, "a full queue", func() bool { return len(s.responses[last]) > 0 })
	if f := s.responses[last][0].Failure; reason.Of(f) != reason.ShardOverloaded {
		t.Errorf("the cause got %v", f)
	}
	for _, id := range []uint64{
		victim.sendAs(n, "victim", victim.next("b")), victim.sendAs(n, "victim", victim.releaseReq(1, "held", token)),
	} {
		s.until(60*second, "the response", func() bool { return len(s.responses[id]) > 0 })
		if f := s.responses[id][0].Failure; f != nil {
			t.Errorf("the other account got %v", f)
		}
	}
}

// An overloaded shard rejects acquires with a retry delay, still admits releases, and recovers.
func TestFlowControl(t *testing.T) {
	s := newSim(t, 31, 3, 1, func(s *sim) {
		s.limits = Limits{PendingCommands: 100, BatchCommands: 20, InflightEntries: 2}
	})
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	name := s.nameIn(1, 1)
	token := c.mustAcquire(name)
	var ids []uint64
	for range 200 {
		c.seq++
		ids = append(ids, s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, 2), 0)))
	}
	rel := s.send(n, c.stream, 1, c.releaseReq(1, name, token))
	s.run(second)
	rejected := 0
	for _, id := range ids {
		if len(s.responses[id]) != 1 {
			t.Fatalf("request %d: %v", id, s.responses[id])
		}
		if f := s.responses[id][0].Failure; f != nil {
			if d := f.Detail; d.Reason != reason.ShardOverloaded || d.RetryAfterMs == 0 ||
				d.LimitName != "pending_commands" {
				t.Fatalf("unexpected result: %v", f)
			}
			rejected++
		}
	}
	if rejected != 120 { // one account gets four fifths
		t.Errorf("%d acquires rejected, want 120", rejected)
	}
	var first, next nodev1.LoadResponse
	n.w.AddLoad(&first, 0)
	n.w.AddLoad(&next, 0)
	if !first.Overloaded || next.Overloaded {
		t.Errorf("overloaded: %t, then %t; want it in the first report only", first.Overloaded, next.Overloaded)
	}
	if s.responses[rel][0].GetDone() == nil {
		t.Errorf("the release got %v", s.responses[rel])
	}
	p := &n.w.byShard[1].leader.proposer
	if p.pendingCommands != 0 || p.budget.general.Used()+p.budget.lease.Used() != 0 {
		t.Errorf("idle shard has %d pending commands and the budget %+v, want none", p.pendingCommands, p.budget)
	}
}

// Acquires that can only enqueue share entries. Try-locks and acquires that could be granted are not delayed.
func TestEnqueueOnlyAcquiresAreBatched(t *testing.T) {
	s := newSim(t, 35, 3, 1)
	n := s.waitLeader(1)
	name := s.nameIn(1, 0)
	holder, c := s.client(1, 60_000), s.client(1, 60_000)
	holder.mustAcquire(name)
	request := func(waitMS uint64) uint64 {
		c.seq++
		return s.send(n, c.stream, 1, c.acquireReq(c.seq, name, waitMS))
	}
	proposals := func() uint64 { return n.w.Counters().Proposals }
	s.run(100 * milli)

	before := proposals()
	var ids []uint64
	for range 20 {
		ids = append(ids, request(30_000))
		s.run(milli)
		ids = append(ids, s.send(n, c.stream, 1, c.nextPoll(name)))
		s.run(milli)
	}
	s.run(10 * milli)
	if got := proposals() - before; got == 0 || got > 10 {
		t.Errorf("%d entries for 40 acquires that joined a queue within 40 ms", got)
	}
	for i, id := range ids {
		if w := s.responses[id]; len(w) != 1 || w[0].GetAcquire().GetWaiting().GetPosition() != uint64(i) {
			t.Fatalf("acquire %d got %v", i, w)
		}
	}

	before = proposals()
	request(0)
	if n.w.byShard[1].leader.proposer.pendingCommands != 0 {
		t.Fatal("commands are still pending")
	}
	s.run(milli)
	if proposals() == before {
		t.Error("a try-lock was delayed")
	}

	// An acquire of a lock whose release is in flight must not be delayed.
	other := s.nameIn(1, 1)
	token := holder.mustAcquire(other)
	name = other
	s.run(100 * milli)
	s.send(n, holder.stream, 1, holder.releaseReq(holder.seq, other, token))
	s.run(1)
	id, sent := request(30_000), s.now
	s.until(second, "the grant", func() bool { return len(s.responses[id]) > 0 })
	if took := s.now - sent; s.responses[id][0].GetAcquire().GetGranted() == nil || took > 4*milli {
		t.Errorf("after %.1f ms: %v", float64(took)/float64(milli), s.responses[id][0])
	}
}

func TestAgeOfWaitSurvivesFailover(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	old := s.waitLeader(1)
	s.client(1, 600_000).mustAcquire("x")
	c := s.client(1, 600_000)
	c.mustWait(c.nextPoll("x"))
	s.run(96_000 * milli)
	old.crash()
	s.waitLeader(1)
	if q := s.describeNow("x").GetQueue(); len(q) != 1 || Time(q[0].WaitingMs)*milli < 96_000*milli-timeEntryInterval {
		t.Errorf("got the queue %v after a wait of 96 s", q)
	}
}

// A standby can wait for months, and must not keep its shard awake.
func TestLongWaitLogsTimeRarely(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	old := s.waitLeader(1)
	s.client(1, 600_000).mustAcquire("x")
	wait := func() {
		c := s.client(1, 600_000)
		c.mustWait(c.nextPoll("x"))
	}
	wait()
	s.run(300 * second)
	if n := s.entriesDuring(func() { s.run(200 * second) }); n > 11 {
		t.Errorf("%d entries in 200 s, after a wait of 300 s", n)
	}
	wait()
	s.run(32 * second)
	old.crash()
	s.waitLeader(1)
	q := s.describeNow("x").GetQueue()
	if len(q) != 2 || Time(q[1].WaitingMs)*milli < 32*second-timeEntryInterval {
		t.Errorf("got the queue %v, whose second waiter has waited for 32 s", q)
	}
}

func TestAgeOfLongWaitSurvivesFailover(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	old := s.waitLeader(1)
	s.client(1, 600_000).mustAcquire("x")
	c := s.client(1, 600_000)
	c.mustWait(c.nextPoll("x"))
	s.run(500 * second)
	old.crash()
	s.waitLeader(1)
	if q := s.describeNow("x").GetQueue(); len(q) != 1 || q[0].WaitingMs < 475_000 {
		t.Errorf("got the queue %v after a wait of 500 s", q)
	}
}
