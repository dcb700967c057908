package core

import (
	"container/heap"
	"fmt"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/internal/fakeservice"
)

func listEvent(shard uint32, reg, epoch uint64, elsewhere []uint32, seqsAndTokens ...uint64) *lockv1.SessionEvent {
	e := &lockv1.InventoryEvent{Shard: shard, Registration: reg, Epoch: epoch, MovedToShards: elsewhere}
	for i := 0; i < len(seqsAndTokens); i += 2 {
		if token := seqsAndTokens[i+1]; token != 0 {
			e.Holds = append(e.Holds, &lockv1.InventoryHold{Seq: seqsAndTokens[i], Name: "n", Token: token})
		} else {
			e.Waits = append(e.Waits, &lockv1.InventoryWait{Seq: seqsAndTokens[i], Name: "n"})
		}
	}
	return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: e}}
}

func coverEvent(number uint64, shard uint32, reg, epoch uint64, dropped bool) *lockv1.SessionEvent {
	return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: number,
		Acks: []*lockv1.RenewAck{{Shard: shard, Registration: reg, Epoch: epoch, EventsDropped: dropped}}}}}
}

// deadline checks what the core believes and what the shell was told.
func (r *rig) deadline(seq uint64, want Time, reg Registration) {
	r.t.Helper()
	a := r.s.bySeq[seq]
	if got := r.s.deadline(a); got != want-r.s.Margin() || a.reg != reg {
		r.t.Fatalf("a lease of %v under %v, want %v under %v", got+r.s.Margin()-r.now, a.reg, want-r.now, reg)
	}
}

// TestHoldMoves: whichever of the two lists comes first, the hold keeps its lease
// and is renewed by the registration that has it, and by no other.
func TestHoldMoves(t *testing.T) {
	from, to := Registration{1, 5}, Registration{2, 6}
	for _, first := range []string{"source", "destination"} {
		t.Run(first, func(t *testing.T) {
			r := newRig(t)
			sent := r.now
			r.acquire("acquire 1")
			r.granted(1, 7, ttl, 5, "granted #1")
			r.deadline(1, sent+ttl, from)
			r.renewed(1, nil)
			r.tick(ttl/3, "renew 2")
			second := r.now
			source, destination := listEvent(1, 5, 62, []uint32{2}), listEvent(2, 6, 80, nil, 1, 7)
			r.event(coverEvent(2, 1, 5, 61, true), "inventory 1")
			if first == "source" {
				r.event(source)
				r.deadline(1, sent+ttl, Registration{})
				if len(r.out.Moves) != 1 || r.out.Moves[0].Registration.Number != 0 {
					t.Fatalf("the shell was told %+v", r.out.Moves)
				}
				r.event(coverEvent(2, 1, 5, 62, false))
				r.deadline(1, sent+ttl, Registration{})
			}
			r.event(destination)
			if len(r.out.Moves) != 1 || r.out.Moves[0] != (Move{1, to, sent + ttl - r.s.Margin()}) {
				t.Fatalf("the shell was told %+v", r.out.Moves)
			}
			if first == "destination" {
				r.event(source)
				r.event(coverEvent(2, 1, 5, 62, false))
			}
			r.deadline(1, sent+ttl, to)
			r.event(coverEvent(2, 2, 6, 80, false))
			r.deadline(1, second+ttl, to)
			// What a list shows that was read before the hold left changes nothing
			// either, if it was asked for before the hold was found elsewhere.
			r.s.shards[1].pending, r.s.shards[1].asked = true, second
			r.event(listEvent(1, 5, 62, nil, 1, 7))
			r.deadline(1, second+ttl, to)
			r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5,
				Reason: lockv1.LostReason_LOST_REASON_IDLE, MovedToShards: []uint32{2}}}})
			r.deadline(1, second+ttl, to)
		})
	}
}

