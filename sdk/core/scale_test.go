package core

import (
	"fmt"
	"strings"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// count runs f and returns the number of its operations and results of one kind.
func (r *harness) count(kind string, f func()) (n int) {
	r.out.Reset()
	f()
	for _, w := range r.effects() {
		if strings.HasPrefix(w, kind) {
			n++
		}
	}
	return n
}

func (r *harness) frame(e *lockv1.SessionEvent) {
	r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{e}}, &r.out)
}

// holdMany acquires the locks "1" to n under a renewed registration.
func (r *harness) holdMany(n uint64) {
	r.renewed(1, &lockv1.RenewAck{Registration: 5, Epoch: 50})
	for seq := uint64(1); seq <= n; seq++ {
		r.s.Acquire(r.now, Request{Name: fmt.Sprint(seq), NoSuspect: true}, &r.out)
		r.granted(seq, seq, ttl, 5, fmt.Sprint("granted #", seq))
	}
}

func TestIdleSessionHasNoWorkPerLock(t *testing.T) {
	r := newHarness(t)
	r.holdMany(1000)
	for number := uint64(2); number < 60; number++ {
		r.tick(ttl/3, fmt.Sprint("renew ", number))
		if op := r.out.Ops[0].GetRenew(); op.Unchanged != (number > 2) || len(r.s.timers) != 0 {
			t.Fatalf("renewal %v with %d timers", op, len(r.s.timers))
		}
		r.event(&lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: number, Unchanged: true}},
		})
	}
	if r.tick(ttl*2/3, "renew 60"); r.out.Late != 1000 || len(r.s.timers) != 0 {
		t.Errorf("late renewals: %d holds reported, %d timers", r.out.Late, len(r.s.timers))
	}
}

func TestStableChecksumDifferenceResyncs(t *testing.T) {
	r := newHarness(t)
	r.holdMany(1)
	for i, diff := range []int64{3, -4, 0, 7} { // operations in flight
		r.tick(ttl/3, fmt.Sprint("renew ", i+2))
		r.renewed(uint64(i+2), &lockv1.RenewAck{Registration: 5, Epoch: 50, ChecksumDiff: diff})
	}
	r.tick(ttl/3, "renew 6")
	r.renewed(6, &lockv1.RenewAck{Registration: 5, Epoch: 50, ChecksumDiff: 7}, "inventory 1")
}

func TestMassLossCancelsInBatches(t *testing.T) {
	const holds = 10 * cancelBatch
	r := newHarness(t)
	r.holdMany(holds)
	r.now += ttl
	sent := r.count("cancel", func() { r.s.Tick(r.now, &r.out) })
	if sent != 1 || len(r.out.Results) != holds {
		t.Fatalf("without acknowledgements: %d cancels and %d losses", sent, len(r.out.Results))
	}
	ack := &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: r.s.renewals.last}}
	if sent += r.count("cancel", func() { r.frame(&lockv1.SessionEvent{Event: ack}) }); sent != cancelBatch {
		t.Fatalf("after an acknowledgement: %d cancels", sent)
	}
	r.step(func() { r.s.Acquire(r.now, Request{Name: fmt.Sprint(holds)}, &r.out) },
		fmt.Sprint("cancel ", holds), fmt.Sprint("acquire ", holds+1))
	for seq := 1; seq <= holds; seq++ {
		sent += r.count("cancel", func() {
			r.frame(cancelledEvent(uint64(seq)))
		})
		if sent-seq > cancelBatch {
			t.Fatalf("%d cancels in flight", sent-seq)
		}
	}
	if sent != holds-1 || r.s.Len() != 1 {
		t.Errorf("%d cancels sent, %d acquires left", sent+1, r.s.Len())
	}
}

// A large backlog is left to the expiry of its registration for two TTLs, and only then cancelled in batches.
func TestDrainingBacklogCancelsOneAtATime(t *testing.T) {
	r := newHarness(t)
	r.holdMany(10 * cancelBatch)
	r.now += ttl
	r.s.Tick(r.now, &r.out)
	for end := r.now + 2*ttl; r.now <= end; r.now += time.Second {
		r.cancelled(r.s.cancels.batch[0].seq)
		r.frame(ackEvent(r.s.renewals.last, 1, 5, 50, false))
		want := 1
		if r.now == end {
			want = cancelBatch
		}
		if got := len(r.s.cancels.batch); got != want {
			t.Fatalf("%v before the end of the pause: %d cancels in flight, want %d", end-r.now, got, want)
		}
	}
}

