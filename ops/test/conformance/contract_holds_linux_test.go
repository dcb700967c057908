//go:build system

package conformance

import "time"

const (
	// expiringTTL is the TTL of clients whose lease must run out. While responses are discarded, the service's lease
	// outlasts the client's by at least a third of it, which is the slack.
	expiringTTL = 3 * slack
	// lockDelay is long enough that a delay that was cut short cannot pass for one that was reported late.
	lockDelay = 2 * slack
	// maxSuspend outlasts a trial.
	maxSuspend = 300 * second
)

// An interruption makes a grant invalid while the service still has the hold.
type interruption struct {
	options request
	link    condition
}

var (
	byMaxHold    = interruption{options: request{MaxHold: slack}}
	byDeadline   = interruption{link: condition{mute: true}}
	bySuspension = interruption{options: request{MaxSuspend: maxSuspend}, link: condition{mute: true}}
)

// The steps that can follow an interruption.
func thenRelease(_ *sdkClient, holder *call)  { holder.do(opRelease).returns(errLost) }
func thenLeave(_ *sdkClient, holder *call)    { holder.leave().returns(errLost) }
func thenStepDown(_ *sdkClient, holder *call) { holder.leave() }
func thenClose(c *sdkClient, _ *call)         { c.do(opClose) }
func thenReconnect(c *sdkClient, _ *call)     { c.setLink(condition{}) }

// keepsLockDelay interrupts a hold. Whatever the holder does next, a rival must wait for the lock-delay.
func keepsLockDelay(kind op, by interruption, steps ...func(*sdkClient, *call)) func(*trial) {
	return func(t *trial) {
		c := t.open(request{TTL: expiringTTL})
		r := by.options
		r.Op, r.LockDelay = kind, lockDelay
		holder, _ := c.hold(r)
		var (
			passedOn time.Time
			err      error
		)
		rivalDone := make(chan struct{})
		go func() {
			defer close(rivalDone)
			_, err = t.rival.Lock(t.test.Context(), t.name)
			passedOn = time.Now()
		}()
		c.setLink(by.link)
		holder.do(opAwaitStop).succeeds()
		interrupted := time.Now()
		for _, step := range steps {
			step(c, holder)
		}
		t.require(isClosed(rivalDone, stepTimeout) && err == nil, "the rival did not get the lock")
		delay := passedOn.Sub(interrupted)
		t.require(delay >= (lockDelay-slack).duration(), "the lock passed on after %v, want %v", delay,
			lockDelay.duration())
	}
}

// lockAllKeepsLockDelay delays the second grant, so that it is still valid when the first reaches its maximum hold.
func lockAllKeepsLockDelay(step func(*sdkClient, *call)) func(*trial) {
	return func(t *trial) {
		a, b := t.name+"/a", t.name+"/b"
		release := t.rivalLocks(b)
		c := t.open(request{TTL: expiringTTL})
		all := c.start(request{
			Op: opLockAll, Names: []string{a, b}, MaxHold: settleTime + 2*slack, LockDelay: lockDelay,
		})
		t.awaitLock(b, 1, 1)
		pause(settleTime)
		release()
		all.succeeds().becomesInvalid()
		interrupted := time.Now()
		step(c, all)
		t.rivalLocks(b)
		delay := time.Since(interrupted)
		t.require(delay >= (lockDelay-slack).duration(), "%s passed on after %v, want %v", b, delay,
			lockDelay.duration())
	}
}

// closedScopeStaysSuspended restores the link after the close, so that renewals succeed while the body is running.
func closedScopeStaysSuspended(t *trial) {
	c := t.open(request{TTL: expiringTTL})
	scope, token := c.hold(request{Op: opScope, MaxSuspend: maxSuspend, LockDelay: lockDelay})
	c.setLink(condition{mute: true})
	scope.inBody(opAwaitStop).succeeds()
	c.do(opClose)
	c.start(request{Op: opLock, Name: t.name + "/later"}).returns(errClosed)
	c.setLink(condition{})
	pause(expiringTTL)
	t.staysHeld(t.name, token)
	left := time.Now()
	scope.leave()
	t.rivalLocks(t.name)
	delay := time.Since(left)
	t.require(delay >= (lockDelay-slack).duration(), "the lock passed on after %v, want %v", delay,
		lockDelay.duration())
}

