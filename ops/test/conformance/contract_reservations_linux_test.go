//go:build system

package conformance

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	_ "modernc.org/sqlite"
)

const hour = 3600 * second

func strictOnly(run func(*trial)) func(*trial) {
	return func(t *trial) {
		t.appliesIf(!t.fast())
		run(t)
	}
}

// reserve reserves the trial's lock, and returns the handle.
func (c *sdkClient) reserve(d millis) string {
	return c.start(request{Op: opReserve, Duration: d}).succeeds().result.Handle
}

func (c *sdkClient) claim(handle string) *call { return c.start(request{Op: opLock, Handle: handle}) }

func (c *call) extend(d millis) *call { return c.start(request{Op: opExtend, Duration: d}) }

func (c *sdkClient) unreserve(handle string) *call {
	return c.start(request{Op: opUnreserve, Handle: handle})
}

// finish ends the reservation of a claim, and releases its lock.
func (c *call) finish() {
	c.succeeds().do(opEnd).succeeds()
	c.do(opRelease).succeeds()
}

// requireReserved waits until the trial's lock has no claim, and requires that it is reserved for about d.
func (t *trial) requireReserved(handle string, d millis) {
	r := t.awaitLock(t.name, 0, 0).Reservation
	left := millis(r.GetRemainingMs())
	t.require(r.GetHandle() == handle && d-120*second < left && left <= d,
		"got the reservation {%v}, want %s for about %d ms", r, handle, d)
}

func reservationOutlivesCreator(t *trial) {
	t.name += "/é ???>>>" // its encoding has both characters that distinguish base64url
	i := slices.IndexFunc(languages, func(l language) bool { return l.name == t.driver.sdk.name })
	creator := *t
	creator.driver = t.startDriver(t.test, languages[(i+2)%len(languages)]) // Python's two clients are neighbours
	handle := creator.open(request{TTL: expiringTTL}).reserve(hour)
	creator.driver.Kill()
	pause(expiringTTL + settleTime)

	c := t.open(request{})
	c.start(request{Op: opLock, Try: true}).returns(errHeld)
	c.start(request{Op: opReserve, Duration: hour, Try: true}).returns(errHeld)
	scope, _ := c.hold(request{Op: opScope, Handle: handle + "\n"})
	scope.extend(2 * hour).succeeds()
	scope.extend(second).succeeds()
	scope.leave().succeeds()
	t.requireReserved(handle, 2*hour)

	last := c.claim(handle).succeeds()
	last.do(opEnd).succeeds()
	last.extend(hour).returns(errEnded)
	t.requireHeld(t.name, last.result.Token)
	last.finish()
	c.start(request{Op: opLock, Try: true}).succeeds()
}

// stalledAtRelease starts a call, and returns once its release has been sent. The link then stalls until resume.
func (t *trial) stalledAtRelease(r request) (c *call, resume func()) {
	spy := startSpy(t.test, t.driver.sdk, t.node)
	stalled, stall := context.WithCancel(t.test.Context())
	resumed, resume := context.WithCancel(t.test.Context())
	spy.onRelease.Store(new(func() {
		stall()
		<-resumed.Done()
	}))
	c = t.open(request{Endpoint: t.endpoint(spy.endpoint)}).start(r)
	t.require(isClosed(stalled.Done(), stepTimeout), "%s has sent no release", r.Op)
	return c, resume
}

func reserveKeepsTimeout(t *trial) {
	const timeout = requestTimeout - slack - second/2 // so that a wait for the request timeout fails
	reserve, resume := t.stalledAtRelease(request{Op: opReserve, Duration: hour, Timeout: timeout})
	reserve.succeeds().within(timeout)
	resume()
	t.requireReserved(reserve.result.Handle, hour)
}

func cancelledReserve(t *trial) {
	t.useOwnProcess()
	reserve, resume := t.stalledAtRelease(request{Op: opReserve, Duration: hour, Cancellable: true})
	reserve.do(opCancel).succeeds()
	t.require(isClosed(reserve.done, slack.duration()), "the reserve ignores its cancellation")
	resume()
	if reserve.returns(succeeded, errCancelled).result.Outcome == succeeded {
		t.requireReserved(reserve.result.Handle, hour)
	} else {
		t.open(request{}).do(opLock).succeeds()
	}
}