// TestAcknowledgementWaitsForTheList: each acknowledgement of a registration from
// which names go is followed by a list, which makes it count.
func TestAcknowledgementWaitsForTheList(t *testing.T) {
	r := newRig(t)
	sent := r.now
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.renewed(1, nil)
	r.tick(ttl/3, "renew 2")
	second := r.now
	r.event(coverEvent(2, 1, 5, 61, true), "inventory 1")
	r.deadline(1, sent+ttl, Registration{1, 5})
	r.event(listEvent(1, 5, 60, nil, 1, 7)) // older than the acknowledgement
	r.deadline(1, sent+ttl, Registration{1, 5})
	r.tick(inventoryGap, "inventory 1")
	r.event(listEvent(1, 5, 63, nil, 1, 7))
	r.deadline(1, second+ttl, Registration{1, 5})
	// A grant that is younger than what was dropped needs no list.
	r.event(coverEvent(2, 1, 5, 64, true))
	r.acquire("acquire 2")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Granted{Granted: &lockv1.GrantedEvent{Seq: 2, Token: 9, LeaseMs: 9000, Shard: 1,
		Registration: 5, Epoch: 64}}}, "granted #2")
}

// TestSlowListsKeepLeases: while names come and go all the time, and each list takes so
// long that another renewal was acknowledged meanwhile, it counts for those before.
func TestSlowListsKeepLeases(t *testing.T) {
	r := newRig(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	for end := r.now + 5*ttl; r.now < end; {
		number := r.s.lastRenew
		for r.s.lastRenew == number {
			r.now = max(r.now+1, r.out.Wake)
			r.out.Reset()
			r.s.Tick(r.now, &r.out)
		}
		epoch := 60 + r.s.lastRenew
		r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{
			coverEvent(r.s.lastRenew, 1, 5, epoch, true), listEvent(1, 5, epoch-1, nil, 1, 7)}}, &r.out)
		if a := r.s.bySeq[1]; a == nil || a.phase != phaseHeld || r.s.deadline(a) < r.now+ttl/4 {
			t.Fatalf("%v before the end the hold is %+v", end-r.now, a)
		}
	}
}

// TestGrantWaitsForALastingLease: what is granted after a long wait has a lease of its own
// that is nearly over. It is of use once a renewal covers it.
func TestGrantWaitsForALastingLease(t *testing.T) {
	r := newRig(t)
	r.acquire("acquire 1")
	asked := r.now
	for r.now < asked+ttl*3/4 {
		r.now = max(r.now+1, r.out.Wake)
		r.out.Reset()
		r.s.Tick(r.now, &r.out)
		r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{{Event: &lockv1.SessionEvent_Renewed{
			Renewed: &lockv1.RenewedEvent{Number: r.s.lastRenew}}}}}, &r.out)
	}
	r.granted(1, 7, ttl, 5)
	r.tick(ttl/10, fmt.Sprintf("renew %d", r.s.lastRenew+1))
	sent := r.now
	r.event(coverEvent(r.s.lastRenew, 1, 5, 60, false), "granted #1")
	r.deadline(1, sent+ttl, Registration{1, 5})
}

// TestGrantWhileListsAreSlow: also what was granted for a short lease is delivered then,
// once a list has shown it, and does not lose its place in the queue.
func TestGrantWhileListsAreSlow(t *testing.T) {
	r := newRig(t)
	r.acquire("acquire 1")
	step := func(events func() []*lockv1.SessionEvent) {
		for number := r.s.lastRenew; r.s.lastRenew == number; {
			r.now = max(r.now+1, r.out.Wake)
			r.out.Reset()
			r.s.Tick(r.now, &r.out)
		}
		r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: events()}, &r.out)
	}
	for asked := r.now; r.now < asked+ttl*3/4; {
		step(func() []*lockv1.SessionEvent {
			return []*lockv1.SessionEvent{{Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: r.s.lastRenew}}}}
		})
	}
	r.granted(1, 7, ttl, 5)
	for begun := r.now; r.s.bySeq[1].phase != phaseHeld; {
		step(func() []*lockv1.SessionEvent {
			epoch := 60 + r.s.lastRenew
			return []*lockv1.SessionEvent{coverEvent(r.s.lastRenew, 1, 5, epoch, true), listEvent(1, 5, epoch-1, nil, 1, 7)}
		})
		if r.now > begun+ttl || r.s.bySeq[1] == nil {
			t.Fatalf("not delivered after %v", r.now-begun)
		}
	}
}

// TestEndOfAnEarlierAsking: a wait was asked for again under a registration that is over by
// the time of the answer. The lock was granted under another one meanwhile, and is not given
// back before its release is answered.
func TestEndOfAnEarlierAsking(t *testing.T) {
	r := newRig(t)
	r.acquire("acquire 1")
	r.granted(1, 7, ttl, 5, "granted #1")
	r.step(func() { r.s.Release(r.now, 1, &r.out) }, "release 1 7")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: 1, Reason: lockv1.EndReason_END_REASON_REGISTRATION_ENDED}}}, "inventory 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Released{Released: &lockv1.ReleasedEvent{Seq: 1}}}, "released #1")
}

