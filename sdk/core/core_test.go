package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// harness drives one session, with the test scripting the server's events.
type harness struct {
	t   *testing.T
	s   *Session
	out Output
	now Time
	id  StreamID
}

const ttl = 10 * time.Second

func newHarness(t *testing.T) *harness {
	r := &harness{t: t, now: time.Hour}
	r.s = New(Config{Client: "c", TTL: ttl, DriftPPM: 21_000, Endpoints: 2, RetryBase: 25 * time.Millisecond,
		RetryMax: time.Second,
		Rand:     func() uint64 { return 0 }}, r.now)
	r.step(func() { r.s.Tick(r.now, &r.out) }, "dial 0")
	r.step(func() { r.s.Connected(r.now, 1, &r.out) }, "open", "renew 1")
	r.id = 1
	r.event(&lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Opened{Opened: &lockv1.OpenedEvent{SessionId: "s", TtlMs: 10_000}},
	})
	return r
}

// step runs f and checks the operations and results that the session outputs.
func (r *harness) step(f func(), want ...string) {
	r.t.Helper()
	r.out.Reset()
	f()
	if got := r.effects(); !slices.Equal(got, want) {
		r.t.Fatalf("at %v: got %q, want %q", r.now-time.Hour, got, want)
	}
}

func (r *harness) effects() (w []string) {
	for _, d := range r.out.Dial {
		w = append(w, fmt.Sprint("dial ", d.Endpoint))
	}
	for _, op := range r.out.Ops {
		switch o := op.Op.(type) {
		case *lockv1.SessionOp_Open:
			w = append(w, "open")
		case *lockv1.SessionOp_Resume:
			w = append(w, fmt.Sprint("resume ", o.Resume.StreamGen))
		case *lockv1.SessionOp_Renew:
			w = append(w, fmt.Sprint("renew ", o.Renew.Number))
		case *lockv1.SessionOp_Acquire:
			w = append(w, fmt.Sprint("acquire ", o.Acquire.Seq))
		case *lockv1.SessionOp_Cancel:
			w = append(w, fmt.Sprint("cancel ", o.Cancel.Seq))
		case *lockv1.SessionOp_Release:
			w = append(w, fmt.Sprint("release ", o.Release.Seq, " ", o.Release.Token))
		case *lockv1.SessionOp_Inventory:
			w = append(w, strings.TrimSpace("inventory "+strings.Trim(fmt.Sprint(o.Inventory.Shards), "[]")))
		case *lockv1.SessionOp_Close:
			w = append(w, "close")
		}
	}
	for _, x := range r.out.Results {
		s := [...]string{"", "granted", "failed", "queued", "retrying", "suspect", "lost", "released"}[x.Kind] +
			fmt.Sprint(" #", x.ID)
		if x.Kind == ResultLost {
			s += fmt.Sprint(" ", int(x.Lost))
		}
		if x.Kind == ResultReleased && x.Failure != nil {
			s += " rejected"
		}
		w = append(w, s)
	}
	return w
}

func (r *harness) event(e *lockv1.SessionEvent, want ...string) {
	r.t.Helper()
	r.step(func() {
		r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{e}}, &r.out)
	}, want...)
}

func (r *harness) acquire(want ...string) {
	r.t.Helper()
	r.step(func() {
		r.s.Acquire(r.now, Request{Name: "n", Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: time.Hour}, &r.out)
	}, want...)
}

func (r *harness) granted(seq, token uint64, lease time.Duration, reg uint64, want ...string) {
	r.t.Helper()
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Granted{Granted: &lockv1.GrantedEvent{Seq: seq,
		Token:   token,
		LeaseMs: uint64(lease / time.Millisecond), Shard: 1, Registration: reg, Epoch: 50}}}, want...)
}

func (r *harness) renewed(number uint64, c *lockv1.RenewAck, want ...string) {
	r.t.Helper()
	e := &lockv1.RenewedEvent{Number: number}
	if c != nil {
		c.Shard = 1
		e.Acks = []*lockv1.RenewAck{c}
	}
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Renewed{Renewed: e}}, want...)
}