func concurrentClaims(t *trial) {
	clients := []*sdkClient{t.open(request{}), t.open(request{})}
	handle := clients[0].reserve(hour)
	var waiting []*call
	for i := range 20 {
		waiting = append(waiting, clients[i%2].start(request{Op: opScope, Handle: handle}))
	}
	entered := func(c *call) bool { return len(c.entries) > 0 }
	for previous := uint64(0); len(waiting) > 0; {
		proceeds := becomesTrue(func() bool { return slices.ContainsFunc(waiting, entered) })
		t.require(proceeds, "none of the last %d claims was granted", len(waiting))
		i := slices.IndexFunc(waiting, entered)
		scope, token := waiting[i], waiting[i].proceeds()
		waiting = slices.Delete(waiting, i, i+1)
		pause(second / 5)
		t.require(!slices.ContainsFunc(waiting, entered), "two claims overlap")
		t.require(token > previous, "token %d follows %d", token, previous)
		scope.leave().succeeds()
		previous = token
	}
	t.requireReserved(handle, hour)
}

// fencedStore returns a function that commits a fenced transaction in a new database.
func (t *trial) fencedStore() (write func(token uint64) error) {
	table := fence.Table{Dialect: fence.SQLite}
	db, err := sql.Open("sqlite", filepath.Join(t.test.TempDir(), "store.db"))
	t.require(err == nil, "opening the store: %v", err)
	t.test.Cleanup(func() { db.Close() })
	_, err = db.Exec(table.DDL())
	t.require(err == nil, "creating the fence: %v", err)
	return func(token uint64) error {
		tx, err := db.Begin()
		t.require(err == nil, "beginning a transaction: %v", err)
		return errors.Join(table.Check(t.test.Context(), tx, t.name, mortise.Token(token)), tx.Commit())
	}
}

// pausedClaimer writes for the claimers, because an SDK would stop the stale write before it reaches the store.
func pausedClaimer(t *trial) {
	c, write, paused := t.open(request{}), t.fencedStore(), *t
	handle := c.reserve(hour)
	paused.useOwnProcess()
	first := paused.open(request{TTL: expiringTTL}).claim(handle)
	t.require(write(first.proceeds()) == nil, "the first claimer cannot write")
	paused.driver.Signal(syscall.SIGSTOP)
	successor := c.claim(handle)
	t.require(write(successor.proceeds()) == nil, "the successor cannot write")
	paused.driver.Signal(syscall.SIGCONT)
	t.require(errors.Is(write(first.result.Token), fence.ErrStale), "the fence did not reject the paused claimer")
	first.do(opEnd).returns(errLost)
	first.extend(2 * hour).returns(errLost)
	successor.do(opRelease).succeeds()
	t.requireReserved(handle, hour)
}

func killedClaimer(t *trial) {
	c, killed := t.open(request{}), *t
	handle := c.reserve(hour)
	killed.useOwnProcess()
	killed.open(request{TTL: expiringTTL}).claim(handle).succeeds()
	killed.driver.Kill()
	t.requireReserved(handle, hour)
	c.claim(handle).finish()
}

// abandonedClaims gives up a claim whose grant is in flight, and then claims that wait for another.
func abandonedClaims(t *trial) {
	t.useOwnProcess()
	c := t.open(request{})
	handle := c.reserve(hour)
	c.setLink(condition{mute: true})
	unseen := c.start(request{Op: opLock, Handle: handle, Cancellable: true})
	t.awaitLock(t.name, 1, 0)
	unseen.do(opCancel)
	unseen.returns(errCancelled)
	c.setLink(condition{})
	t.requireReserved(handle, hour)

	holder, closing := t.open(request{}), t.open(request{})
	holder.claim(handle).succeeds()
	cancelled, closed := c.start(request{Op: opLock, Handle: handle, Cancellable: true}), closing.claim(handle)
	c.start(request{Op: opLock, Handle: handle, Try: true}).returns(errHeld).atOnce()
	c.start(request{Op: opLock, Handle: handle, Timeout: slack}).returns(errHeld).within(slack)
	cancelled.do(opCancel)
	cancelled.returns(errCancelled)
	closing.do(opClose)
	closed.returns(errClosed)
	holder.do(opClose).succeeds()
	pause(slack) // a claim that still retried would get the lock
	t.requireReserved(handle, hour)
	c.claim(handle).finish()
}

