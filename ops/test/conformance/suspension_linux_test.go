//go:build system

package conformance

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// longSuspension outlasts the test.
const longSuspension = 10 * time.Minute

// TestSuspension stops all nodes for longer than a TTL, and then recovers the cluster from one of them.
//
// It is not parallel to the other tests, because starting its processes could exhaust their short leases.
func TestSuspension(t *testing.T) {
	install(t)
	c := cluster.Start(t, 3)
	w := &world{Cluster: c, log: &history.Log{}, locks: lockv1.NewLockServiceClient(c.Dial(c.GRPC))}
	rival := startProcess(t, golang, "rival", ttl, w.log, c.Endpoints())
	var subjects []*subject
	for _, l := range languages {
		s := &subject{language: l, w: w, log: w.log, rival: rival}
		s.holder = startProcess(t, l, l.name, ttl, w.log, l.addresses(c.Servers...))
		s.holder.await(t, s.holder.started, "the start")
		subjects = append(subjects, s)
	}
	w.inject(fault{"outage", outage, []func(*world){
		func(w *world) { w.Kill(w.Servers...) },
		func(w *world) { w.Restart(w.Servers...) },
	}}, subjects)
	id := w.Status().Map.ClusterId
	w.inject(fault{"recovery", recoveryWhileSuspended, []func(*world){
		func(w *world) {
			w.WaitCaughtUp(stepTimeout)
			w.Kill(w.Servers[:2]...)
		},
		func(w *world) { w.recoverFromLast(id) },
	}}, subjects)
	for _, s := range subjects {
		s.holder.stop()
	}
	rival.stop()
	for _, v := range checker.Check(w.log.Events(), checker.Options{}) {
		t.Error(v)
	}
}

// lockSuspendable acquires a lock whose hold can be suspended for the given time.
func (p *process) lockSuspendable(t *testing.T, c command, limit time.Duration) *acquire {
	t.Helper()
	c.Name, c.MaxSuspendMS = p.Name+"/"+c.Name, limit.Milliseconds()
	return p.start(c).granted(t)
}

// awaitTransition requires the next suspension or resumption to be of the given kind, and returns its time.
func (a *acquire) awaitTransition(t *testing.T, want string) time.Duration {
	t.Helper()
	var e event
	select {
	case e = <-a.transitions:
	case <-a.done:
		if len(a.transitions) > 0 {
			e = <-a.transitions
		}
	case <-time.After(stepTimeout + ttl):
	}
	if e.Event != want {
		t.Fatalf("%s: got the event %q, want %q", a.base.Name, e.Event, want)
	}
	return time.Duration(e.AtUS) * time.Microsecond
}

// requireLostBy is like requireLost for a given reason.
func (a *acquire) requireLostBy(t *testing.T, reason string) {
	t.Helper()
	a.requireLost(t)
	if a.ended.Reason != reason || len(a.transitions) > 0 {
		t.Errorf("%s: lost by %q after %d more transitions, want %q", a.base.Name, a.ended.Reason, len(a.transitions),
			reason)
	}
}

// outage covers each way in which a suspension ends. A second process stays cut off after the outage, until the rival
// has had its lock.
func outage(t *testing.T, s *subject, step func()) {
	gateways, shortSuspension := s.addresses(s.w.Servers...), ttl/2
	proxy := startProxy(t, gateways)
	absent := startProcess(t, s.language, s.name+"-absent", ttl, s.log, proxy.endpoints)
	expired := absent.lockSuspendable(t, command{Name: "expired", Signal: true}, longSuspension)
	p := s.holder
	polled := p.lockSuspendable(t, command{Name: "polled"}, longSuspension)
	shared := p.lockSuspendable(t, command{Name: "shared", Mode: "shared", Signal: true}, longSuspension)
	fenced := p.lockSuspendable(t, command{Name: "fenced", ContinueFenced: true, Signal: true}, longSuspension)
	released := p.lockSuspendable(t, command{Name: "released", Signal: true}, longSuspension)
	limited := p.lockSuspendable(t, command{Name: "limited", Signal: true}, shortSuspension)
	plain := p.lockSuspendable(t, command{Name: "plain", Signal: true}, 0)
	waiter := s.rival.start(command{Name: polled.base.Name, TimeoutMS: longSuspension.Milliseconds(), Signal: true})
	s.await(t, polled.base.Name, 1, 1)

	step()
	proxy.set(condition{down: true}, gateways...)
	for _, a := range []*acquire{expired, polled, shared, released} {
		a.awaitTransition(t, "suspended")
	}
	plain.requireLostBy(t, "deadline")
	released.startRelease()
	released.requireLost(t)
	since := limited.awaitTransition(t, "suspended")
	limited.requireLostBy(t, "deadline")
	// The report of the suspension can be late, which shortens the measured time.
	if lasted := time.Duration(limited.ended.AtUS)*time.Microsecond - since; lasted < shortSuspension/4 {
		t.Errorf("the suspension ended after %v of %v", lasted, shortSuspension)
	}

	step()
	polled.awaitTransition(t, "resumed")
	shared.awaitTransition(t, "resumed")
	// The rival gets the first of these locks after a whole TTL, so the resumed holds must have been renewed since.
	for _, a := range []*acquire{expired, released, limited, plain} {
		s.rival.lock(t, a.base.Name).unlock(t)
	}
	proxy.set(condition{}, gateways...)
	expired.requireLostBy(t, "unconfirmed")
	absent.stop()
	for _, a := range []*acquire{polled, shared, fenced} {
		if h := s.w.mustDescribe(t, a.base.Name).Holders; len(h) != 1 || h[0].Token != a.token {
			t.Errorf("%s has the holders %v, want token %d", a.base.Name, h, a.token)
		}
		a.unlock(t)
		if len(a.transitions) > 0 {
			t.Errorf("%s: unexpected event %v", a.base.Name, <-a.transitions)
		}
	}
	waiter.granted(t).unlock(t)
}

// recoveryWhileSuspended requires a recovery to end a suspension, although the survivor has the hold (H18).
func recoveryWhileSuspended(t *testing.T, s *subject, step func()) {
	paused := s.holder.lockSuspendable(t, command{Name: "recovered", Signal: true}, longSuspension)
	step()
	paused.awaitTransition(t, "suspended")
	step()
	paused.requireLostBy(t, "unconfirmed")
	s.rival.lock(t, paused.base.Name).unlock(t)
}
