//go:build system

package conformance

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// set returns n names below the trial's name, in byte order.
func (t *trial) set(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("%s/%06d", t.name, i))
	}
	return names
}

// inUse returns the names below the trial's name that are held, awaited, delayed or reserved.
func (t *trial) inUse() (names []string) {
	for info, err := range t.rival.List(t.test.Context(), t.name+"/") {
		t.require(err == nil, "list: %v", err)
		names = append(names, info.Name)
	}
	return names
}

func (t *trial) awaitInUse(want ...string) {
	reached := becomesTrue(func() bool { return slices.Equal(t.inUse(), want) })
	t.require(reached, "%q are in use, want %q", t.inUse(), want)
}

// lockAllRoundTrips makes each round trip so slow that the time of the work does not count.
func lockAllRoundTrips(t *trial) {
	const roundTrip = 2 * time.Second
	t.useOwnProcess()
	c := t.open(request{})
	c.start(request{Op: opLockAll, Names: t.set(20)}).succeeds().do(opRelease).succeeds()
	pause(settleTime) // the window forgets these calls
	c.setLink(condition{delay: roundTrip})
	all := c.start(request{Op: opLockAll, Names: t.set(1000)}).succeeds()
	t.require(all.took < 11*roundTrip, "took %.1f round trips", all.took.Seconds()/roundTrip.Seconds())
	c.setLink(condition{})
	all.do(opRelease).succeeds()
	t.awaitInUse()
}

func lockSomeRoundTrips(t *trial) {
	const roundTrip = time.Second
	c := t.open(request{})
	c.works()
	c.setLink(condition{delay: roundTrip})
	some := c.start(request{Op: opLockAny, Names: t.set(60), Count: 30}).succeeds()
	t.require(some.took < 15*roundTrip, "took %.1f round trips", some.took.Seconds()/roundTrip.Seconds())
	c.setLink(condition{})
}

func lockAllTryFreesNames(t *trial) {
	c, names := t.open(request{}), t.set(3)
	t.rivalLocks(names[2])
	c.works()
	c.setLink(condition{delay: 500 * time.Millisecond})
	c.start(request{Op: opLockAll, Names: names, Try: true}).returns(errHeld)
	inUse := t.inUse()
	t.require(slices.Equal(inUse, names[2:]), "%q are in use", inUse)
	c.setLink(condition{})
}

func lockAllKeepsPrefix(t *trial) {
	names := t.set(30)
	release := t.rivalLocks(names[10])
	all := t.open(request{}).start(request{Op: opLockAll, Names: names, MinHold: hour})
	t.awaitLock(names[10], 1, 1)
	t.awaitInUse(names[:11]...)
	release()
	all.succeeds()
	t.awaitInUse(names...)
}

func lockAllsOverlap(t *trial) {
	names := t.set(12)
	var calls []*call
	for i := range 6 {
		set := slices.Concat(names[2*i:], names[:1+i])
		calls = append(calls, t.open(request{}).start(request{Op: opLockAll, Names: set}))
	}
	t.finishAll(calls)
}

// finishAll releases the result of each acquire as soon as the acquire has succeeded.
func (t *trial) finishAll(waiting []*call) {
	finished := becomesTrue(func() bool {
		waiting = slices.DeleteFunc(waiting, func(c *call) bool {
			done := isClosed(c.done, time.Millisecond)
			if done {
				c.succeeds().do(opRelease).succeeds()
			}
			return done
		})
		return len(waiting) == 0
	})
	t.require(finished, "%d calls still wait", len(waiting))
}

// lockAllTriesAtOnce first shows the reason, which needs no race: a try touches no name after the first that it loses.
func lockAllTriesAtOnce(t *trial) {
	names := t.set(3)
	try := request{Op: opLockAll, Names: names, Try: true}
	for i := range 2 { // the first name that two sets have in common need not be the first of either
		release := t.rivalLocks(names[i])
		t.open(request{Hook: hookPrints}).start(try).returns(errHeld)
		pause(settleTime)
		t.require(t.logged("hook "+regexp.QuoteMeta(names[i+1])) == 0, "the call has tried a later name")
		release()
		t.awaitInUse()
	}

	one, other := t.open(request{}), t.open(request{})
	for range 10 {
		t.awaitInUse()
		tries := []*call{one.start(try), other.start(try)}
		tries = slices.DeleteFunc(tries, func(c *call) bool {
			return c.returns(succeeded, errHeld).result.Outcome == errHeld
		})
		t.require(len(tries) == 1, "%d of two tries have succeeded", len(tries))
		tries[0].do(opRelease).succeeds()
	}
}

// setLimits has its own process. Parsing and checking 100,001 names blocks an event loop, which on a busy machine would
// cost other scenarios their leases.
func setLimits(t *trial) {
	t.useOwnProcess()
	c := t.open(request{})
	c.start(request{Op: opLockAll}).returns(errInvalid).saying(`100,?000`)
	c.start(request{Op: opLockAll, Names: t.set(mortise.MaxLockAllNames + 1)}).returns(errInvalid).saying(`100,?000`)
	for _, try := range []bool{false, true} {
		c.start(request{Op: opLockAny, Try: try}).returns(errInvalid).saying(`1,?000`)
		c.start(request{Op: opLockAny, Try: try, Names: t.set(1001)}).returns(errInvalid).saying(`1,?000`)
		c.start(request{Op: opLockAny, Try: try, Names: []string{t.name, "\n"}}).returns(errInvalid)
		c.start(request{Op: opLockAny, Try: try, Names: t.set(2), Count: 3}).returns(errInvalid).saying("count")
	}
	c.start(request{Op: opShare}).returns(errInvalid).saying(`10,?000`)
	c.start(request{Op: opShare, Partitions: mortise.MaxPartitions + 1}).returns(errInvalid).saying(`10,?000`)
	t.awaitInUse()
}

func setsFailAtQuota(t *trial) {
	client := t.openAtFullQuota()
	client.start(request{Op: opLockAll, Names: t.set(2)}).returns(errQuota).saying("holds")
	for _, try := range []bool{false, true} {
		client.start(request{Op: opLockAny, Names: t.set(2), Try: try}).returns(errQuota).saying("holds")
	}
}

func setsRefuseFastTier(t *trial) {
	c := t.open(request{})
	c.start(request{Op: opLockAny, Names: t.set(2), FastTTL: 10 * second}).returns(errInvalid).saying("strict")
	c.start(request{Op: opShare, Partitions: 2, FastTTL: 10 * second}).returns(errInvalid).saying("strict")
}
