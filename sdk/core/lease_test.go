package core

import (
	"fmt"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

var margin = Margin(ttl, driftPPM)

// H2, K1.
func TestLeaseCountsFromTheSend(t *testing.T) {
	w := openWorld(t, 1)
	w.endpoints[0].delay = 400 * time.Millisecond
	l := w.hold(Request{Name: "a"})
	if got := w.deadline(l) - w.sent(isAcquire)[0].sentAt; got != ttl-margin {
		t.Errorf("the grant lasts for %v after its request, want %v", got, ttl-margin)
	}
	w.runToRound()
	w.run(time.Second)
	if got := w.deadline(l) - w.sent(isRenewal)[0].sentAt; got != ttl-margin {
		t.Errorf("the renewal lasts for %v after its request, want %v", got, ttl-margin)
	}
}

// H2: the lease of a grant includes the time for which its request waited, and the clocks drift during all of it.
func TestMarginCoversALeaseLongerThanTheTTL(t *testing.T) {
	const lease = 2 * ttl
	w := openWorld(t, 1)
	w.setGrantLease(lease)
	l := w.hold(Request{Name: "a"})
	want := lease - margin - (lease-ttl)*driftPPM/1_000_000
	if got := w.deadline(l) - w.sent(isAcquire)[0].sentAt; got != want {
		t.Errorf("the grant lasts for %v after its request, want %v", got, want)
	}
}

// H3, H5.
func TestWarningAndLossAreOnTime(t *testing.T) {
	for name, age := range map[string]time.Duration{"before the first renewal": 0, "after renewals": ttl} {
		t.Run(name, func(t *testing.T) {
			w := openWorld(t, 3)
			l := w.hold(Request{Name: "a", Warn: true})
			w.run(age)
			w.silence(w.endpoints...)
			deadline := w.deadline(l)
			warning := w.awaitResult(l, ResultSuspect, ttl)
			if w.now != deadline-ttl/4 || warning.Deadline != deadline {
				t.Errorf("warned %v before the deadline: %+v", deadline-w.now, warning)
			}
			loss := w.awaitResult(l, ResultLost, ttl).Loss
			if w.now != deadline || loss.Reason != LostDeadline || len(l.reported(ResultSuspect)) != 1 {
				t.Errorf("lost %v after the deadline: %+v", w.now-deadline, l.results)
			}
			if age > 0 && w.late != 1 {
				t.Errorf("reported %d late holds, want 1", w.late)
			}
		})
	}
}

// H4, K2, K3: the renewal succeeds, but its reply is read only after a pause.
func TestLossIsFinal(t *testing.T) {
	w := openWorld(t, 1)
	l := w.hold(Request{Name: "a"})
	w.runToRound()
	w.run(time.Microsecond)
	w.pausedUntil = w.deadline(l)
	w.awaitResult(l, ResultLost, ttl)
	if _, ok := w.model.Lease("a", l.token); !ok {
		t.Fatal("the service did not renew the hold")
	}
	w.run(tickInterval)
	if len(l.results) != 2 || w.model.Len() != 0 {
		t.Errorf("results %+v, service:\n%v", l.results, w.model)
	}
	w.requireIdle()
}

// H9, K3.
func TestLostHoldIsReleasedAfterItsLockDelay(t *testing.T) {
	w := openWorld(t, 1)
	w.hold(Request{Name: "1a"}) // keeps the registration alive
	req := Request{Name: "2a", MaxHold: time.Second, Options: delays(2*ttl, 0)}
	l := w.hold(req)
	if loss := w.awaitResult(l, ResultLost, ttl).Loss; loss.Reason != LostMaxHold || w.now != l.grantedAt+req.MaxHold {
		t.Fatalf("lost after %v: %v", w.now-l.grantedAt, loss)
	}
	w.run(3 * ttl)
	releases := w.sent(isRelease)
	if len(releases) != 1 || releases[0].sentAt != l.lostAt+req.lockDelay() || len(w.sent(isCancel)) != 0 {
		t.Fatalf("sent releases %v and cancels %v", releases, w.sent(isCancel))
	}

	l = w.hold(req)
	w.awaitResult(l, ResultLost, ttl)
	w.release(l)
	w.run(3 * ttl)
	if releases := w.sent(isRelease); len(releases) != 2 || releases[1].sentAt != l.lostAt+req.lockDelay() {
		t.Errorf("Release changed the lock-delay: sent %v", releases)
	}
}

// H9, K3.
func TestCloseLeavesAnInterruptedHoldToExpire(t *testing.T) {
	for kind, req := range map[ResultKind]Request{
		ResultLost:      {Name: "a", Options: delays(ttl, 0), MaxHold: time.Second},
		ResultSuspended: {Name: "a", Options: delays(ttl, 0), MaxSuspend: maxSuspend},
	} {
		w := openWorld(t, 1)
		interrupted := w.hold(req)
		w.model.Preserve("client", true, w.now)
		w.holdRenewals()
		w.awaitResult(interrupted, kind, ttl)
		w.occupy("c")
		held := w.hold(Request{Name: "b", Options: delays(ttl, 0)})
		waiting := w.acquire(Request{Name: "c", Wait: true})
		w.awaitResult(waiting, ResultQueued, time.Second)
		w.close()
		w.awaitResult(interrupted, ResultLost, 0)
		w.awaitResult(held, ResultLost, 0)
		w.awaitResult(waiting, ResultFailed, 0)
		w.await("the close", time.Second, func() bool { return w.closed })
		if _, ok := w.model.Lease("a", interrupted.token); !ok || w.model.Len() != 2 || w.failure != nil {
			t.Errorf("closed with %v; want only the holds of a and c, but the service has:\n%v", w.failure, w.model)
		}
		w.requireIdle()
	}
}

// H5: the cost of a renewal does not depend on the number of holds.
func TestRenewalListsTagsWithTheirSums(t *testing.T) {
	w := openWorld(t, 1)
	for i := range 100 {
		w.hold(Request{Name: fmt.Sprint(i)})
	}
	w.run(ttl)
	renewals := w.sent(isRenewal)
	if len(renewals) != 3 {
		t.Fatalf("sent %d renewals in one TTL, want 3", len(renewals))
	}
	last, sum := renewals[2].GetKeepAlive(), uint64(0)
	for _, s := range last.Tags {
		sum += s
	}
	if len(last.Tags) != shards || len(last.Holds) != 0 || sum != 100*101/2 || last.ChecksumBelow != 101 {
		t.Errorf("sent %v", last)
	}
	if n := len(w.s.timers.heap); n > shards+1 {
		t.Errorf("%d timers are running, want one for each tag and stream", n)
	}
}

// H5: otherwise a registration with short, overlapping holds would expire.
func TestTagIsRenewedOnceAfterItsLastHold(t *testing.T) {
	w := openWorld(t, 1)
	w.release(w.hold(Request{Name: "a"}))
	w.run(ttl)
	if sent := w.sent(isRenewal); len(sent) != 1 || len(sent[0].GetKeepAlive().Tags) != 1 {
		t.Errorf("sent %v, want one renewal of one tag", sent)
	}
	if len(w.s.leases.byTag) != 0 {
		t.Errorf("the session still has %v", w.s.leases.byTag)
	}
}

// K6.
func TestRenewalExtendsOnlyItsTags(t *testing.T) {
	w := openWorld(t, 1)
	renewed, other := w.hold(Request{Name: "a"}), w.hold(Request{Name: "b"})
	w.endpoints[0].reaches = func(shard uint32) bool { return shard == w.model.Shard("a") }
	deadline := w.deadline(other)
	w.run(3 * ttl)
	w.requireHeld(renewed)
	if other.lostAt != deadline {
		t.Errorf("lost %v after the deadline", other.lostAt-deadline)
	}
}

// H5.
func TestNewTokenIsAdopted(t *testing.T) {
	w := openWorld(t, 3)
	w.hold(Request{Name: "a"})
	w.rewrite = func(f *lockv1.StreamResponse) {
		f.Replies[0].GetKeepAlive().SessionId, w.rewrite = "new", nil
	}
	w.run(ttl * 3 / 4)
	if got := w.sent(isRenewal)[1].GetKeepAlive().SessionId; got != "new" {
		t.Errorf("renewed with %q", got)
	}
}

// setGrantLease gives every grant the given lease.
func (w *world) setGrantLease(lease time.Duration) {
	w.rewrite = func(f *lockv1.StreamResponse) {
		for _, r := range f.Replies {
			if r.GetAcquire().GetGranted() {
				r.GetAcquire().LeaseForMs = toMillis(lease)
			}
		}
	}
}

// H5.
func TestShortGrantIsRenewedEarly(t *testing.T) {
	w := openWorld(t, 1)
	w.run(ttl / 8)
	w.setGrantLease(ttl / 2)
	l := w.hold(Request{Name: "a"})
	w.run(tickInterval)
	if left := w.deadline(l) - w.now; left < ttl*9/10 {
		t.Errorf("%v of the lease is left", left)
	}
}

// H7.
func TestStaleGrantAwaitsARenewal(t *testing.T) {
	w := openWorld(t, 1)
	w.setGrantLease(ttl/3 - time.Millisecond)
	w.intercept = isRenewal
	l := w.acquire(Request{Name: "a"})
	w.run(ttl / 2)
	if len(l.results) != 0 {
		t.Fatalf("got %+v before a renewal", l.results)
	}
	w.intercept = nil
	if left := w.awaitResult(l, ResultGranted, ttl/3).Deadline - w.now; left < ttl*9/10 {
		t.Errorf("delivered with a lease of %v", left)
	}
}

// H6, H7, H8.
func TestStaleGrantThatHasEndedStartsAgain(t *testing.T) {
	w := openWorld(t, 1)
	w.setGrantLease(0)
	w.intercept = isRenewal
	l := w.acquire(Request{Name: "a"})
	w.run(tickInterval)
	w.rewrite, w.intercept = nil, nil
	w.model.Force("a", w.now)
	if r := w.awaitResult(l, ResultGranted, ttl); r.Seq != 2 || len(l.results) != 1 {
		t.Errorf("got %+v", l.results)
	}
	w.requireHeld(l)
}

// H6: only the affected hold is named, and it is named at once.
func TestChangedTag(t *testing.T) {
	w := openWorld(t, 1)
	moves, stays := w.hold(Request{Name: "1a"}), w.hold(Request{Name: "2a"})
	w.model.Move("1a", w.now)
	w.runToRound()
	w.run(tickInterval)
	named := w.sent(func(r *request) bool { return len(r.GetKeepAlive().GetHolds()) > 0 })
	if len(named) != 1 || len(named[0].GetKeepAlive().Holds) != 1 || named[0].GetKeepAlive().Holds[0].Name != "1a" {
		t.Errorf("named %v", named)
	}
	if left := min(w.deadline(moves), w.deadline(stays)) - w.now; left < ttl*9/10 || moves.lease == stays.lease {
		t.Errorf("%v left with tags %q and %q", left, moves.lease.tag, stays.lease.tag)
	}
	w.run(3 * ttl)
	w.requireHeld(moves, stays)
}

// H6: without a next tag all holds are affected, and no request exceeds a frame.
func TestAllHoldsAreAffected(t *testing.T) {
	w := openWorld(t, 1)
	var locks []*lock
	for i := range maxNamedHolds + 1 {
		locks = append(locks, w.hold(Request{Name: fmt.Sprintf("%04da", i)}))
	}
	w.runToRound()
	w.rewrite = func(f *lockv1.StreamResponse) {
		r := f.Replies[0].GetKeepAlive()
		r.ChangedTags, r.RenewedTags = []*lockv1.ChangedTag{{Tag: r.RenewedTags[0]}}, nil
		w.rewrite = nil
	}
	w.run(2 * ttl)
	w.requireHeld(locks...)
	if named := w.sent(func(r *request) bool { return len(r.GetKeepAlive().GetHolds()) > 0 }); len(named) != 2 {
		t.Errorf("named the holds in %d requests, want 2", len(named))
	}
}

// H6, K6.
func TestAffectedHoldIsNotExtendedWithoutAResult(t *testing.T) {
	for _, replies := range []bool{false, true} {
		w := openWorld(t, 3)
		moves, stays := w.hold(Request{Name: "1a"}), w.hold(Request{Name: "2a"})
		w.run(ttl / 2)
		w.model.Move("1a", w.now)
		w.intercept = func(r *request) bool { return !replies && len(r.GetKeepAlive().GetHolds()) > 0 }
		w.rewrite = func(f *lockv1.StreamResponse) {
			for _, h := range f.Replies[0].GetKeepAlive().GetHolds() {
				h.State, h.Tag = lockv1.HoldState_HOLD_STATE_UNKNOWN, ""
			}
		}
		deadline := w.deadline(moves)
		w.run(2 * ttl)
		w.requireHeld(stays)
		if moves.lostAt != deadline {
			t.Errorf("with replies %v: lost %v after the deadline", replies, moves.lostAt-deadline)
		}
	}
}

// H6.
func TestAffectedWaitKeepsItsPlace(t *testing.T) {
	w := openWorld(t, 1)
	w.occupy("a")
	l := w.acquire(Request{Name: "a", Wait: true})
	w.awaitResult(l, ResultQueued, time.Second)
	w.model.Move("a", w.now)
	w.run(3 * ttl)
	w.model.Force("a", w.now)
	if r := w.awaitResult(l, ResultGranted, tickInterval); r.Seq != 1 {
		t.Errorf("granted with seq %d", r.Seq)
	}
}

func TestHintRevealsALoss(t *testing.T) {
	w := openWorld(t, 1)
	forced, stays := w.hold(Request{Name: "1a"}), w.hold(Request{Name: "2a"})
	w.model.Force("1a", w.now)
	if loss := w.awaitResult(forced, ResultLost, tickInterval).Loss; loss.Reason != LostForced {
		t.Errorf("got %v", loss)
	}
	w.run(2 * ttl)
	w.requireHeld(stays)
	if n := len(w.sent(isRelease)); n != 0 || w.s.Len() != 1 {
		t.Errorf("sent %d releases, and tracks %d acquires", n, w.s.Len())
	}
}

// Each hint is followed by a renewal within a ninth of the TTL, but hints cause no more renewals than that.
func TestHintsArePaced(t *testing.T) {
	w := openWorld(t, 1)
	w.hold(Request{Name: "a"})
	const spacing = 3 * ttl / 1000
	for range 1000 {
		w.frame(w.streams[0], &lockv1.StreamResponse{Renew: []string{w.s.token}})
		w.run(spacing)
	}
	renewals := w.sent(isRenewal)
	for i := 1; i < len(renewals); i++ {
		if gap := renewals[i].sentAt - renewals[i-1].sentAt; gap > ttl/9+spacing {
			t.Errorf("renewal %d follows after %v", i, gap)
		}
	}
	if n := len(renewals); n < 3*9 || n > 3*(9+3)+1 {
		t.Errorf("sent %d renewals in three TTLs", n)
	}
}

func TestRevocationInOneShardEndsTheSession(t *testing.T) {
	w := openWorld(t, 1)
	locks := []*lock{w.hold(Request{Name: "a"}), w.hold(Request{Name: "b"})}
	w.model.Force("a", w.now)
	w.rewrite = func(f *lockv1.StreamResponse) {
		for _, h := range f.Replies[0].GetKeepAlive().GetHolds() {
			h.Reason, h.Actor, h.Comment = lockv1.LostReason_LOST_REASON_REVOKED, "admin", "stuck"
		}
	}
	for _, l := range locks {
		if loss := w.awaitResult(l, ResultLost, time.Second).Loss; loss != (Loss{LostRevoked, "admin", "stuck"}) {
			t.Errorf("%q: got %v", l.name, loss)
		}
	}
	if !w.closed || w.failure == nil {
		t.Errorf("closed %v with %v", w.closed, w.failure)
	}
}

// H9: a delayed copy of a finished acquire is granted beside a hold that keeps it alive.
func TestOrphanIsCancelled(t *testing.T) {
	w := openWorld(t, 1)
	l := w.hold(Request{Name: "1a"})
	w.reject(isAcquire, overloaded)
	w.awaitResult(w.acquire(Request{Name: "2a"}), ResultFailed, time.Second)
	w.serve(w.sent(isAcquire)[1])
	if w.model.Len() != 2 {
		t.Fatalf("the service has:\n%v", w.model)
	}
	w.run(2 * ttl)
	w.requireHeld(l)
	if cancels := w.sent(isCancel); len(cancels) != 1 || w.model.Len() != 1 {
		t.Errorf("sent %v, and the service has:\n%v", cancels, w.model)
	}
}

// H6, H7.
func TestStaleGrantFollowsItsTag(t *testing.T) {
	w := openWorld(t, 1)
	w.hold(Request{Name: "1a"})
	w.setGrantLease(0)
	l := w.acquire(Request{Name: "2a"})
	w.run(tickInterval)
	w.model.Move("1a", w.now)
	w.awaitResult(l, ResultGranted, ttl/8)
	w.requireHeld(l)
	if sent := len(w.sent(isAcquire)); sent != 2 {
		t.Errorf("sent %d acquires for two locks", sent)
	}
}

// H3, K3: the caller can see a deadline pass just before a renewal is applied.
func TestMarkLost(t *testing.T) {
	w := openWorld(t, 1)
	l := w.hold(Request{Name: "a"})
	w.step(func(out *Output) { w.s.MarkLost(w.now, l.Acquire, LostDeadline, out) })
	w.awaitResult(l, ResultLost, 0)
	w.await("the release", time.Second, func() bool { return w.model.Len()+w.s.Len() == 0 })
}
