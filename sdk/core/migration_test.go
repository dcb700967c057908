package core

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/internal/memservice"
)

func inventoryEvent(shard uint32, reg, epoch uint64, movedTo []uint32, seqsAndTokens ...uint64) *lockv1.SessionEvent {
	e := &lockv1.InventoryEvent{Shard: shard, Registration: reg, Epoch: epoch, MovedToShards: movedTo}
	for i := 0; i < len(seqsAndTokens); i += 2 {
		if token := seqsAndTokens[i+1]; token != 0 {
			e.Holds = append(e.Holds, &lockv1.InventoryHold{Seq: seqsAndTokens[i], Name: "n", Token: token})
		} else {
			e.Waits = append(e.Waits, &lockv1.InventoryWait{Seq: seqsAndTokens[i], Name: "n"})
		}
	}
	return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: e}}
}

func ackEvent(number uint64, shard uint32, reg, epoch uint64, dropped bool) *lockv1.SessionEvent {
	return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: number,
		Acks: []*lockv1.RenewAck{{Shard: shard, Registration: reg, Epoch: epoch, EventsDropped: dropped}}}}}
}

// ackWith returns an ack that includes an inventory.
func ackWith(number uint64, inventory *lockv1.SessionEvent) *lockv1.SessionEvent {
	inv := inventory.GetInventory()
	e := ackEvent(number, inv.Shard, inv.Registration, inv.Epoch, true)
	e.GetRenewed().Acks[0].Inventory = inv
	return e
}

// checkLease checks a hold's lease end and registration.
func (r *harness) checkLease(seq uint64, want Time, reg Registration) {
	r.t.Helper()
	a := r.s.bySeq[seq]
	if got := r.s.deadline(a); got != want-r.s.Margin() || a.reg != reg {
		r.t.Fatalf("a lease of %v under %v, want %v under %v", got+r.s.Margin()-r.now, a.reg, want-r.now, reg)
	}
}

// Acks that include their inventories move a hold and extend its lease without waiting for a further response.
func TestAcksWithInventories(t *testing.T) {
	r := newHarness(t)
	sent := r.now
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.renewed(1, nil)
	r.tick(ttl/3, "renew 2")
	r.event(ackWith(2, inventoryEvent(1, 5, 62, []uint32{2})), "inventory 1 2")
	r.checkLease(1, sent+ttl, Registration{})
	r.event(ackWith(2, inventoryEvent(1, 5, 61, nil, 1, 7))) // an older ack of a retried renewal
	r.checkLease(1, sent+ttl, Registration{})
	r.event(ackWith(2, inventoryEvent(2, 6, 80, nil, 1, 7)))
	r.checkLease(1, r.now+ttl, Registration{2, 6})
}

// A renewal reaches both shards between the freeze and the import, so neither ack lists the hold. One more round trip
// must suffice to extend its lease.
func TestDetachedHoldIsSearchedAtOnce(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.renewed(1, nil)
	r.tick(ttl/3, "renew 2")
	r.event(ackEvent(2, 2, 6, 79, false))
	r.event(ackWith(2, inventoryEvent(1, 5, 62, []uint32{2})), "inventory 1 2")
	r.event(inventoryEvent(2, 6, 80, nil, 1, 7))
	r.checkLease(1, r.now+ttl, Registration{2, 6})
}

// A lock is granted after the renewal was sent, and frozen before its ack. The ack must still extend the other holds,
// since they may be frozen next.
func TestFrozenGrantDoesNotDeferTheAck(t *testing.T) {
	r := newHarness(t)
	sent := r.now
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.renewed(1, nil)
	r.tick(ttl/3, "renew 2")
	r.acquire("acquire 2")
	r.granted(2, 8, ttl, 5, "granted #2")
	r.event(ackWith(2, inventoryEvent(1, 5, 62, []uint32{2}, 1, 7)), "inventory 1 2")
	r.checkLease(1, sent+ttl/3+ttl, Registration{1, 5})
	r.checkLease(2, r.now+ttl, Registration{})
}

// A new leader's ack overtakes responses of the old leader, which predate the freeze of their holds. The source's
// lease must not cover those holds.
func TestResponsesOlderThanInventory(t *testing.T) {
	r := newHarness(t)
	sent := r.now
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.renewed(1, nil)
	r.acquire("acquire 2")
	r.tick(ttl/3, "renew 2")
	r.event(ackWith(2, inventoryEvent(1, 5, 62, []uint32{2})), "inventory 1 2")
	r.granted(2, 8, ttl, 5, "acquire 2")
	r.event(inventoryEvent(1, 5, 61, nil, 1, 7))
	r.tick(minInventoryInterval, "inventory 1 2")
	r.checkLease(1, sent+ttl, Registration{})
}