func TestOverloadRetriesFollowAdmissions(t *testing.T) {
	r := newHarness(t)
	r.s.Acquire(r.now, Request{Name: "try"}, &r.out)
	r.shed(1, "failed #1")
	for seq := 2; seq <= 100; seq++ {
		r.acquire(fmt.Sprint("acquire ", seq))
	}
	for seq := uint64(2); seq <= 100; seq++ {
		r.shed(seq, fmt.Sprint("retrying #", seq))
	}
	r.acquire("retrying #200") // the retries took the seqs from 101
	r.tick(199 * time.Millisecond)
	r.now += time.Second
	if n := r.count("acquire", func() { r.s.Tick(r.now, &r.out) }); n != 13 {
		t.Fatalf("%d of 100 blocked acquires were retried at once", n)
	}
	r.granted(101, 7, ttl, 5, "acquire 114", "acquire 115", "granted #2")
	r.acquire("acquire 201")
}

func TestIdleSessionDefersItsReconnect(t *testing.T) {
	for _, release := range []bool{false, true} {
		r := newHarness(t)
		r.holdMany(1)
		r.s.cfg.Rand = func() uint64 { return uint64(ttl - 1) }
		r.step(func() { r.s.Broken(r.now, r.id, nil, &r.out) })
		if r.tick(time.Second); release {
			r.s.Release(r.now, 1, &r.out)
			r.tick(0, "dial 1")
		} else {
			r.tick(ttl/3-time.Second, "dial 1")
		}
	}
}

func (r *harness) cancelled(seq uint64) {
	r.frame(cancelledEvent(seq))
}

func TestResumeResendsOneBatchOfCancels(t *testing.T) {
	const cancels = 5 * cancelBatch
	r := newHarness(t)
	for i := range cancels {
		r.s.Cancel(r.now, r.s.Acquire(r.now, Request{Name: fmt.Sprint(i)}, &r.out), &r.out)
	}
	sent := 0
	for range 2 {
		r.s.Broken(r.now, r.id, nil, &r.out)
		r.now, r.id = r.now+time.Millisecond, r.id+1
		r.s.Tick(r.now, &r.out)
		if sent = r.count("cancel", func() { r.s.Connected(r.now, r.id, &r.out) }); sent != cancelBatch {
			t.Fatalf("got %d cancels on resume, want %d", sent, cancelBatch)
		}
	}
	for seq := range uint64(cancels) {
		sent += r.count("cancel", func() { r.cancelled(seq + 1) })
	}
	if sent != cancels {
		t.Errorf("got %d cancels in total, want %d", sent, cancels)
	}
}

func TestAcquiresWaitWhileLostHoldsDrain(t *testing.T) {
	r := newHarness(t)
	r.holdMany(10 * cancelBatch)
	r.now += ttl
	r.s.Tick(r.now, &r.out)
	r.acquire(fmt.Sprint("acquire ", 10*cancelBatch+1)) // no cancel has completed: their shard may be down
	r.cancelled(r.s.cancels.batch[0].seq)
	r.acquire()
	r.tick(pausedPollInterval)
	r.frame(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
		RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5}}})
	r.cancelled(r.s.cancels.batch[0].seq)
	r.tick(pausedPollInterval, fmt.Sprint("acquire ", 10*cancelBatch+2))
}

// If acquires were sent as soon as a gateway responds again, they would extend the registrations of the lost holds.
func TestAcquiresWaitForLostHoldsAfterAnOutage(t *testing.T) {
	r := newHarness(t)
	r.holdMany(10 * cancelBatch)
	r.now += ttl / 3
	r.s.Tick(r.now, &r.out)
	r.now += ttl
	r.s.Tick(r.now, &r.out)
	r.s.Broken(r.now, 2, nil, &r.out)
	r.acquire()
	for end := r.now + 2*ttl; r.now <= end; r.now += 4 * time.Second { // the stream is unreachable between the frames
		want := 0
		if r.now == end {
			want = 1
		}
		r.frame(cancelledEvent(0))
		if n := r.count("acquire", func() { r.s.Tick(r.now+pausedPollInterval, &r.out) }); n != want {
			t.Fatalf("%v before the end of the pause: got %d acquires, want %d", end-r.now, n, want)
		}
	}
}

func TestAcquiresWaitForAnUnresponsiveStream(t *testing.T) {
	r := newHarness(t)
	r.tick(ttl, "dial 1", "renew 2")
	r.s.Broken(r.now, 2, nil, &r.out)
	r.acquire()
	r.acquire()
	r.step(func() { r.s.Cancel(r.now, 1, &r.out) })
	r.renewed(2, nil)
	r.tick(pausedPollInterval, "acquire 2")
}

func TestQueueingDelayAddsNoRenewals(t *testing.T) {
	r := newHarness(t)
	r.now += 3 * time.Second
	r.event(&lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: 1, ElapsedMs: 3000}}})
	if r.s.renewInterval() != ttl/3 {
		t.Errorf("got a renewal every %v, want %v", r.s.renewInterval(), ttl/3)
	}
}