// tick advances the clock by d and checks the output of Tick. The timers that it skips do not count as a stall.
func (r *harness) tick(d time.Duration, want ...string) {
	r.t.Helper()
	r.now += d
	r.s.wakeAt = 0
	r.step(func() { r.s.Tick(r.now, &r.out) }, want...)
}

func lostEvent(epoch, seq, token uint64) *lockv1.EpochEvent {
	return &lockv1.EpochEvent{
		Epoch: epoch, Kind: &lockv1.EpochEvent_Lost{
			Lost: &lockv1.LostHold{Name: "n", Seq: seq, Token: token, Reason: lockv1.LostReason_LOST_REASON_FORCED},
		},
	}
}

func TestLeaseStartsAtSendTime(t *testing.T) {
	r := newHarness(t)
	sent := r.now
	r.acquire("acquire 1")
	r.now += 2 * time.Second // a slow response
	r.granted(1, 7, 8*time.Second, 5, "renew 2", "granted #1")
	a := r.s.bySeq[1]
	margin := 210*time.Millisecond + 50*time.Millisecond
	if got := r.s.deadline(a); got != sent+8*time.Second-margin {
		t.Fatalf("deadline %v after sending", got-sent)
	}
	r.renewed(1, &lockv1.RenewAck{Registration: 5, Epoch: 50})
	if got := r.s.deadline(a); got != sent+ttl-margin {
		t.Fatalf("deadline %v after the renewal", got-sent)
	}
	// A new registration ends the old one. The hold may have migrated, so it keeps its lease.
	r.renewed(1, &lockv1.RenewAck{Registration: 6, Epoch: 60})
	if got := r.s.deadline(a); got != sent+ttl-margin || !a.isDetached() {
		t.Fatalf("deadline %v after its registration ended", got-sent)
	}
}

// A grant after a wait has a shortened lease. Its renewal must leave as much time for a failover as any other (P12).
func TestShortGrantIsRenewedEarly(t *testing.T) {
	r := newHarness(t)
	r.renewed(1, nil)
	r.acquire("acquire 1")
	r.now += 1500 * time.Millisecond
	r.granted(1, 7, 8500*time.Millisecond, 5, "granted #1")
	if left := r.s.leaseEnd(r.s.bySeq[1]) - r.s.renewAt; left < ttl*2/3 {
		t.Errorf("the renewal is due %v before the end of the lease, want at least two thirds of %v", left, ttl)
	}
}

func TestLocalLossCancelsAndIsFinal(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.now += ttl - 261*time.Millisecond // pause until 1 ms before the deadline
	r.step(func() { r.s.Tick(r.now, &r.out) }, "dial 1", "renew 2", "suspect #1")
	r.now += 2 * time.Millisecond // the buffered ack is read after the deadline
	r.renewed(2, &lockv1.RenewAck{Registration: 5, Epoch: 50}, "cancel 1", "lost #1 1")
	r.granted(1, 7, ttl, 5) // a duplicate changes nothing
	r.event(cancelledEvent(1))
	if r.s.FirstIncompleteSeq() != 2 || r.s.Len() != 0 {
		t.Fatal(r.s.FirstIncompleteSeq(), r.s.Len())
	}
}

func TestLostBeforeItsGrant(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.renewed(1, &lockv1.RenewAck{Registration: 5, Epoch: 51, Events: []*lockv1.EpochEvent{lostEvent(51, 1, 7)}},
		"acquire 2")
	r.granted(1, 7, ttl, 5, "inventory 1") // a grant for an ended seq may be an orphan
	r.granted(2, 8, ttl, 5, "granted #1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Lost{Lost: &lockv1.LostEvent{Shard: 1, Registration: 5,
		Epoch: 52,
		Hold:  lostEvent(52, 2, 8).GetLost()}}}, "lost #1 5")
	// The ack repeats a loss that was already reported.
	r.renewed(1, &lockv1.RenewAck{Registration: 5, Epoch: 52, Events: []*lockv1.EpochEvent{lostEvent(52, 2, 8)}})
}

