package worker

import (
	"fmt"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc/codes"
)

// TestNameBudget asks for one name at a steady rate, and for others beside it.
func TestNameBudget(t *testing.T) {
	const seconds = 5
	for _, c := range []struct {
		what               string
		fight, others      int // per ms
		sparse             int // or one of another name every so many ms
		queues             int // per ms, of the same name
		behind             bool
		least, most        int // admitted of fight, per second after the first
		queuesLeast, wants int
	}{
		{what: "a lone name", fight: 20, least: 20_000, most: 20_000},
		{what: "with somebody now and then", fight: 20, sparse: 500, least: 20_000, most: 20_000},
		{what: "alone, but the shard is behind", fight: 20, behind: true, least: 1900, most: 2100},
		{what: "with company", fight: 20, sparse: 50, least: 1900, most: 2100},
		{what: "with much company", fight: 20, others: 3, least: 1900, most: 2100},
		{what: "within the limit", fight: 1, others: 3, least: 1000, most: 1000},
		{what: "a small part of a large machine's work", fight: 20, others: 40, least: 9_500, most: 10_500},
		{what: "some queue for it", fight: 20, others: 3, queues: 1, least: 900, most: 1100, queuesLeast: 1000},
	} {
		var b nameBudgets
		admitted, queued, told := 0, 0, time.Duration(0)
		for at := range Time(1000 * seconds) {
			now := second + at*milli
			ask := func(name uint64, queues bool) bool {
				limit, after := b.charge(now, name, 2000, queues, c.behind)
				if (limit == 0) != (after == 0) || after > time.Duration(maxNameTurn) {
					t.Fatalf("%s: limit %d, again after %v", c.what, limit, after)
				}
				told = max(told, after)
				return limit == 0
			}
			for range c.fight {
				if ask(1, false) && at >= 1000 {
					admitted++
				}
			}
			for range c.queues {
				if ask(1, true) && at >= 1000 {
					queued++
				}
			}
			for i := range c.others {
				if !ask(uint64(1000+int(at)*100+i), false) {
					t.Fatalf("%s: another name was rejected", c.what)
				}
			}
			if c.sparse != 0 && int(at)%c.sparse == 0 && !ask(uint64(1000+at), false) {
				t.Fatalf("%s: another name was rejected", c.what)
			}
		}
		if n := admitted / (seconds - 1); n < c.least || n > c.most {
			t.Errorf("%s: %d a second, want %d to %d", c.what, n, c.least, c.most)
		}
		if n := queued / (seconds - 1); n < c.queuesLeast {
			t.Errorf("%s: of those who queue %d a second, want %d", c.what, n, c.queuesLeast)
		}
		if len(b.names) > budgetNames {
			t.Errorf("%s: %d names are known", c.what, len(b.names))
		}
	}
}

// TestFightLeavesRoom: a shard that can commit a certain number of commands a second
// serves the other names as if nobody fought over one.
func TestFightLeavesRoom(t *testing.T) {
	serve := func(fight, limit int) (granted int) {
		s := newSim(t, 3, 3, 1, func(s *sim) {
			s.limits = Limits{BatchCommands: 4, InflightEntries: 2, PendingCommands: 1024, NameAcquires: limit}
		})
		s.waitLeader(1)
		many, others := s.client(1, 600_000), s.client(1, 600_000)
		many.mustAcquire("fought over")
		l := s.leader(1)
		asked := map[uint64]Time{}
		s.onReply = func(_ *simNode, r Reply) {
			if at, ok := asked[r.Response.GetId()]; ok && r.Response.GetAcquire().GetGranted() != nil && s.now-at <= 50*milli {
				granted++
			}
			delete(s.responses, r.Response.GetId())
		}
		for at := range 2000 {
			for range fight {
				many.seq++
				q := many.acquireReq(many.seq, "fought over", 0)
				q.GetAcquire().Header.FirstIncompleteSeq = many.seq
				s.send(l, many.stream, 1, q)
			}
			others.seq++
			id := s.send(l, others.stream, 1, others.acquireReq(others.seq, fmt.Sprint("other ", at), 0))
			if at >= 1000 { // the fight has used its credit up
				asked[id] = s.now
			}
			s.run(milli)
		}
		s.run(100 * milli)
		return granted
	}
	if n := serve(0, 500); n != 1000 {
		t.Fatalf("without a fight %d of 1000 are served", n)
	}
	for _, fight := range []int{2, 8} {
		if n := serve(fight, 500); n != 1000 {
			t.Errorf("beside a fight of %d tries a ms %d of 1000 are served", fight, n)
		}
	}
	if n := serve(8, 1<<30); n > 500 {
		t.Errorf("without budgets %d of 1000 are served: this shard has room for everybody, and the test shows nothing", n)
	}
}

// TestNameOverBudget: the rejection says what to do, and who waits already is known.
func TestNameOverBudget(t *testing.T) {
	s := newSim(t, 4, 3, 1, func(s *sim) { s.limits = Limits{NameAcquires: 10} })
	s.waitLeader(1)
	c := s.client(1, 600_000)
	c.mustAcquire("hot")
	if r := c.acquire("hot", 60_000); r.GetAcquire().GetWaiting() == nil {
		t.Fatalf("%v", r)
	}
	waits := c.seq
	for i := range 2 * nameCompany {
		c.mustAcquire(fmt.Sprint("other ", i))
	}
	var rejected *lockv1.Failure
	for range 30 {
		if r := c.acquire("hot", 0); r.Failure != nil {
			rejected = r.Failure
		}
	}
	d := rejected.GetDetail()
	if codes.Code(rejected.GetCode()) != codes.ResourceExhausted || d.GetLimitName() != "name_acquires" || d.LimitValue != 10 || d.RetryAfterMs < 20 || d.RetryAfterMs > 1000 {
		t.Fatalf("%v", rejected)
	}
	// The gateway repeats the wait, as after a change of leader.
	if r := s.do(1, c.stream, c.acquireReq(waits, "hot", 60_000)); r.GetAcquire().GetWaiting() == nil {
		t.Errorf("a wait that is known was rejected: %v", r)
	}
	if r := s.do(1, c.stream, &nodev1.Request{Op: c.acquireReq(c.seq+1, "hot", 60_000).Op}); r.GetAcquire().GetWaiting() == nil {
		t.Errorf("who queues finds no room beside those who try: %v", r)
	}
	if n := s.leader(1).w.Counters().NameRejected; n == 0 {
		t.Error("nothing was counted")
	}
}