// A migrated hold keeps its lease and is extended only by the destination, whichever inventory arrives first.
func TestHoldMigrates(t *testing.T) {
	from, to := Registration{1, 5}, Registration{2, 6}
	for _, first := range []string{"source", "destination"} {
		t.Run(first, func(t *testing.T) {
			r := newHarness(t)
			sent := r.now
			r.acquire("acquire 1")
			r.granted(1, 7, ttl, 5, "granted #1")
			r.checkLease(1, sent+ttl, from)
			r.renewed(1, nil)
			r.tick(ttl/3, "renew 2")
			second := r.now
			source, destination := inventoryEvent(1, 5, 62, []uint32{2}), inventoryEvent(2, 6, 80, nil, 1, 7)
			r.event(ackEvent(2, 1, 5, 61, true), "inventory 1")
			if first == "source" {
				r.event(source)
				r.checkLease(1, sent+ttl, Registration{})
				if len(r.out.Moves) != 1 || r.out.Moves[0].Registration.Number != 0 {
					t.Fatalf("got moves %+v, want one that detaches the hold", r.out.Moves)
				}
				r.event(ackEvent(2, 1, 5, 62, false))
				r.checkLease(1, sent+ttl, Registration{})
			}
			r.event(destination)
			if len(r.out.Moves) != 1 || r.out.Moves[0] != (Move{1, nil, to, sent + ttl - r.s.Margin()}) {
				t.Fatalf("got moves %+v, want one to the destination", r.out.Moves)
			}
			if first == "destination" {
				r.event(source)
				r.event(ackEvent(2, 1, 5, 62, false))
			}
			r.checkLease(1, sent+ttl, to)
			r.event(ackEvent(2, 2, 6, 80, false))
			r.checkLease(1, second+ttl, to)
			// A stale source inventory is ignored if it was requested before the destination listed the hold.
			r.s.shards[1].inventoryPending, r.s.shards[1].requestedAt = true, second
			r.event(inventoryEvent(1, 5, 62, nil, 1, 7))
			r.checkLease(1, second+ttl, to)
			r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
				RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5,
					Reason: lockv1.LostReason_LOST_REASON_IDLE, MovedToShards: []uint32{2}}}})
			r.checkLease(1, second+ttl, to)
		})
	}
}

// An ack with dropped events extends the lease only after an inventory of at least its epoch.
func TestAckIsDeferredUntilInventory(t *testing.T) {
	r := newHarness(t)
	sent := r.now
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.renewed(1, nil)
	r.tick(ttl/3, "renew 2")
	second := r.now
	r.event(ackEvent(2, 1, 5, 61, true), "inventory 1")
	r.checkLease(1, sent+ttl, Registration{1, 5})
	r.event(inventoryEvent(1, 5, 60, nil, 1, 7)) // older than the acknowledgement
	r.checkLease(1, sent+ttl, Registration{1, 5})
	r.tick(minInventoryInterval, "inventory 1")
	r.event(inventoryEvent(1, 5, 63, nil, 1, 7))
	r.checkLease(1, second+ttl, Registration{1, 5})
	// A grant that is newer than the dropped events needs no inventory.
	r.event(ackEvent(2, 1, 5, 64, true))
	r.acquire("acquire 2")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Granted{Granted: &lockv1.GrantedEvent{Seq: 2, Token: 9,
		LeaseMs: 9000, Shard: 1,
		Registration: 5, Epoch: 64}}}, "granted #2")
}

// During a continuous migration, inventories that always lag one ack behind must still extend the lease.
func TestSlowInventoriesExtendLeases(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	for end := r.now + 5*ttl; r.now < end; {
		number := r.s.renewals.last
		for r.s.renewals.last == number {
			r.now = max(r.now+1, r.out.Wake)
			r.out.Reset()
			r.s.Tick(r.now, &r.out)
		}
		epoch := 60 + r.s.renewals.last
		r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{
			ackEvent(r.s.renewals.last, 1, 5, epoch, true), inventoryEvent(1, 5, epoch-1, nil, 1, 7)}}, &r.out)
		if a := r.s.bySeq[1]; a == nil || a.phase != phaseHeld || r.s.deadline(a) < r.now+ttl/4 {
			t.Fatalf("%v before the end the hold is %+v", end-r.now, a)
		}
	}
}