func TestExpiredGrantIsNotDelivered(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, 0, 5)
	r.tick(ttl/10, "renew 2") // earlier than the regular interval
	r.renewed(2, &lockv1.RenewAck{Registration: 5, Epoch: 50}, "granted #1")

	r = newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, 0, 5)
	for i := range uint64(20) {
		r.now += ttl / 20
		r.out.Reset()
		r.s.Tick(r.now, &r.out)
		r.s.Frame(r.now, r.id,
			&lockv1.SessionResponse{Events: []*lockv1.SessionEvent{{Event: &lockv1.SessionEvent_Renewed{
				Renewed: &lockv1.RenewedEvent{Number: r.s.renewals.last}}}}}, &r.out)
		if w := strings.Join(r.effects(), ","); i == 19 && !strings.Contains(w, "cancel 1,acquire 2") ||
			i < 19 && strings.Contains(w, "cancel") {
			t.Fatal(i, w)
		}
	}
}

func TestEventsDroppedNeedTheInventory(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.now += 2 * time.Second
	r.renewed(1, &lockv1.RenewAck{Registration: 5, Epoch: 90, EventsDropped: true}, "inventory 1") // of this shard only
	if r.s.shards[1].renewed {
		t.Fatal("lease extended before the inventory")
	}
	r.now++
	inv := &lockv1.InventoryEvent{
		Shard: 1, Registration: 5, Epoch: 90, Holds: []*lockv1.InventoryHold{{Seq: 1, Name: "n", Token: 7}},
	}
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: inv}})
	r.renewed(1, &lockv1.RenewAck{Registration: 5, Epoch: 90})
	if !r.s.shards[1].renewed {
		t.Fatal("lease not extended after the inventory")
	}
}

func TestInventoryReconciles(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.acquire("acquire 2")
	r.now++
	r.step(func() { r.s.Cancel(r.now, 2, &r.out) }, "cancel 2")
	r.event(cancelledEvent(2))
	r.step(func() { r.s.Broken(r.now, 1, nil, &r.out) })
	r.tick(10*time.Millisecond, "dial 1")
	r.id = 2
	r.step(func() { r.s.Connected(r.now, 2, &r.out) }, "resume 2", "renew 2")
	inv := &lockv1.InventoryEvent{
		Shard: 1, Registration: 5, Epoch: 90, Holds: []*lockv1.InventoryHold{
			{Seq: 2, Name: "n", Token: 8}, {Seq: 99, Name: "z", Token: 9},
		},
	}
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: inv}}, "release 2 8", "lost #1 4")
}

func TestReleaseIsRetriedUntilAcked(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.step(func() { r.s.Release(r.now, 1, &r.out) }, "release 1 7")
	busy := &lockv1.Failure{Code: 14, Detail: &lockv1.ErrorDetail{RetryAfterMs: 100}}
	released := func(f *lockv1.Failure) *lockv1.SessionEvent {
		return &lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_Released{Released: &lockv1.ReleasedEvent{Seq: 1, Failure: f}},
		}
	}
	r.event(released(busy))
	r.tick(101*time.Millisecond, "release 1 7")
	r.step(func() { r.s.Broken(r.now, 1, nil, &r.out) })
	r.tick(10*time.Millisecond, "dial 1")
	r.id = 2
	r.step(func() { r.s.Connected(r.now, 2, &r.out) }, "resume 2", "renew 2", "release 1 7")
	r.event(released(nil), "released #1")
	r.event(released(nil))
}

