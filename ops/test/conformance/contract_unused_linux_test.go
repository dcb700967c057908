//go:build system

package conformance

import (
	"sync"
	"time"
)

// inConfirmation starts a job with a minimum hold, or a reserve. It returns once the service has committed the
// confirmation of the grant. The link discards the reply, and stays mute.
func (t *trial) inConfirmation(r request) (c *sdkClient, job *call) {
	spy := startSpy(t.test, t.driver.sdk, t.node)
	link, confirming := startProxy(t.test, []string{spy.endpoint}), make(chan struct{})
	spy.onConfirmation.Store(new(sync.OnceFunc(func() {
		link.set(condition{mute: true}, spy.endpoint)
		close(confirming)
	})))
	c = t.open(request{Endpoint: t.endpoint(link.endpoints[0])})
	c.link, c.target = link, spy.endpoint
	if r.Op == opReserve {
		r.Duration = hour
	} else {
		r.MinHold, r.Names = hour, []string{t.name}
	}
	job = c.start(r)
	t.require(isClosed(confirming, stepTimeout), "%s has sent no confirmation", r.Op)
	pause(second) // only the discarded reply would show the commit
	return c, job
}

// requireUnblocked waits until a lock has no holder, and requires that it has no minimum hold.
func (t *trial) requireUnblocked(name string) {
	d := t.awaitLock(name, 0, 0)
	t.require(d.DelayedMs == 0, "%s stays blocked for %d ms, although no work has begun", name, d.DelayedMs)
}

func closeInConfirmation(o op) func(*trial) {
	return strictOnly(func(t *trial) {
		c, job := t.inConfirmation(request{Op: o})
		closing := c.do(opClose)
		pause(second / 2)
		c.setLink(condition{})
		closing.succeeds()
		job.returns(errClosed, succeeded) // a campaign may end without an error
		t.require(len(job.entries) == 0 && job.result.Token == 0 && job.result.Handle == "", "the job has begun")
		t.requireUnblocked(t.name)
	})
}

// cancelInConfirmation makes the first Cancel fail, so that the end of the client would overtake the retry.
func cancelInConfirmation(end request) func(*trial) {
	return strictOnly(func(t *trial) {
		t.useOwnProcess()
		c, job := t.inConfirmation(request{Op: opLock, Cancellable: true})
		c.setLink(condition{down: true})
		if end.Op == opClose {
			job.do(opCancel)
			job.returns(errCancelled)
			pause(settleTime) // the backoff of the Cancel grows
		}
		c.setLink(condition{connectDelay: 300 * time.Millisecond})
		c.start(end)
		t.requireUnblocked(t.name)
	})
}

func failedLockAllLeavesNoMinHold(t *trial) {
	first, busy := t.name+"/a", t.name+"/b"
	defer t.rivalLocks(busy)()
	jobs := request{Op: opLockAll, Names: []string{first, busy}, MinHold: hour, Timeout: settleTime}
	t.open(request{}).start(jobs).returns(errHeld)
	t.requireUnblocked(first)
}

func closedLockAllLeavesNoMinHold(t *trial) {
	c, first, busy := t.open(request{}), t.name+"/a", t.name+"/b"
	defer t.rivalLocks(busy)()
	jobs := c.start(request{Op: opLockAll, Names: []string{first, busy}, MinHold: hour})
	t.awaitLock(busy, 1, 1)
	c.do(opClose).succeeds()
	jobs.returns(errClosed, errLost)
	t.requireUnblocked(first)
}

// begunWorkKeepsMinHold also has an unused grant, so that the close must tell the holds apart.
func begunWorkKeepsMinHold(t *trial) {
	c := t.open(request{})
	bare, scoped, all := t.name+"/bare", t.name+"/scope", t.name+"/all"
	c.hold(request{Op: opLock, Name: bare, MinHold: hour})
	scope, _ := c.hold(request{Op: opScope, Name: scoped, MinHold: hour})
	scope.leave().succeeds()
	c.start(request{Op: opLockAll, Names: []string{all}, MinHold: hour}).succeeds()
	defer t.rivalLocks(t.name + "/b")()
	c.start(request{Op: opLockAll, Names: []string{t.name + "/a", t.name + "/b"}, MinHold: hour})
	t.awaitLock(t.name+"/b", 1, 1)
	c.do(opClose).succeeds()
	for _, name := range []string{bare, scoped, all} {
		t.require(millis(t.awaitLock(name, 0, 0).DelayedMs) > hour/2, "%s has lost its minimum hold", name)
	}
}

// exitInLockAll leaves a lock-all running on a thread that does not keep the program alive.
func exitInLockAll(t *trial) {
	// Go has no exit hook, and a waiting call keeps Node.js alive.
	t.appliesIf(t.driver.sdk.name != golang.name && t.driver.sdk.name != typescript.name)
	c, _ := startCancellableWait(t)
	first := t.name[:len(t.name)-1] // it sorts before the busy lock
	c.start(request{Op: opLockAll, Names: []string{first, t.name}, MinHold: hour})
	t.awaitLock(t.name, 1, 2)
	c.do(opExit)
	t.requireUnblocked(first)
}

func closeAfterCancelledReserve(t *trial) {
	t.useOwnProcess()
	reserve, resume := t.stalledAtRelease(request{Op: opReserve, Duration: hour, Cancellable: true})
	reserve.do(opCancel).succeeds()
	reserve.returns(succeeded, errCancelled)
	closing := t.send(request{Op: opClose, On: reserve.On})
	pause(second / 2)
	resume()
	closing.succeeds()
	if reserve.result.Outcome == succeeded {
		t.requireReserved(reserve.result.Handle, hour)
	} else {
		t.requireUnblocked(t.name)
	}
}