// After a long wait, little of a grant's own lease remains, so delivery waits for a renewal ack.
func TestShortLeaseDelaysDelivery(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	sentAt := r.now
	for r.now < sentAt+ttl*3/4 {
		r.now = max(r.now+1, r.out.Wake)
		r.out.Reset()
		r.s.Tick(r.now, &r.out)
		r.s.Frame(r.now, r.id,
			&lockv1.SessionResponse{Events: []*lockv1.SessionEvent{{Event: &lockv1.SessionEvent_Renewed{
				Renewed: &lockv1.RenewedEvent{Number: r.s.renewals.last}}}}}, &r.out)
	}
	r.granted(1, 7, ttl, 5)
	r.tick(ttl/10, fmt.Sprintf("renew %d", r.s.renewals.last+1))
	sent := r.now
	r.event(ackEvent(r.s.renewals.last, 1, 5, 60, false), "granted #1")
	r.checkLease(1, sent+ttl, Registration{1, 5})
}

// A grant whose registration expires before its delivery is retried at once, whatever else has migrated.
func TestUndeliveredGrantIsRetriedAfterExpiry(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl/4, 5)
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
		RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5,
			Reason: lockv1.LostReason_LOST_REASON_EXPIRED, MovedToShards: []uint32{2}}}}, "cancel 1", "acquire 2")
}

// An undelivered grant is delivered once an inventory lists it, even if inventories always lag behind the
// acks.
func TestDeliveryWithSlowInventories(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	step := func(events func() []*lockv1.SessionEvent) {
		for number := r.s.renewals.last; r.s.renewals.last == number; {
			r.now = max(r.now+1, r.out.Wake)
			r.out.Reset()
			r.s.Tick(r.now, &r.out)
		}
		r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: events()}, &r.out)
	}
	for sentAt := r.now; r.now < sentAt+ttl*3/4; {
		step(func() []*lockv1.SessionEvent {
			return []*lockv1.SessionEvent{
				{Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: r.s.renewals.last}}},
			}
		})
	}
	r.granted(1, 7, ttl, 5)
	for start := r.now; r.s.bySeq[1].phase != phaseHeld; {
		step(func() []*lockv1.SessionEvent {
			epoch := 60 + r.s.renewals.last
			return []*lockv1.SessionEvent{
				ackEvent(r.s.renewals.last, 1, 5, epoch, true), inventoryEvent(1, 5, epoch-1, nil, 1, 7),
			}
		})
		if r.now > start+ttl || r.s.bySeq[1] == nil {
			t.Fatalf("not delivered after %v", r.now-start)
		}
	}
}

// REGISTRATION_ENDED for a duplicate sent to an old registration must not complete the release of a hold in a
// live one.
func TestEndedDuplicateDoesNotCompleteRelease(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.step(func() { r.s.Release(r.now, 1, &r.out) }, "release 1 7")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: 1,
		Reason: lockv1.EndReason_END_REASON_REGISTRATION_ENDED}}}, "inventory 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Released{Released: &lockv1.ReleasedEvent{Seq: 1}}},
		"released #1")
}

// A detached hold stays valid and is searched for until its deadline, and is then cancelled.
func TestDetachedHoldEndsWithItsLease(t *testing.T) {
	for how, search := range map[string]string{"list": "inventory 1 2", "end": "inventory 2"} {
		r := newHarness(t)
		r.acquire("acquire 1")
		r.granted(1, 7, ttl, 5, "granted #1")
		start := r.now
		r.now++
		if how == "list" {
			r.s.shards[1].inventoryPending, r.s.shards[1].requestedAt = true, r.now
			r.event(inventoryEvent(1, 5, 61, []uint32{2}), search)
		} else {
			r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
				RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5,
					Reason: lockv1.LostReason_LOST_REASON_EXPIRED, MovedToShards: []uint32{2}}}}, search)
		}
		inventories, lost := 0, Time(0)
		for lost == 0 && r.now < start+2*ttl {
			r.now = max(r.now+1, r.out.Wake)
			r.out.Reset()
			r.s.Tick(r.now, &r.out)
			events := []*lockv1.SessionEvent{
				{Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: r.s.renewals.last}}},
			}
			r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: events}, &r.out)
			w := r.effects()
			if slices.Contains(w, search) {
				inventories++
			}
			if slices.Contains(w, "lost #1 1") {
				lost = r.now
				if !slices.Contains(w, "cancel 1") {
					t.Errorf("%s: got %q, want a cancel with the loss", how, w)
				}
			}
		}
		if lost != start+ttl-r.s.Margin() || inventories < 3 || inventories > 8 {
			t.Errorf("%s: lost after %v of a %v lease, with %d inventory requests", how, lost-start, ttl, inventories)
		}
	}
}

