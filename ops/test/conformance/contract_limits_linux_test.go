//go:build system

package conformance

import (
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const pausedText = `is paused: the limit of \S+ is 0`

func (t *trial) setLimit(pattern string, limit uint32) {
	_, err := t.locks.SetLimit(t.test.Context(), &lockv1.SetLimitRequest{Name: pattern, Limit: &limit, Reason: "test"})
	t.require(err == nil, "set the limit of %s: %v", pattern, err)
}

// counted returns r as a counted acquire.
func counted(r request) request {
	r.Op, r.Mode = opLock, "counted"
	return r
}

func omittedLimit(t *trial) {
	c := t.open(request{})
	_, token := c.hold(request{Op: opLock, Name: t.name + "/other"})
	c.start(counted(request{})).returns(errInvalid).atOnce().saying("set-limit, or pass a limit")
	t.setLimit(t.name, 3)
	c.start(counted(request{Permits: 4})).returns(errInvalid).atOnce().saying("is now 3")
	c.start(counted(request{Permits: 2})).succeeds()
	c.start(counted(request{Limit: 1})).succeeds()
	c.start(counted(request{Limit: 9, Try: true})).returns(errHeld)
	t.requireHeld(t.name+"/other", token)
}

func raiseAdmitsWaiter(t *trial) {
	t.setLimit(t.name, 1)
	c := t.open(request{})
	c.hold(counted(request{}))
	waiter := t.open(request{}).start(counted(request{}))
	t.awaitLock(t.name, 1, 1)
	t.setLimit(t.name, 2)
	waiter.succeeds()
	t.awaitLock(t.name, 2, 0)
}

func pauseIsExplained(t *trial) {
	t.setLimit(t.name, 0)
	c := t.open(request{})
	c.works()
	c.start(counted(request{Try: true})).returns(errHeld)
	c.start(counted(request{Timeout: settleTime})).returns(errHeld).saying(pausedText)
	if t.driver.sdk.name != java.name { // its try returns an empty Optional
		c.start(counted(request{Try: true})).returns(errHeld).saying(pausedText)
	}
}

// pauseChangesDuringWait has a short TTL, because a waiter learns of a pause only when it repeats its acquire.
func pauseChangesDuringWait(t *trial) {
	t.setLimit(t.name, 1)
	t.open(request{}).hold(counted(request{}))
	c := t.open(request{TTL: 6 * second})
	for _, limit := range []uint32{0, 1} {
		waiter := c.start(counted(request{Timeout: 2 * slack}))
		t.awaitLock(t.name, 1, 1)
		t.setLimit(t.name, limit)
		message := waiter.returns(errHeld).result.Message
		t.require(strings.Contains(message, "paused") == (limit == 0), "at the limit %d: %s", limit, message)
		t.awaitLock(t.name, 1, 0)
	}
}

func loweredLimitRejectsWaiter(t *trial) {
	t.setLimit(t.name, 4)
	c := t.open(request{TTL: 6 * second})
	holder, token := c.hold(counted(request{Permits: 3}))
	large := c.start(counted(request{Permits: 3}))
	t.awaitLock(t.name, 1, 1)
	small := c.start(counted(request{}))
	t.awaitLock(t.name, 1, 2)
	t.setLimit(t.name, 2)
	large.returns(errInvalid).saying("more permits than the lock's limit")
	small.keepsWaiting(c.TTL + second)
	t.require(t.awaitLock(t.name, 1, 1).Holders[0].Token == token, "the holder has changed")
	holder.do(opCheck).succeeds()
	holder.do(opRelease).succeeds()
	small.succeeds()
}

// nestedPermits takes more permits in one scope than the limit that the acquires pass.
func nestedPermits(t *trial) {
	t.setLimit(t.name, 2)
	c := t.open(request{})
	r := counted(request{Limit: 1})
	scope, _ := c.hold(request{Op: opScope, Mode: r.Mode, Limit: r.Limit})
	r.In = scope.ID
	c.start(r).succeeds()
	waiter := c.start(r)
	t.awaitLogged(t.name, notReentrant)
	t.setLimit(t.name, 3)
	waiter.succeeds()
	scope.leave().succeeds()
}

func patternSkipsMembers(t *trial) {
	first := t.worker(request{Partitions: 4})
	before := t.awaitShares(first)
	t.setLimit(t.name+"/*", 1)
	next := t.worker(request{Partitions: 4})
	t.requireMoved(before, t.awaitShares(first, next), 2)
}