func claimPassesWaiters(t *trial) {
	c := t.open(request{})
	handle := c.reserve(hour)
	first := c.do(opLock)
	t.awaitLock(t.name, 0, 1)
	next := c.start(request{Op: opReserve, Duration: hour})
	t.awaitLock(t.name, 0, 2)
	c.claim(handle).succeeds().do(opRelease).succeeds()
	t.awaitLock(t.name, 0, 2)
	c.claim(handle).finish()
	first.succeeds().do(opRelease).succeeds()
	t.requireReserved(next.succeeds().result.Handle, hour)
}

func claimIsOneWait(t *trial) {
	other, c := t.open(request{}), t.open(request{Hook: hookPrints})
	handle := other.reserve(hour)
	holder := other.claim(handle).succeeds()
	wait := c.claim(handle)
	t.observes(t.name, t.startEvent(true), "queued")
	wait.keepsWaiting(settleTime)
	c.setLink(condition{down: true})
	holder.do(opRelease).succeeds()
	wait.keepsWaiting(requestTimeout + settleTime)
	c.setLink(condition{})
	wait.finish()
	t.observes(t.name, t.startEvent(true), "queued", t.grantEvent(wait.result.Token)+overASecond,
		"ended released"+anyTime)
}

func waitingClaimBacksOff(t *trial) {
	other, spy := t.open(request{}), startSpy(t.test, t.driver.sdk, t.node)
	handle := other.reserve(hour)
	holder := other.claim(handle).succeeds()
	wait := t.open(request{Endpoint: t.endpoint(spy.endpoint)}).claim(handle)
	wait.keepsWaiting(slack)
	t.require(spy.seen().acquires <= 30, "the claim has made %d tries", spy.seen().acquires)
	holder.finish()
	wait.returns(errEnded)
}

func nestedClaim(t *trial) {
	c := t.open(request{})
	t.requireNestingReported(c, c.reserve(hour))
}

func malformedHandles(t *trial) {
	c := t.open(request{})
	handle := c.reserve(hour)
	bad := []string{" ", t.name, handle + "0", handle + ".", `"` + handle + `"`, lockv1.FormatHandle(t.name, 0, 0)}
	for i := 1; i < len(handle); i++ {
		altered := []byte(handle)
		altered[i] ^= 1
		bad = append(bad, handle[:i], string(altered))
	}
	for _, h := range bad {
		c.claim(h).returns(errInvalid).saying("malformed or truncated reservation handle")
	}
	t.requireReserved(handle, hour)
}

func endedHandles(t *trial) {
	c := t.open(request{})
	unrelated, _ := c.hold(request{Op: opLock, Name: t.name + "/unrelated"})
	var handles []string
	allFail := func(more ...string) {
		handles = append(handles, more...)
		for _, h := range handles {
			c.claim(h).returns(errEnded).atOnce().saying("reservation.* has ended")
		}
	}
	expired := c.reserve(second)
	pause(slack)
	allFail(expired)
	ended := c.reserve(hour)
	c.claim(ended).finish()
	allFail(ended)
	forced := c.reserve(hour)
	interrupted := c.claim(forced).succeeds()
	t.forceRelease(t.name)
	allFail(forced)

	release := t.rivalLocks(t.name)
	allFail()
	release()
	successor := c.reserve(hour)
	_, token, key, _ := lockv1.ParseHandle(successor)
	allFail(lockv1.FormatHandle(t.name, token+1, key), lockv1.FormatHandle(t.name, token, key^1))
	interrupted.do(opEnd).returns(errLost)
	t.requireReserved(successor, hour)
	unrelated.do(opRelease).succeeds()
}

func foreignHandle(t *trial) {
	w := startSecure(t.test, 1, tenantPolicy(2))
	open := func(tenant int) *sdkClient {
		endpoint := t.tlsEndpoint(w.direct(t.driver.sdk)[0])
		return t.open(request{Endpoint: endpoint, CAFile: w.CAFile(), Token: tenantToken(tenant)})
	}
	handle, stranger := open(0).reserve(hour), open(1)
	unrelated, _ := stranger.hold(request{Op: opLock, Name: t.name + "/unrelated"})
	stranger.claim(handle).returns(errDenied).atOnce().saying("another identity")
	stranger.unreserve(handle).returns(errDenied).atOnce().saying("another identity")
	unrelated.do(opRelease).succeeds()
	open(0).claim(handle).finish()
}