// A migrated wait keeps its seq, and so its queue position, when the source registration ends.
func TestWaitMigrates(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 1,
		Registration: 5}}}, "queued #1")
	r.now++
	r.s.shards[1].inventoryPending, r.s.shards[1].requestedAt = true, r.now
	r.event(inventoryEvent(1, 5, 61, []uint32{2}), "acquire 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
		RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5,
			Reason: lockv1.LostReason_LOST_REASON_IDLE, MovedToShards: []uint32{2}}}})
	r.event(inventoryEvent(2, 6, 80, nil, 1, 0))
	if a := r.s.bySeq[1]; a == nil || a.reg != (Registration{2, 6}) || a.due != 0 {
		t.Fatalf("the wait is %+v", a)
	}
}

// A migrated wait that is not found within its lease is retried under a new seq.
func TestDetachedWaitIsRetried(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 1,
		Registration: 5}}}, "queued #1")
	r.now++
	r.s.shards[1].inventoryPending, r.s.shards[1].requestedAt = true, r.now
	r.event(inventoryEvent(1, 5, 61, []uint32{2}), "acquire 1")
	first := r.s.bySeq[1].firstSent
	for r.s.bySeq[1] != nil && r.s.bySeq[1].phase == phaseWaiting && r.now < first+2*ttl {
		r.now += 10 * time.Millisecond
		r.out.Reset()
		r.s.Tick(r.now, &r.out)
	}
	if w := r.effects(); !slices.Contains(w, "cancel 1") || !slices.Contains(w, "acquire 2") || r.now > first+ttl {
		t.Errorf("after %v: %q", r.now-first, w)
	}
}

// Continuous migration of small spans loses no hold or queue position at any TTL, and respects the inventory
// rate limit.
func TestMigrationIsTransparent(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 2 * time.Second, 10 * time.Second} {
		t.Run(fmt.Sprint(ttl), func(t *testing.T) { testContinuousMigration(t, ttl) })
	}
}

func testContinuousMigration(t *testing.T, ttl time.Duration) {
	s := newSim(t, 3)
	s.noFaults = true
	var order []string
	s.svc.OnGrant = func(h *memservice.Hold, now Time) {
		s.checkGrant(h, now)
		order = append(order, h.Name+" "+h.Session.Client)
	}
	for _, rate := range []float64{1.01, 0.99, 1} {
		s.client(rate, 1, ttl)
	}
	run := func(d time.Duration) { s.runUntil(s.now + d) }
	s.tickService(10 * time.Millisecond)
	run(100 * time.Millisecond)
	names := make([]string, 120)
	for i := range names {
		names[i] = fmt.Sprintf("x%03d.", i) // all on one shard
		for _, c := range s.clients[:1+i%3] {
			c.do(func(now Time) {
				c.acquire(now, Request{Name: names[i], Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: time.Hour})
			})
			run(5 * time.Millisecond)
		}
	}
	inventories, start := [3]int{s.clients[0].inventoryRequests, s.clients[1].inventoryRequests,
		s.clients[2].inventoryRequests}, s.now
	rounds := max(9, 3*int(ttl/time.Second))
	for round := range rounds {
		for i := 0; i < len(names); i += 5 {
			s.migrate(names[i:i+5], uint32(round%3+1), 20*time.Millisecond, false)
			run(25 * time.Millisecond)
		}
	}
	limit := int((s.now-start)/min(time.Second, ttl/8)) + 1
	for i, c := range s.clients {
		for id, v := range c.views {
			if want := map[bool]ResultKind{true: ResultGranted}[i == 0]; v.state != want {
				t.Errorf("%s: acquire %d of %s is in state %d, want %d", c.name, id, v.name, v.state, want)
			}
		}
		n := c.inventoryRequests - inventories[i]
		t.Logf("%s requested %d inventories in %v while %d spans migrated", c.name, n, s.now-start, rounds*len(names)/5)
		if n > limit {
			t.Errorf("%s: got %d inventory requests, want at most %d", c.name, n, limit)
		}
	}
	if s.stats["moved"] == 0 || s.stats[fmt.Sprint("kind ", ResultLost)] != 0 {
		t.Errorf("%v", s.stats)
	}
	// Each lock is granted to its waiters in FIFO order.
	order = nil
	for range 3 {
		for _, c := range s.clients {
			for _, id := range slices.Sorted(maps.Keys(c.views)) {
				if v := c.views[id]; v.state == ResultGranted {
					v.state = ResultReleased
					c.do(func(now Time) { c.core.Release(now, id, &c.out) })
				}
			}
			run(100 * time.Millisecond)
		}
	}
	for i, name := range names {
		var got []string
		for _, o := range order {
			if o[:5] == name {
				got = append(got, o[6:])
			}
		}
		if want := []string{"client1", "client2"}[:i%3]; !slices.Equal(got, want) {
			t.Errorf("%s went to %v, want %v", name, got, want)
		}
	}
}