// TestStrayHoldEndsWithItsLease: a hold that no list shows any more is believed
// until its lease is over, looked for all the while, and then given back.
func TestStrayHoldEndsWithItsLease(t *testing.T) {
	for _, how := range []string{"list", "end"} {
		r := newRig(t)
		r.acquire("acquire 1")
		r.granted(1, 7, ttl, 5, "granted #1")
		begun := r.now
		r.now++
		if how == "list" {
			r.s.shards[1].pending, r.s.shards[1].asked = true, r.now
			r.event(listEvent(1, 5, 61, []uint32{2}))
		} else {
			r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5,
				Reason: lockv1.LostReason_LOST_REASON_EXPIRED, MovedToShards: []uint32{2}}}})
		}
		lists, lost := 0, Time(0)
		for lost == 0 && r.now < begun+2*ttl {
			r.now = max(r.now+1, r.out.Wake)
			r.out.Reset()
			r.s.Tick(r.now, &r.out)
			events := []*lockv1.SessionEvent{{Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: r.s.lastRenew}}}}
			r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: events}, &r.out)
			w := r.words()
			if slices.Contains(w, map[string]string{"list": "inventory 1 2", "end": "inventory 2"}[how]) {
				lists++
			}
			if slices.Contains(w, "lost #1 1") {
				lost = r.now
				if !slices.Contains(w, "cancel 1") {
					t.Errorf("%s: the service may still have it: %q", how, w)
				}
			}
		}
		if lost != begun+ttl-r.s.Margin() || lists < 3 || lists > 8 {
			t.Errorf("%s: lost after %v of a lease of %v, with %d lists asked for", how, lost-begun, ttl, lists)
		}
	}
}

// TestWaitMoves: a wait keeps its seq, and so its place, whatever becomes of the
// registration that it was under.
func TestWaitMoves(t *testing.T) {
	r := newRig(t)
	r.acquire("acquire 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 1, Registration: 5}}}, "queued #1")
	r.now++
	r.s.shards[1].pending, r.s.shards[1].asked = true, r.now
	r.event(listEvent(1, 5, 61, []uint32{2}), "acquire 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5,
		Reason: lockv1.LostReason_LOST_REASON_IDLE, MovedToShards: []uint32{2}}}})
	r.event(listEvent(2, 6, 80, nil, 1, 0))
	if a := r.s.bySeq[1]; a == nil || a.reg != (Registration{2, 6}) || a.due != 0 {
		t.Fatalf("the wait is %+v", a)
	}
}

// TestWaitIsGone: no answer comes about a wait that has moved. Once the lease that it
// took along may be over, so may be its place: it is asked for anew.
func TestWaitIsGone(t *testing.T) {
	r := newRig(t)
	r.acquire("acquire 1")
	r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 1, Registration: 5}}}, "queued #1")
	r.now++
	r.s.shards[1].pending, r.s.shards[1].asked = true, r.now
	r.event(listEvent(1, 5, 61, []uint32{2}), "acquire 1")
	first := r.s.bySeq[1].firstSent
	for r.s.bySeq[1] != nil && r.s.bySeq[1].phase == phaseWaiting && r.now < first+2*ttl {
		r.now += 10 * time.Millisecond
		r.out.Reset()
		r.s.Tick(r.now, &r.out)
	}
	if w := r.words(); !slices.Contains(w, "cancel 1") || !slices.Contains(w, "acquire 2") || r.now > first+ttl {
		t.Errorf("after %v: %q", r.now-first, w)
	}
}

// TestHoldersNoticeNoMoves: names move all the time, in slices that are on their way
// for some milliseconds each. However short the TTL, nothing is lost, nobody loses a
// place, and the lists asked for are as few as doc.go says.
func TestHoldersNoticeNoMoves(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 2 * time.Second, 10 * time.Second} {
		t.Run(fmt.Sprint(ttl), func(t *testing.T) { holdWhileNamesMove(t, ttl) })
	}
}