// reconnect breaks the stream and resumes on a new one a second later.
func (r *harness) reconnect() {
	r.s.Broken(r.now, r.id, nil, &r.out)
	r.now, r.id = r.now+time.Second, r.id+1
	r.s.Tick(r.now, &r.out)
	r.s.Connected(r.now, r.id, &r.out)
}

// The first batch is never acknowledged, as if its shard were down.
func TestReconnectsDoNotStarveQueuedCancels(t *testing.T) {
	r := newHarness(t)
	for i := range cancelBatch + 1 {
		r.s.Cancel(r.now, r.s.Acquire(r.now, Request{Name: fmt.Sprint(i)}, &r.out), &r.out)
	}
	for range 10 {
		r.reconnect()
		if r.count(fmt.Sprint("cancel ", cancelBatch+1), func() { r.s.Tick(r.now, &r.out) }) > 0 {
			return
		}
	}
	t.Error("the cancel behind the first batch was not resent within a TTL")
}

func TestEarlierCancelIsNotBacklogProgress(t *testing.T) {
	const holds = 10 * cancelBatch
	r := newHarness(t)
	r.holdMany(holds)
	r.s.Cancel(r.now, 1, &r.out)
	r.reconnect()
	r.cancelled(1)
	r.now += ttl
	r.s.Tick(r.now, &r.out)
	r.acquire(fmt.Sprint("acquire ", holds+1))
}

// Acquires that time out during an outage neither accumulate nor report an earlier overload.
func TestPausedAcquiresThatTimeOut(t *testing.T) {
	r := newHarness(t)
	r.s.retries.failures = 2
	r.tick(ttl, "dial 1", "renew 2")
	r.s.Broken(r.now, 2, nil, &r.out)
	r.acquire()
	for range 100 {
		r.s.Cancel(r.now, r.s.Acquire(r.now, Request{Name: "n", Wait: time.Second}, &r.out), &r.out)
	}
	r.s.Tick(r.now+pausedPollInterval, &r.out)
	if len(r.s.retries.queue) != 1 || len(r.out.Results) != 0 {
		t.Errorf("got %d queued acquires and %d results, want 1 and 0", len(r.s.retries.queue), len(r.out.Results))
	}
}

// The session must leave a gateway that is cut off from the nodes in time, but wait for one that is only slow.
func TestFastResponsesAndFailover(t *testing.T) {
	wait, leave := []string{"renew 3"}, []string{"dial 1", "renew 3"}
	for e, want := range map[*lockv1.FastEvent][]string{
		{Ok: true}: wait,
		{Failure: &lockv1.Failure{Code: int32(codes.ResourceExhausted)}}: wait,
		{Ok: true, External: true}:                                       leave,
		{Failure: &lockv1.Failure{Code: int32(codes.Unavailable)}}:       leave,
	} {
		t.Run(e.String(), func(t *testing.T) {
			r := newHarness(t)
			r.renewed(1, nil)
			r.tick(ttl/3, "renew 2")
			r.now += time.Second
			r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Fast{Fast: e}})
			r.tick(ttl/3-time.Second, want...)
		})
	}
}

// A gateway sends these events when it follows a migration or loses a shard, even if it no longer hears the client.
func TestUnaskedEventsDoNotPostponeFailover(t *testing.T) {
	for name, e := range map[string]*lockv1.SessionEvent{
		"inventory": {Event: &lockv1.SessionEvent_Inventory{
			Inventory: &lockv1.InventoryEvent{Shard: 2, Registration: 1, Epoch: 1},
		}},
		"waiting":         {Event: &lockv1.SessionEvent_Waiting{Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 2}}},
		"repeated report": {Event: &lockv1.SessionEvent_Unreachable{Unreachable: &lockv1.UnreachableEvent{Number: 1}}},
		"repeated ack":    {Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newHarness(t)
			r.renewed(1, nil)
			r.tick(ttl/3, "renew 2")
			r.now += time.Second
			r.event(e)
			r.tick(ttl/3-time.Second, "dial 1", "renew 3")
		})
	}
}

// A gateway acknowledges no renewal during a close, and each failover starts the close again.
func TestSlowCloseGetsMoreTime(t *testing.T) {
	r := newHarness(t)
	r.renewed(1, nil)
	r.step(func() { r.s.Close(r.now, &r.out) }, "close")
	for start, resumedAt := r.now, r.now; r.now-resumedAt < 2*ttl; {
		if r.now += 100 * time.Millisecond; r.now-start > 10*ttl {
			t.Fatalf("none of %d streams lasted for %v", r.id, 2*ttl)
		}
		r.out.Reset()
		if r.s.Tick(r.now, &r.out); len(r.out.Dial) > 0 {
			r.id, resumedAt = r.out.Dial[0].Stream, r.now
			r.s.Connected(r.now, r.id, &r.out)
			r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Resumed{Resumed: &lockv1.ResumedEvent{}}})
			r.renewed(r.s.renewals.last, nil)
		}
	}
}