func invalidReservationCalls(t *trial) {
	c := t.open(request{})
	handle := c.reserve(hour)
	for _, r := range []request{{LockDelay: second}, {MinHold: second}, {FastTTL: expiringTTL}} {
		r.Op, r.Handle = opLock, handle
		c.start(r).returns(errInvalid)
	}
	claim := c.claim(handle).succeeds()
	for _, d := range []millis{0, 169 * hour} {
		c.start(request{Op: opReserve, Duration: d}).returns(errInvalid)
		claim.extend(d).returns(errInvalid)
	}
	claim.do(opSetMinHold).returns(errInvalid)
	claim.do(opRelease).succeeds()
	claim.do(opEnd).returns(errLost)
	t.requireReserved(handle, hour)

	ordinary, _ := c.hold(request{Op: opLock, Name: t.name + "/ordinary", MinHold: hour})
	ordinary.do(opEnd).returns(errInvalid)
	ordinary.extend(hour).returns(errInvalid)
}

// repeatedChanges delays an extension beyond its duration, and discards the response to an end.
func repeatedChanges(t *trial) {
	c := t.open(request{})
	claim := c.claim(c.reserve(hour)).succeeds()
	c.setLink(condition{down: true})
	extension := claim.extend(1)
	pause(second / 2)
	c.setLink(condition{})
	extension.succeeds()
	claim.extend(hour).succeeds()

	c.setLink(condition{mute: true})
	end := claim.do(opEnd)
	t.require(becomesTrue(func() bool { return t.awaitLock(t.name, 1, 0).Reservation == nil }), "the end had no effect")
	c.setLink(condition{})
	end.succeeds()
}

func reservationIsShown(t *trial) {
	c := t.open(request{})
	t.require(c.do(opShow).succeeds().result.Reservation == nil, "a free lock has a reservation")
	handle := c.reserve(hour)
	reserver := t.awaitLock(t.name, 0, 0).Reservation.GetClient()
	shows := func(c *call) *call {
		r := c.result.Reservation
		t.require(r != nil && r.Handle == handle && r.Client == reserver && hour/2 < r.Remaining && r.Remaining <= hour,
			"%s shows %+v, want %s by %q for about an hour", c.Op, r, handle, reserver)
		return c
	}
	again := request{Op: opReserve, Duration: hour, Try: true}
	byReserver := `is reserved by .?` + regexp.QuoteMeta(reserver) + `.? for another \d`
	shows(c.do(opShow).succeeds())
	shows(c.do(opList).succeeds())
	shows(c.start(again).returns(errHeld)).saying(byReserver)
	shows(c.start(request{Op: opLock, Timeout: slack}).returns(errHeld)).saying(byReserver)

	claim := c.claim(handle).succeeds()
	shows(c.do(opShow).succeeds())
	shows(c.start(again).returns(errHeld)).saying("is held by")
	claim.do(opEnd).succeeds()
	t.require(c.start(again).returns(errHeld).result.Reservation == nil, "an ended reservation is shown")
}

// watchSeesReservation reads the watch only between the changes, so that the holders never differ.
func watchSeesReservation(t *trial) {
	c := t.open(request{})
	watch := t.open(request{}).do(opWatch).succeeds()
	sees := func(d millis) {
		r := watch.do(opNext).succeeds().atOnce().result.Reservation
		t.require(r != nil && d-120*second < r.Remaining && r.Remaining <= d, "got %+v, want about %d ms", r, d)
	}
	handle := c.reserve(hour)
	sees(hour)
	claim := c.claim(handle).succeeds()
	claim.extend(2 * hour).succeeds()
	claim.do(opRelease).succeeds()
	sees(2 * hour)

	claim = c.claim(handle).succeeds()
	sees(2 * hour)
	blocked := watch.do(opNext)
	blocked.keepsWaiting(settleTime)
	claim.do(opEnd).succeeds()
	t.require(blocked.succeeds().within(settleTime).result.Reservation == nil, "an ended reservation is shown")
}

// watchSeesExpiry has a bound that is shorter than the 10 s for which a Describe blocks.
func watchSeesExpiry(t *trial) {
	const duration = 4 * second
	c := t.open(request{})
	c.reserve(duration)
	expired := c.do(opWatch).succeeds().do(opNext).succeeds().within(duration)
	t.require(expired.result.Reservation == nil, "an expired reservation is shown")
}