func completedScope(t *trial) {
	c := t.open(request{})
	scope, _ := c.hold(request{Op: opScope, LockDelay: t.ifStrict(60 * second), MaxHold: 60 * second})
	scope.leave().succeeds()
	t.rivalLocks(t.name)
}

// inEachState takes bare grants through all their states, and inspects one in each.
func inEachState(inspect func(t *trial, grant *call, want accessors)) func(*trial) {
	return func(t *trial) {
		c := t.open(request{TTL: expiringTTL})
		lock := func(state string, r request) *call {
			t.test.Log("state:", state)
			r.Op, r.Name = opLock, t.name+"/"+state
			return c.start(r).succeeds()
		}
		valid, suspended, ended := accessors{Valid: true}, accessors{Suspended: true}, accessors{}
		inspect(t, lock("valid", request{}), valid)

		g := lock("released", request{})
		g.do(opRelease).succeeds()
		inspect(t, g, ended)

		g = lock("past its max hold", request{MaxHold: second})
		g.do(opAwaitStop).succeeds()
		inspect(t, g, ended)

		g = lock("force-released", request{})
		t.forceRelease(g.Name)
		g.do(opAwaitStop).succeeds()
		inspect(t, g, ended)

		expired := lock("past its deadline", request{})
		if t.fast() {
			c.setLink(condition{mute: true})
			expired.do(opAwaitStop).succeeds()
			c.setLink(condition{})
		} else {
			g = lock("suspended", request{MaxSuspend: maxSuspend})
			resumed := lock("resumed", request{MaxSuspend: maxSuspend})
			c.setLink(condition{mute: true})
			expired.do(opAwaitStop).succeeds()
			g.do(opAwaitStop).succeeds()
			resumed.do(opAwaitStop).succeeds()
			inspect(t, g, suspended)
			c.setLink(condition{})
			resumed.do(opAwaitResume).succeeds()
			inspect(t, resumed, valid)
		}
		inspect(t, expired, ended)

		g = lock("closed", request{})
		c.do(opClose).succeeds()
		inspect(t, g, ended)
	}
}

func accessorsAgree(t *trial, grant *call, want accessors) {
	got := grant.do(opState).succeeds().result.accessors
	t.require(got == want, "%s: got %+v, want %+v", grant.Name, got, want)
	check := errLost
	if want.Valid {
		check = succeeded
	}
	grant.do(opCheck).returns(check)
	if !want.Suspended {
		grant.do(opAwaitResume).returns(check).atOnce()
	}
}

func timeLeftOnlyIfValid(t *trial, grant *call, state accessors) {
	got := grant.do(opState).succeeds().result.TimeLeft
	t.require(got == state.Valid, "%s: has time left: got %v, want %v", grant.Name, got, state.Valid)
}

func scopeNeedsValidGrant(t *trial, grant *call, state accessors) {
	scope := grant.do(opEnter)
	if state.Valid {
		scope.proceeds()
		scope.leave().succeeds()
		t.awaitFree(grant.Name)
		return
	}
	isClosed(scope.done, slack.duration())
	t.require(len(scope.entries) == 0, "%s: the body ran", grant.Name)
	scope.returns(errLost)
}

func refusedGrantResumes(t *trial) {
	c := t.open(request{TTL: expiringTTL})
	grant, _ := c.hold(request{Op: opLock, MaxSuspend: maxSuspend})
	c.setLink(condition{mute: true})
	grant.do(opAwaitStop).succeeds()
	grant.do(opEnter).returns(errLost)
	c.setLink(condition{})
	grant.do(opAwaitResume).succeeds()
}

// keepsLock requires that some calls do not free a lock whose grant the application has received. Its work may need
// nothing but the token.
func keepsLock(calls ...op) func(*trial) {
	return func(t *trial) {
		grant, token := t.open(request{}).hold(request{Op: opLock, Cancellable: true})
		for _, o := range calls {
			grant.do(o).succeeds()
		}
		t.staysHeld(t.name, token)
	}
}

func lossStopsScope(t *trial) {
	scope, _ := t.open(request{TTL: expiringTTL}).hold(request{Op: opScope})
	stop := scope.inBody(opAwaitStop)
	stop.keepsWaiting(settleTime)
	t.forceRelease(t.name)
	stop.succeeds()
	scope.leave().returns(errLost)
}

