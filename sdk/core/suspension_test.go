package core

import (
	"testing"
	"time"
)

const maxSuspend = time.Minute

// outage makes the service unreachable, without letting it expire a lease, until the returned function is called.
func (w *world) outage() (end func()) {
	w.model.Preserve("client", true, w.now)
	w.refuse(refused, w.endpoints...)
	return func() {
		w.model.Preserve("client", false, w.now)
		w.heal()
	}
}

// holdRenewals keeps the renewals that arrive from the service, and returns them.
func (w *world) holdRenewals() *[]*request {
	var held []*request
	w.intercept = func(r *request) bool {
		if isRenewal(r) {
			held = append(held, r)
		}
		return isRenewal(r)
	}
	return &held
}

func isNaming(r *request) bool { return len(r.GetKeepAlive().GetHolds()) > 0 }

// H15 to H17.
func TestSuspendedHoldResumes(t *testing.T) {
	w := openWorld(t, 3)
	l, plain := w.hold(Request{Name: "1a", MaxSuspend: maxSuspend}), w.hold(Request{Name: "2a"})
	for round := range 2 { // together they exceed the limit of one
		end, deadline := w.outage(), w.deadline(l)
		w.await("the suspension", ttl, func() bool { return !l.held })
		if got := l.reported(ResultSuspended)[round]; w.now != deadline || got.Deadline != deadline {
			t.Fatalf("suspended %v after the deadline: %+v", w.now-deadline, got)
		}
		w.run(maxSuspend * 3 / 4)
		end()
		w.await("the resumption", ttl/3, func() bool { return l.held })
		w.run(2 * ttl)
		w.requireHeld(l)
	}
	if len(l.reported(ResultLost)) != 0 || len(plain.reported(ResultLost)) != 1 || w.model.Len() != 1 {
		t.Errorf("results %+v and %+v, service:\n%v", l.results, plain.results, w.model)
	}
	if n := len(w.sent(isAcquire)); n != 2 || len(w.sent(isNaming)) != 0 {
		t.Errorf("sent %d acquires and the namings %v", n, w.sent(isNaming))
	}
}

// H15, H19. The service keeps renewing the hold, but its replies are lost.
func TestSuspensionEndsOnTime(t *testing.T) {
	for name, c := range map[string]struct {
		maxHold, pause time.Duration
		want           LostReason
	}{
		"at its limit":        {want: LostDeadline},
		"after a pause":       {pause: 2 * ttl, want: LostDeadline},
		"at the maximum hold": {maxHold: 2 * ttl, want: LostMaxHold},
	} {
		t.Run(name, func(t *testing.T) {
			w := openWorld(t, 1)
			req := Request{Name: "a", MaxSuspend: maxSuspend, MaxHold: c.maxHold, Options: delays(ttl, time.Hour)}
			l := w.hold(req)
			w.model.Preserve("client", true, w.now)
			w.holdRenewals()
			w.pausedUntil = w.now + c.pause
			want := w.deadline(l) + maxSuspend - maxSuspend*driftPPM/1_000_000
			if c.maxHold != 0 {
				want = l.grantedAt + c.maxHold
			}
			if loss := w.awaitResult(l, ResultLost, 2*maxSuspend).Loss; loss.Reason != c.want || w.now != want {
				t.Fatalf("lost %v late: %+v", w.now-want, l.results)
			}
			w.intercept = nil
			w.run(2 * ttl)
			releases := w.sent(isRelease)
			if len(releases) == 0 || releases[0].sentAt < want+req.lockDelay() || len(w.sent(isCancel)) != 0 {
				t.Errorf("sent releases %v and cancels %v", releases, w.sent(isCancel))
			}
			w.requireIdle()
		})
	}
}

// H15, K2.
func TestPauseCanOutlastASuspension(t *testing.T) {
	w := openWorld(t, 1)
	l := w.hold(Request{Name: "a", MaxSuspend: maxSuspend})
	w.model.Preserve("client", true, w.now)
	w.pausedUntil = w.now + ttl + maxSuspend
	w.awaitResult(l, ResultLost, 2*maxSuspend)
	if len(l.results) != 2 {
		t.Errorf("results %+v", l.results)
	}
}

// H17, K9.
func TestOnlyAFreshRenewalResumes(t *testing.T) {
	w := openWorld(t, 1)
	l := w.hold(Request{Name: "a", MaxSuspend: maxSuspend})
	w.model.Preserve("client", true, w.now)
	held := w.holdRenewals()
	w.awaitResult(l, ResultSuspended, ttl)
	w.serve((*held)[len(*held)-1])
	w.run(tickInterval)
	if l.held || w.deadline(l) < w.now+ttl/2 {
		t.Fatalf("after a renewal that was sent before the deadline: %v left, %+v", w.deadline(l)-w.now, l.results)
	}
	*held = nil
	w.await("a renewal", ttl, func() bool { return len(*held) > 0 })
	w.run(ttl * 7 / 10)
	w.serve((*held)[0])
	w.run(tickInterval)
	if l.held || w.deadline(l) <= w.now {
		t.Fatalf("after a renewal with a short lease: %v left, %+v", w.deadline(l)-w.now, l.results)
	}
	w.intercept = nil
	w.awaitResult(l, ResultResumed, ttl/3)
	w.requireHeld(l)
}

