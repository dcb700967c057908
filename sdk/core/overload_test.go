package core

import (
	"fmt"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// The acknowledgement arrived during the stall, and is read just after the timer fires.
func TestStalledProcessKeepsItsGateway(t *testing.T) {
	r := newHarness(t)
	r.renewed(1, nil)
	r.tick(ttl/3, "renew 2")
	r.now += ttl/3 + time.Second
	r.step(func() { r.s.Tick(r.now, &r.out) }, "renew 3")
	r.now += 500 * time.Millisecond
	r.renewed(3, nil)
	r.tick(time.Second)
}

func TestProcessThatIsAlwaysLateFailsOverWithinTheLease(t *testing.T) {
	r := newHarness(t)
	r.renewed(1, nil)
	leaseEnd := r.now + ttl - r.s.Margin()
	for len(r.out.Dial) == 0 {
		r.s.finish(&r.out)
		r.now = r.out.Wake + 2*minStall
		if r.s.Tick(r.now, &r.out); r.now > leaseEnd-500*time.Millisecond {
			t.Fatal("no failover")
		}
	}
}

func TestRenewalsReturnToTheirPhase(t *testing.T) {
	const interval = ttl/3 - ttl/3/16
	s := newHarness(t).s
	s.cfg.RenewPhase = 123_456_789
	want := s.nextRenewal(s.nextRenewal(time.Hour)) % interval
	for start := time.Hour; start < time.Hour+interval; start += 77 * time.Millisecond {
		at := start
		for range 2 {
			next := s.nextRenewal(at)
			if gap := next - at; gap < interval/3 || gap > interval {
				t.Fatalf("from %v: renewals are %v apart", start, gap)
			}
			at = next
		}
		if at%interval != want {
			t.Fatalf("from %v: got phase %v, want %v", start, at%interval, want)
		}
	}
}

func TestOverloadBackoffGrowsToARenewalInterval(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	for i, want := range []time.Duration{200, 400, 800, 1600, 3200, 3333, 3333} {
		r.shed(uint64(i+1), "retrying #1")
		if got := (r.s.retries.next - r.now) / time.Millisecond; got != want {
			t.Fatalf("retry %d: got a backoff of %d ms, want %d", i, got, want)
		}
		r.now = r.s.retries.next
		r.s.Tick(r.now, &r.out)
		r.renewed(r.s.renewals.last, nil)
	}
}

func TestRetriesYieldToLeasesAtRisk(t *testing.T) {
	for name, risk := range map[string]func(*harness){
		"slow renewal": func(r *harness) { r.s.conn.recordAck(&lockv1.RenewedEvent{Number: 1}, r.now+time.Second) },
		"inventory":    func(r *harness) { r.s.shard(1).deferAck(51, r.now) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newHarness(t)
			for seq := uint64(1); seq <= 80; seq++ {
				r.acquire(fmt.Sprint("acquire ", seq))
			}
			for seq := uint64(1); seq <= 80; seq++ {
				r.shed(seq, fmt.Sprint("retrying #", seq))
			}
			r.now += time.Millisecond
			risk(r)
			retriesWithin := func(d time.Duration) (n int) {
				for end := r.now + d; r.now < end; r.now += 10 * time.Millisecond {
					n += r.count("acquire", func() { r.s.Tick(r.now, &r.out) })
				}
				return n
			}
			if retriesWithin(2 * time.Second); len(r.s.retries.queue) != 79 {
				t.Fatalf("%d of 80 acquires were retried, want 1", 80-len(r.s.retries.queue))
			}
			r.now += ttl / 3
			r.s.Tick(r.now, &r.out)
			r.s.shard(1).deferredAcks = nil
			r.renewed(r.s.renewals.last, nil)
			if n := retriesWithin(2 * time.Second); n < 10 {
				t.Errorf("%d retries after the risk has passed, want at least 10", n)
			}
		})
	}
}

func TestCancelsYieldToSlowRenewals(t *testing.T) {
	r := newHarness(t)
	r.holdMany(10 * cancelBatch)
	r.s.conn.congestedUntil = r.now + 2*ttl
	r.now += ttl
	if n := r.count("cancel", func() { r.s.Tick(r.now, &r.out) }); n != 1 {
		t.Errorf("got %d cancels, want 1", n)
	}
}

func TestLargeCancelBacklogYieldsToRejectedAcquires(t *testing.T) {
	for holds, want := range map[uint64]int{4 * cancelBatch: cancelBatch, 10 * cancelBatch: 1} {
		r := newHarness(t)
		r.holdMany(holds)
		r.now += ttl
		r.s.renewals.ackedAt = r.now // the renewals of other shards are on time
		r.s.retries.overloadedUntil = r.now + time.Second
		if n := r.count("cancel", func() { r.s.Tick(r.now, &r.out) }); n != want {
			t.Errorf("%d lost holds: got %d cancels, want %d", holds, n, want)
		}
	}
}

// shed rejects an acquire for overload, with a retry delay of 200 ms.
func (r *harness) shed(seq uint64, want string) {
	r.t.Helper()
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{
		Seq: seq, Reason: lockv1.EndReason_END_REASON_REJECTED,
		Failure: &lockv1.Failure{Code: int32(codes.ResourceExhausted),
			Detail: &lockv1.ErrorDetail{Reason: reason.Overloaded, RetryAfterMs: 200}}}}}, want)
}

// Renewals may be slow for reasons that the session's acquires do not affect.
func TestRetriesYieldOnlyAfterARecentRejection(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.shed(1, "retrying #1")
	r.s.conn.congestedUntil = r.now + time.Hour
	if q := &r.s.retries; !q.yields(r.s, r.now) || q.yields(r.s, r.now+ttl) {
		t.Error("retries must yield for one TTL after a rejection, and no longer")
	}
}

func TestCancelsOfAnUnavailableShardDoNotBlockTheQueue(t *testing.T) {
	r := newHarness(t)
	r.holdMany(10 * cancelBatch)
	r.now += ttl
	r.s.Tick(r.now, &r.out)
	r.now += 2 * time.Second
	r.renewed(r.s.renewals.last, nil)
	r.now += ttl/3 - 2*time.Second
	if n := r.count("cancel", func() { r.s.Tick(r.now, &r.out) }); n != cancelBatch {
		t.Errorf("got %d cancels after the timeout, want %d", n, cancelBatch)
	}
}
