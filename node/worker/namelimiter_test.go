package worker

import (
	"fmt"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc/codes"
)

// TestNameLimiter charges one hot name and several others at steady rates.
func TestNameLimiter(t *testing.T) {
	const seconds = 5
	for _, c := range []struct {
		desc            string
		hotRate, others int // per ms
		sparse          int // interval between additional acquires of other names, in ms
		queues          int // queueing acquires of the hot name per ms
		behind          bool
		least, most     int // admitted hot acquires per second, after the first second
		queuesLeast     int
	}{
		{desc: "no other load", hotRate: 20, least: 20_000, most: 20_000},
		{desc: "negligible other load", hotRate: 20, sparse: 500, least: 20_000, most: 20_000},
		{desc: "no other load, but a backlog", hotRate: 20, behind: true, least: 1900, most: 2100},
		{desc: "light other load", hotRate: 20, sparse: 50, least: 1900, most: 2100},
		{desc: "heavy other load", hotRate: 20, others: 3, least: 1900, most: 2100},
		{desc: "within the limit", hotRate: 1, others: 3, least: 1000, most: 1000},
		{desc: "limit scales with other load", hotRate: 20, others: 40, least: 9_500, most: 10_500},
		{desc: "queueing acquires", hotRate: 20, others: 3, queues: 1, least: 900, most: 1100, queuesLeast: 1000},
	} {
		var b nameLimiter
		admitted, queued := 0, 0
		for at := range Time(1000 * seconds) {
			now := second + at*milli
			request := func(name uint64, queues bool) bool {
				limit, after := b.charge(now, name, 2000, queues, c.behind)
				if (limit == 0) != (after == 0) || after > time.Duration(maxNameRetryAfter) {
					t.Fatalf("%s: limit %d, again after %v", c.desc, limit, after)
				}
				return limit == 0
			}
			for range c.hotRate {
				if request(1, false) && at >= 1000 {
					admitted++
				}
			}
			for range c.queues {
				if request(1, true) && at >= 1000 {
					queued++
				}
			}
			for i := range c.others {
				if !request(uint64(1000+int(at)*100+i), false) {
					t.Fatalf("%s: another name was rejected", c.desc)
				}
			}
			if c.sparse != 0 && int(at)%c.sparse == 0 && !request(uint64(1000+at), false) {
				t.Fatalf("%s: another name was rejected", c.desc)
			}
		}
		if n := admitted / (seconds - 1); n < c.least || n > c.most {
			t.Errorf("%s: %d a second, want %d to %d", c.desc, n, c.least, c.most)
		}
		if n := queued / (seconds - 1); n < c.queuesLeast {
			t.Errorf("%s: %d queueing acquires per second, want %d", c.desc, n, c.queuesLeast)
		}
		if len(b.names) > maxNameBuckets {
			t.Errorf("%s: %d names are tracked", c.desc, len(b.names))
		}
	}
}

// Retries on one hot name must not delay other names on a shard with limited throughput.
func TestHotNameDoesNotStarveShard(t *testing.T) {
	serve := func(hotRate, limit int) (granted int) {
		s := newSim(t, 3, 3, 1, func(s *sim) {
			s.limits = Limits{BatchCommands: 4, InflightEntries: 2, PendingCommands: 1024, NameAcquires: limit}
		})
		s.waitLeader(1)
		many, others := s.client(1, 600_000), s.client(1, 600_000)
		many.mustAcquire("hot")
		l := s.leader(1)
		sentAt := map[uint64]Time{}
		s.onReply = func(_ *simNode, r Reply) {
			if at, ok := sentAt[r.Response.GetId()]; ok && r.Response.GetAcquire().GetGranted() != nil &&
				s.now-at <= 50*milli {
				granted++
			}
			delete(s.responses, r.Response.GetId())
		}
		for at := range 2000 {
			for range hotRate {
				many.seq++
				q := many.acquireReq(many.seq, "hot", 0)
				q.GetAcquire().Header.FirstIncompleteSeq = many.seq
				s.send(l, many.stream, 1, q)
			}
			others.seq++
			id := s.send(l, others.stream, 1, others.acquireReq(others.seq, fmt.Sprint("other ", at), 0))
			if at >= 1000 { // the hot name has used up its burst
				sentAt[id] = s.now
			}
			s.run(milli)
		}
		s.run(100 * milli)
		return granted
	}
	if n := serve(0, 500); n != 1000 {
		t.Fatalf("without a hot name: %d of 1000 served", n)
	}
	for _, hotRate := range []int{2, 8} {
		if n := serve(hotRate, 500); n != 1000 {
			t.Errorf("with %d hot acquires per ms: %d of 1000 served", hotRate, n)
		}
	}
	if n := serve(8, 1<<30); n > 500 {
		t.Errorf("without the limiter: %d of 1000 served; the test does not overload the shard", n)
	}
}

// A rate-limited acquire gets the limit and a retry delay. Retries of existing waits are exempt.
func TestNameOverLimit(t *testing.T) {
	s := newSim(t, 4, 3, 1, func(s *sim) { s.limits = Limits{NameAcquires: 10} })
	s.waitLeader(1)
	c := s.client(1, 600_000)
	c.mustAcquire("hot")
	if r := c.acquire("hot", 60_000); r.GetAcquire().GetWaiting() == nil {
		t.Fatalf("unexpected result: %v", r)
	}
	waits := c.seq
	for i := range 2 * minCompetingRate {
		c.mustAcquire(fmt.Sprint("other ", i))
	}
	var rejected *lockv1.Failure
	for range 30 {
		if r := c.acquire("hot", 0); r.Failure != nil {
			rejected = r.Failure
		}
	}
	d := rejected.GetDetail()
	if codes.Code(rejected.GetCode()) != codes.ResourceExhausted || d.GetLimitName() != "name_acquires" ||
		d.LimitValue != 10 || d.RetryAfterMs < 20 || d.RetryAfterMs > 1000 {
		t.Fatalf("unexpected result: %v", rejected)
	}
	// The gateway repeats the wait, as after a change of leader.
	if r := s.do(1, c.stream, c.acquireReq(waits, "hot", 60_000)); r.GetAcquire().GetWaiting() == nil {
		t.Errorf("a wait that is known was rejected: %v", r)
	}
	if r := s.do(1, c.stream,
		&nodev1.Request{Op: c.acquireReq(c.seq+1, "hot", 60_000).Op}); r.GetAcquire().GetWaiting() == nil {
		t.Errorf("a queueing acquire was starved by try-locks: %v", r)
	}
	if n := s.leader(1).w.Counters().NameRejected; n == 0 {
		t.Error("NameRejected = 0")
	}
}