// H17, H18.
func TestChangeEndsOnlyTheAffectedSuspensions(t *testing.T) {
	w := openWorld(t, 1)
	hold := func(name string) *lock { return w.hold(Request{Name: name, MaxSuspend: maxSuspend}) }
	kept, moved, forced := hold("1a"), hold("2a"), hold("3a")
	end := w.outage()
	w.awaitResult(forced, ResultSuspended, ttl)
	w.model.Move(moved.name, w.now)
	w.model.Force(forced.name, w.now)
	end()
	for _, l := range []*lock{moved, forced} {
		if loss := w.awaitResult(l, ResultLost, ttl).Loss; loss.Reason != LostUnconfirmed {
			t.Errorf("%s: %v", l.name, loss)
		}
	}
	w.requireHeld(kept)
	w.run(ttl)
	if w.model.Len() != 1 || len(w.sent(isNaming)) != 0 {
		t.Errorf("namings %v, service:\n%v", w.sent(isNaming), w.model)
	}
}

// H15: only a naming could renew the hold.
func TestHoldWithoutATagIsNotSuspended(t *testing.T) {
	w := openWorld(t, 1)
	l := w.hold(Request{Name: "a", MaxSuspend: maxSuspend})
	w.intercept = isNaming
	w.model.Move("a", w.now)
	w.awaitResult(l, ResultLost, ttl)
	if len(l.reported(ResultSuspended)) != 0 {
		t.Errorf("results %+v", l.results)
	}
}

// H18, K9: the late naming would give the hold the tag that follows the second move.
func TestSuspendedHoldIgnoresANaming(t *testing.T) {
	w := openWorld(t, 1)
	l := w.hold(Request{Name: "a", MaxSuspend: maxSuspend})
	w.model.Preserve("client", true, w.now)
	var naming *request
	w.intercept = func(r *request) bool {
		if naming != nil || !isNaming(r) {
			return false
		}
		naming = r
		return true
	}
	w.model.Move("a", w.now)
	w.await("the repeated naming", ttl, func() bool { return len(l.reported(ResultMoved)) == 2 })
	w.holdRenewals()
	w.awaitResult(l, ResultSuspended, ttl)
	w.model.Move("a", w.now)
	if naming.stream.ended {
		t.Fatal("the stream of the naming has ended")
	}
	w.serve(naming)
	w.run(tickInterval)
	w.intercept = nil
	if loss := w.awaitResult(l, ResultLost, ttl).Loss; loss.Reason != LostUnconfirmed {
		t.Errorf("results %+v", l.results)
	}
}

// H16, H19.
func TestSuspendedHoldIsReleasedOrClosed(t *testing.T) {
	w := openWorld(t, 1)
	released := w.hold(Request{Name: "a", MaxSuspend: maxSuspend})
	closed := w.hold(Request{Name: "b", MaxSuspend: maxSuspend})
	w.hold(Request{Name: "c", MaxSuspend: maxSuspend}) // a close also visits the shard of the latest name
	w.model.Preserve("client", true, w.now)
	w.holdRenewals()
	w.awaitResult(closed, ResultSuspended, ttl)
	w.release(released)
	w.awaitResult(released, ResultReleased, ttl)
	w.close()
	w.run(ttl)
	if closed.reported(ResultLost)[0].Loss.Reason != LostClosed || w.model.Len() != 0 {
		t.Errorf("results %+v, service:\n%v", closed.results, w.model)
	}
}

// H16: a new leader waits only one TTL, so a long outage must not slow down the search for a connection that works.
func TestSilentOutageDoesNotDelayResumption(t *testing.T) {
	for _, ttl := range []time.Duration{minTimeout, ttl} {
		for _, endpoints := range []int{1, 3} {
			var worst time.Duration
			for length := 30 * time.Second; length < 45*time.Second; length += time.Second / 2 {
				w := openWorld(t, endpoints, withTTL(ttl))
				l := w.hold(Request{Name: "1a", MaxSuspend: 5 * time.Minute})
				w.model.Preserve("client", true, w.now)
				w.silence(w.endpoints...)
				w.run(length)
				w.heal()
				healed := w.now
				w.await("the resumption", time.Minute, func() bool { return l.held })
				worst = max(worst, w.now-healed)
			}
			if worst > ttl*8/10 {
				t.Errorf("TTL %v, %d endpoints: resumed up to %v after the outage", ttl, endpoints, worst)
			}
		}
	}
}