func unreserves(t *trial) {
	c := t.open(request{})
	handle := t.open(request{}).reserve(hour)
	c.unreserve(handle[1:]).returns(errInvalid)
	t.require(c.unreserve(handle).succeeds().result.Running, "the reservation was not running")
	successor := c.start(request{Op: opReserve, Duration: hour, Try: true}).succeeds().result.Handle
	t.require(!c.unreserve(handle).succeeds().result.Running, "an ended reservation was running")
	t.requireReserved(successor, hour)
}

func unreserveAwaitsClaim(t *trial) {
	c := t.open(request{})
	handle := c.reserve(hour)
	claim := t.open(request{}).claim(handle).succeeds()
	wait := c.unreserve(handle)
	c.start(request{Op: opUnreserve, Handle: handle, Try: true}).returns(errHeld).atOnce()
	c.start(request{Op: opUnreserve, Handle: handle, Timeout: slack}).returns(errHeld).within(slack)
	wait.keepsWaiting(settleTime)
	claim.extend(hour).succeeds()
	claim.do(opRelease).succeeds()
	t.require(wait.succeeds().result.Running, "the reservation was not running")
	c.start(request{Op: opLock, Try: true}).succeeds()
}

func unreserveKeepsTimeout(t *trial) {
	const timeout = requestTimeout - slack - second/2 // as in reserveKeepsTimeout
	c := t.open(request{})
	unreserve, resume := t.stalledAtRelease(request{Op: opUnreserve, Handle: c.reserve(hour), Timeout: timeout})
	unreserve.succeeds().within(timeout)
	resume()
	c.do(opLock).succeeds()
}

func outlastingClaimWarns(t *trial) {
	const duration, warning = 2 * slack, "outlasted its reservation"
	c := t.open(request{})
	claim := func(suffix string, d millis) *call {
		reserve := c.start(request{Op: opReserve, Name: t.name + suffix, Duration: d})
		scope, _ := c.hold(request{Op: opScope, Handle: reserve.succeeds().result.Handle})
		return scope
	}
	timely, extended := claim("/timely", hour), claim("/extended", duration)
	extended.extend(hour).succeeds()
	ended := claim("/ended", duration)
	ended.do(opEnd).succeeds()
	late, endedLate := claim("/late", duration), claim("/late/ended", duration)
	pause(duration + second)
	endedLate.do(opEnd).succeeds()
	for _, scope := range []*call{timely, extended, ended, late, endedLate} {
		scope.leave().succeeds()
	}
	t.require(becomesTrue(func() bool { return t.logged(t.name+"/late", warning) == 2 }), "a late claim has not warned")
	t.require(t.logged(t.name, warning) == 2, "a claim has warned although its reservation had not expired")
}

func handleAsName(t *trial) {
	c := t.open(request{})
	handle := c.reserve(hour)
	for _, r := range []request{
		{Op: opLock}, {Op: opScope}, {Op: opCampaign}, {Op: opShow}, {Op: opReserve, Duration: hour},
		{Op: opLockAll, Names: []string{handle}}, {Op: opLock, FastTTL: expiringTTL}, {Op: opWatch}, {Op: opList},
	} {
		r.Name = handle
		c.start(r).returns(errInvalid).atOnce().saying("handle of a reservation of")
	}
}

func liftsMinHold(t *trial) {
	c := t.open(request{})
	job := request{Op: opLock, Try: true, MinHold: hour}
	lift := func(g *call) bool { return g.do(opSetMinHold).succeeds().result.Running }
	first, _ := c.hold(job)
	t.require(lift(first), "the minimum hold of a valid grant was not running")
	first.do(opRelease).succeeds()

	retry, _ := c.hold(job)
	retry.do(opRelease).succeeds()
	t.require(!lift(first), "a grant has lifted the minimum hold of its successor")
	retry.start(request{Op: opSetMinHold, Duration: 2 * hour}).succeeds()
	t.require(millis(t.awaitLock(t.name, 0, 0).DelayedMs) > hour, "the minimum hold was not lengthened")
	t.require(lift(retry), "the minimum hold of a released grant was not running")
	c.hold(job)
}