func holdWhileNamesMove(t *testing.T, ttl time.Duration) {
	s := newSim(t, 3)
	s.calm = true
	var order []string
	s.svc.OnGrant = func(h *fakeservice.Hold, now Time) {
		s.granted(h, now)
		order = append(order, h.Name+" "+h.Session.Client)
	}
	for _, rate := range []float64{1.01, 0.99, 1} {
		s.client(rate, 1, ttl)
	}
	run := func(d time.Duration) {
		for end := s.now + d; len(s.q) > 0 && s.q[0].at <= end; {
			e := heap.Pop(&s.q).(event)
			s.now = e.at
			e.run()
		}
	}
	var beat func()
	beat = func() { s.svc.Tick(s.now); s.after(10*time.Millisecond, beat) }
	beat()
	run(100 * time.Millisecond)
	names := make([]string, 120)
	for i := range names {
		names[i] = fmt.Sprintf("x%03d.", i) // of one shard
		for _, c := range s.cl[:1+i%3] {
			c.do(func(now Time) {
				c.views[c.core.lastID+1] = &grantView{name: names[i], mode: lockv1.Mode_MODE_EXCLUSIVE}
				c.core.Acquire(now, Request{Name: names[i], Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: time.Hour}, &c.out)
			})
			run(5 * time.Millisecond)
		}
	}
	lists, begun := [3]int{s.cl[0].lists, s.cl[1].lists, s.cl[2].lists}, s.now
	rounds := max(9, 3*int(ttl/time.Second))
	for round := range rounds {
		for i := 0; i < len(names); i += 5 {
			s.move(names[i:i+5], uint32(round%3+1), 20*time.Millisecond, false)
			run(25 * time.Millisecond)
		}
	}
	most := int((s.now-begun)/min(time.Second, ttl/8)) + 1
	for i, c := range s.cl {
		for id, v := range c.views {
			if want := map[bool]ResultKind{true: ResultGranted}[i == 0]; v.state != want {
				t.Errorf("%s: acquire %d of %s is in state %d, want %d", c.name, id, v.name, v.state, want)
			}
		}
		n := c.lists - lists[i]
		t.Logf("%s asked for %d lists in %v, while %d slices moved", c.name, n, s.now-begun, rounds*len(names)/5)
		if n > most {
			t.Errorf("%s asked for %d lists, want at most %d", c.name, n, most)
		}
	}
	if s.stats["moved"] == 0 || s.stats[fmt.Sprint("kind ", ResultLost)] != 0 {
		t.Errorf("%v", s.stats)
	}
	// Each name goes on to its waiters, in their order.
	order = nil
	for range 3 {
		for _, c := range s.cl {
			for _, id := range sortedIDs(c.views) {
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

func sortedIDs(views map[ID]*grantView) []ID {
	var ids []ID
	for id := range views {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// TestEndedHereMayWaitElsewhere: a registration ended, and what waited under it is asked
// for anew. Its name may have gone to another shard before that, where the first asking
// still waits: it is cancelled, whatever told of the end.
func TestEndedHereMayWaitElsewhere(t *testing.T) {
	wait := &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{Waiting: &lockv1.WaitingEvent{Seq: 1, Shard: 1, Registration: 5}}}
	over := &lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 5}}}
	grant := &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Granted{Granted: &lockv1.GrantedEvent{Seq: 1, Token: 7, LeaseMs: 9000, Shard: 1, Registration: 5, Epoch: 50}}}
	ended := &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: 1, Reason: lockv1.EndReason_END_REASON_REGISTRATION_ENDED}}}
	for name, events := range map[string][]*lockv1.SessionEvent{
		"the end of the wait":              {wait, ended},
		"the end of the registration":      {wait, over},
		"the end of a wait not heard of":   {ended},
		"a grant of what has ended before": {over, grant},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.acquire("acquire 1")
			last := len(events) - 1
			for _, e := range events[:last] {
				r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{e}}, &r.out)
			}
			r.event(events[last], "cancel 1", "acquire 2")
			r.event(ended) // of the first asking again: the cancel is not answered by it
			if a := r.s.bySeq[1]; a == nil || a.phase != phaseCancelling {
				t.Fatalf("the first asking is %+v", a)
			}
			r.event(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Cancelled{Cancelled: &lockv1.CancelledEvent{Seq: 1}}})
			if r.s.FirstIncompleteSeq() != 2 {
				t.Fatalf("done below %d", r.s.FirstIncompleteSeq())
			}
		})
	}
}