// The watermark passes delivered holds and stops at acquires that may still be retried.
func TestFirstIncompleteSeqPassesHolds(t *testing.T) {
	r := newHarness(t)
	below := func(want uint64) {
		t.Helper()
		if got := r.s.FirstIncompleteSeq(); got != want {
			t.Fatalf("got first incomplete seq %d, want %d", got, want)
		}
	}
	r.acquire("acquire 1")
	below(1)
	r.granted(1, 7, ttl, 5, "granted #1")
	below(2)
	r.acquire("acquire 2")
	r.acquire("acquire 3")
	r.granted(3, 8, ttl, 5, "granted #3")
	below(2)
	r.granted(2, 9, 0, 5) // no lease left, so it is undelivered and may be retried
	below(2)
	r.tick(ttl/10, "renew 2")
	r.renewed(2, &lockv1.RenewAck{Registration: 5, Epoch: 50}, "granted #2")
	below(4)
}

func TestRejectionsAreRetriedWithTheirDelay(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	end := func(seq uint64, code int32, ms uint64) *lockv1.SessionEvent {
		return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: seq,
			Reason:  lockv1.EndReason_END_REASON_REJECTED,
			Failure: &lockv1.Failure{Code: code, Detail: &lockv1.ErrorDetail{RetryAfterMs: ms}}}}}
	}
	r.event(end(1, 8, 200), "retrying #1")
	r.tick(199 * time.Millisecond)
	r.tick(2*time.Millisecond, "acquire 2")
	r.event(end(2, 14, 0), "cancel 2", "retrying #1") // UNAVAILABLE is ambiguous
	r.event(cancelledEvent(2))
	r.tick(time.Second, "acquire 3")
	r.event(end(3, 8, 0), "failed #1")
	if r.s.FirstIncompleteSeq() != 4 {
		t.Fatal(r.s.FirstIncompleteSeq())
	}
}

func TestLockDelayDefersCancel(t *testing.T) {
	r := newHarness(t)
	r.step(func() {
		r.s.Acquire(r.now, Request{Name: "n", Mode: lockv1.Mode_MODE_EXCLUSIVE, LockDelay: 3 * time.Second,
			MaxHold: time.Second}, &r.out)
	}, "acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.renewed(1, &lockv1.RenewAck{Registration: 5, Epoch: 50})
	r.tick(time.Second, "lost #1 2")
	r.tick(3*time.Second-1, "renew 2")
	r.tick(1, "cancel 1")
}

// An inventory is applied when its last part arrives. An incomplete one is discarded.
func TestInventoryInParts(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.acquire("acquire 2")
	r.granted(2, 8, ttl, 5, "granted #2")
	r.now++
	r.step(func() { r.s.Broken(r.now, 1, nil, &r.out) })
	r.tick(10*time.Millisecond, "dial 1")
	r.id = 2
	r.step(func() { r.s.Connected(r.now, 2, &r.out) }, "resume 2", "renew 2")
	part := func(epoch uint64, n uint32, more bool, seqs ...uint64) *lockv1.SessionEvent {
		e := &lockv1.InventoryEvent{Shard: 1, Registration: 5, Epoch: epoch, Part: n, More: more}
		for _, q := range seqs {
			e.Holds = append(e.Holds, &lockv1.InventoryHold{Seq: q, Name: "n", Token: q + 6})
		}
		return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: e}}
	}
	r.event(part(90, 0, true, 1, 2)) // its leader fails before the last part
	r.event(part(91, 0, true, 1))
	r.event(part(91, 2, true, 50)) // out of order
	r.event(part(91, 1, false, 50))
	if a := r.s.bySeq[2]; a == nil || a.phase != phaseHeld {
		t.Fatal("an inventory with a missing part was applied")
	}
	r.event(part(91, 0, true, 1))
	r.event(part(91, 1, true))
	r.event(part(91, 2, false, 60), "lost #2 4")
	if a := r.s.bySeq[1]; a == nil || a.phase != phaseHeld {
		t.Fatal("the hold listed in the first part was lost")
	}
}

func cancelledEvent(seq uint64) *lockv1.SessionEvent {
	return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Cancelled{Cancelled: &lockv1.CancelledEvent{Seq: seq}}}
}
