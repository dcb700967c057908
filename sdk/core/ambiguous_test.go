package core

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

func rejectedEvent(seq uint64, code codes.Code, retryMS uint64) *lockv1.SessionEvent {
	f := &lockv1.Failure{
		Code: int32(code), Message: "full", Detail: &lockv1.ErrorDetail{Reason: "DISK_FULL", RetryAfterMs: retryMS},
	}
	return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: seq,
		Reason: lockv1.EndReason_END_REASON_REJECTED, Failure: f}}}
}

// failOver breaks the current stream and expects acquire 1 to be resent on the next.
func (r *harness) failOver() {
	r.t.Helper()
	r.step(func() { r.s.Broken(r.now, 1, nil, &r.out) })
	r.now += ttl / 10
	r.step(func() { r.s.Tick(r.now, &r.out) }, "dial 1")
	r.step(func() { r.s.Connected(r.now, 2, &r.out) }, "resume 2", "renew 2", "acquire 1")
	r.id = 2
}

// If the session or the gateway sent an acquire twice, the rejection of one copy says nothing about the
// other. The seq must be cancelled whether or not the acquire is retried.
func TestAmbiguousRejectionIsCancelled(t *testing.T) {
	for _, again := range []bool{false, true} {
		for _, twice := range []string{"", "by the session", "by the gateway"} {
			r := newHarness(t)
			r.acquire("acquire 1")
			code, ms := codes.ResourceExhausted, uint64(0)
			switch twice {
			case "by the session":
				r.failOver()
			case "by the gateway":
				if !again {
					continue // UNAVAILABLE is always retried
				}
				code = codes.Unavailable
			}
			left := 0
			want := []string{"failed #1"}
			if again {
				ms, left, want = 100, 1, []string{"retrying #1"}
			}
			if twice != "" {
				want = append([]string{"cancel 1"}, want...)
			}
			r.event(rejectedEvent(1, code, ms), want...)
			if twice == "" {
				if n := r.s.Len(); n != left {
					t.Errorf("retry=%v: got %d acquires, want %d", again, n, left)
				}
				continue
			}
			if n := r.s.Len(); n != left+1 {
				t.Errorf("retry=%v, resent %s: got %d acquires, want %d", again, twice, n, left+1)
			}
			r.event(cancelledEvent(1))
			if n := r.s.Len(); n != left {
				t.Errorf("retry=%v, resent %s: got %d acquires after the cancel, want %d", again, twice, n, left)
			}
		}
	}
}

// The rejection of a duplicate is ignored once an inventory has shown the grant.
func TestRejectionAfterInventory(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.failOver()
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: &lockv1.InventoryEvent{Shard: 1,
		Registration: 7, Epoch: 50,
		Holds: []*lockv1.InventoryHold{{Seq: 1, Name: "n", Token: 30}}}}})
	r.event(rejectedEvent(1, codes.Unavailable, 100))
	r.renewed(2, &lockv1.RenewAck{Registration: 7, Epoch: 50}, "granted #1")
}

// A wait's registration ends after the wait was resent. The gateway may register again for the resent copy,
// so the retry must cancel the old seq. A later event for that seq triggers an inventory.
func TestRegistrationEndsAfterResend(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	waiting := func(seq, reg uint64) *lockv1.SessionEvent {
		return &lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_Waiting{
				Waiting: &lockv1.WaitingEvent{Seq: seq, Position: 1, Shard: 1, Registration: reg},
			},
		}
	}
	r.event(waiting(1, 7), "queued #1")
	r.failOver()
	r.event(&lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_RegistrationEnded{
			RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 7},
		},
	},
		"cancel 1", "acquire 2")
	r.event(waiting(1, 8))
	r.event(waiting(2, 8), "queued #1")
	r.event(cancelledEvent(1))
	if n := r.s.Len(); n != 1 {
		t.Fatalf("got %d acquires, want 1", n)
	}
	r.event(waiting(1, 8), "inventory 1")
}

// A resent acquire that fails with BUSY or WAIT_TIMEOUT is also cancelled: after a migration, the original
// request may reach a shard without the cached result and be granted.
func TestAmbiguousFailureIsCancelled(t *testing.T) {
	for _, reason := range []lockv1.EndReason{
		lockv1.EndReason_END_REASON_BUSY, lockv1.EndReason_END_REASON_WAIT_TIMEOUT,
	} {
		r := newHarness(t)
		r.acquire("acquire 1")
		r.failOver()
		r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: 1,
			Reason: reason}}}, "cancel 1", "failed #1")
		r.event(cancelledEvent(1))
		if n := r.s.Len(); n != 0 {
			t.Errorf("%v: got %d acquires after the cancel, want 0", reason, n)
		}
	}
}