func lossStopsLeader(t *trial) {
	leader, first := t.open(request{TTL: expiringTTL}).hold(request{Op: opCampaign})
	t.forceRelease(t.name)
	leader.inBody(opAwaitStop).succeeds()
	next := leader.leave().proceeds()
	t.require(next > first, "the second term has token %d, want more than %d", next, first)
	leader.leave().succeeds()
	t.awaitFree(t.name)
}

// lossStopsGenerator allows for the one item that is being produced at the loss.
func lossStopsGenerator(t *trial) {
	reader := t.open(request{TTL: expiringTTL}).do(opGenerator)
	if isClosed(reader.done, slack.duration()) && len(reader.entries) == 0 {
		reader.returns(errInvalid).saying("generator")
		t.awaitFree(t.name)
		return
	}
	reader.proceeds()
	t.forceRelease(t.name)
	late := reader.returns(errLost).result.LateItems
	t.require(late <= 1, "the generator yielded %d items after the loss", late)
}

func scopeRidesOutSuspension(t *trial) {
	c := t.open(request{TTL: expiringTTL})
	scope, token := c.hold(request{Op: opScope, MaxSuspend: maxSuspend})
	c.setLink(condition{mute: true})
	scope.inBody(opAwaitStop).succeeds()
	scope.inBody(opCheck).returns(errLost)
	resumption := scope.inBody(opAwaitResume)
	c.setLink(condition{})
	resumption.succeeds()
	scope.inBody(opCheck).succeeds()
	t.staysHeld(t.name, token)
	scope.leave().succeeds()
	t.awaitFree(t.name)
}

func leaderRidesOutSuspension(t *trial) {
	c := t.open(request{TTL: expiringTTL})
	leader, first := c.hold(request{Op: opCampaign, MaxSuspend: maxSuspend})
	c.setLink(condition{mute: true})
	leader.inBody(opAwaitStop).succeeds()
	leader.leave().keepsWaiting(second / 2)
	c.setLink(condition{})
	next := leader.proceeds()
	t.require(next == first, "the leader continues with token %d, want %d", next, first)
	leader.leave().succeeds()
	t.awaitFree(t.name)
}

func closeFreesBareGrant(t *trial) {
	c := t.open(request{})
	grant, _ := c.hold(request{Op: opLock, LockDelay: t.ifStrict(60 * second)})
	c.do(opClose).succeeds().atOnce()
	grant.do(opCheck).returns(errLost)
	t.rivalLocks(t.name)
	c.do(opLock).returns(errClosed)
	c.do(opClose).succeeds()
}

// closeFreesGrantOfRunningThread uses the body of another client's scope as that thread.
func closeFreesGrantOfRunningThread(t *trial) {
	thread, _ := t.open(request{}).hold(request{Op: opScope, Name: t.name + "/other"})
	defer thread.leave()
	c := t.open(request{})
	c.hold(request{Op: opLock, In: thread.ID})
	c.do(opClose)
	t.awaitFree(t.name)
}

// closeDuring closes a client that has a running body, a bare grant and a wait. Only the first may keep its lock.
func closeDuring(kind op) func(*trial) {
	return func(t *trial) {
		c := t.open(request{TTL: expiringTTL})
		holder, token := c.hold(request{Op: kind})
		bare, _ := c.hold(request{Op: opLock, Name: t.name + "/bare"})
		busy := t.name + "/busy"
		t.rivalLocks(busy)
		wait := c.start(request{Op: opLock, Name: busy})
		t.awaitLock(busy, 1, 1)

		c.do(opClose)
		holder.inBody(opAwaitStop).succeeds().atOnce()
		// A close that waits for the work leaves its grant valid meanwhile.
		if name := t.driver.sdk.name; name != golang.name && (kind == opScope || name != java.name) {
			holder.inBody(opCheck).returns(errLost)
		}
		wait.returns(errClosed)
		c.start(request{Op: opLock, Name: t.name + "/later"}).returns(errClosed)
		t.awaitLock(busy, 1, 0)
		t.awaitFree(bare.Name)
		bare.do(opCheck).returns(errLost)
		pause(expiringTTL) // the closed client must still renew
		t.staysHeld(t.name, token)

		holder.leave()
		t.open(request{}).do(opLock).succeeds().atOnce()
		t.require(isClosed(holder.done, stepTimeout), "%s did not return", kind)
	}
}