// When a wait's registration ends, the wait may already have migrated. The retry must cancel the old seq,
// whichever event reported the end.
func TestEndedRegistrationCancelsWait(t *testing.T) {
	wait := &lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Waiting{Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 1, Registration: 5}},
	}
	regEnded := &lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_RegistrationEnded{
			RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5},
		},
	}
	grant := &lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Granted{
			Granted: &lockv1.GrantedEvent{Seq: 1, Token: 7, LeaseMs: 9000, Shard: 1, Registration: 5, Epoch: 50},
		},
	}
	ended := &lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Ended{
			Ended: &lockv1.EndedEvent{Seq: 1, Reason: lockv1.EndReason_END_REASON_REGISTRATION_ENDED},
		},
	}
	for name, events := range map[string][]*lockv1.SessionEvent{
		"wait ended":                     {wait, ended},
		"registration ended":             {wait, regEnded},
		"unacknowledged wait ended":      {ended},
		"grant in an ended registration": {regEnded, grant},
	} {
		t.Run(name, func(t *testing.T) {
			r := newHarness(t)
			r.acquire("acquire 1")
			last := len(events) - 1
			for _, e := range events[:last] {
				r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{e}}, &r.out)
			}
			r.event(events[last], "cancel 1", "acquire 2")
			r.event(ended) // a duplicate does not acknowledge the cancel
			if a := r.s.bySeq[1]; a == nil || a.phase != phaseCancelling {
				t.Fatalf("got old seq %+v, want phaseCancelling", a)
			}
			r.event(cancelledEvent(1))
			if r.s.FirstIncompleteSeq() != 2 {
				t.Fatalf("got first incomplete seq %d, want 2", r.s.FirstIncompleteSeq())
			}
		})
	}
}

// A recovery can restore a registration whose end the session has seen. Only a later renewal's ack proves that.
func TestRegistrationRestoredByRecovery(t *testing.T) {
	r := newHarness(t)
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
		RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5}}})
	earlier := r.s.renewals.last
	r.event(ackEvent(earlier, 1, 5, 50, false))
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "cancel 1", "acquire 2")
	r.tick(r.s.renewAt-r.now, fmt.Sprintf("renew %d", earlier+1))
	if !r.s.shards[1].listed {
		t.Fatal("the renewal does not list the shard")
	}
	r.event(ackEvent(earlier+1, 1, 5, 50, false), "inventory 1")
	r.granted(2, 8, ttl, 5, "granted #1")
}

// A cancel outlives the expiry of its registration, and does not become a member when a recovery restores that.
func TestCancelOutlivesRestoredRegistration(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{
		Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 1, Registration: 5}}}, "queued #1")
	r.step(func() { r.s.Cancel(r.now, 1, &r.out) }, "cancel 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
		RegistrationEnded: &lockv1.RegistrationEndedEvent{
			Shard: 1, Registration: 5, Reason: lockv1.LostReason_LOST_REASON_EXPIRED,
		}}})
	next := r.s.renewals.last + 1
	r.tick(r.s.renewAt-r.now, fmt.Sprint("renew ", next))
	r.event(ackEvent(next, 1, 5, 50, false), "inventory 1")
	r.acquire("acquire 2")
	r.granted(2, 8, ttl, 5, "granted #2")
	r.event(cancelledEvent(1))
	if got := r.s.shards[1].members; len(got) != 1 || got[0].seq != 2 {
		t.Errorf("the registration has %d members, want only the new hold", len(got))
	}
}

// The survivor of a recovery can also hold a registration that precedes the one that the session knows as live.
func TestEarlierRegistrationRestoredByRecovery(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 8, "granted #1")
	earlier := r.s.renewals.last
	r.event(ackEvent(earlier, 1, 5, 50, false))
	if got := r.s.shards[1].number; got != 8 {
		t.Fatalf("an ack from before the grant changed the registration to %d", got)
	}
	r.tick(r.s.renewAt-r.now, fmt.Sprintf("renew %d", earlier+1))
	r.s.Frame(r.now, r.id, &lockv1.SessionResponse{
		Events: []*lockv1.SessionEvent{ackEvent(earlier+1, 1, 5, 50, false)}}, &r.out)
	if got := r.s.shards[1].number; got != 5 {
		t.Errorf("got registration %d, want the restored one, 5", got)
	}
}
