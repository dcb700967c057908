//go:build system

package conformance

import (
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// turnOf returns the lock at which the callers of a pool queue.
func turnOf(names ...string) string {
	names = slices.Sorted(slices.Values(names))
	hash := sha256.Sum256([]byte(strings.Join(names, "\n")))
	return fmt.Sprintf("%s#pool-%x-turn", names[0], hash[:8])
}

func (t *trial) rivalReserves(name string, d millis) {
	_, err := t.rival.Reserve(t.test.Context(), name, d.duration())
	t.require(err == nil, "the rival did not reserve %s: %v", name, err)
}

// fill takes all names with concurrent calls.
func (c *sdkClient) fill(r request) (holders []*call) {
	r.Op = opLockAny
	var got []string
	for range r.Names {
		holders = append(holders, c.start(r))
	}
	for _, h := range holders {
		got = append(got, h.succeeds().result.Name)
		c.t.requireHeld(h.result.Name, h.result.Token)
	}
	slices.Sort(got)
	c.t.require(slices.Equal(got, r.Names), "got the names %q", got)
	return holders
}

func lockAnyFillsPool(t *trial) {
	c, names := t.open(request{}), t.set(8)
	holders := c.fill(request{Names: names})
	c.start(request{Op: opLockAny, Names: names, Timeout: second}).returns(errHeld).within(second)
	next := c.start(request{Op: opLockAny, Names: names})
	next.keepsWaiting(settleTime)
	holders[3].do(opRelease).succeeds()
	t.require(next.succeeds().result.Name == holders[3].result.Name, "got %s", next.result.Name)
	holders[3] = next
	for _, h := range holders {
		h.do(opRelease).succeeds()
	}
	t.awaitInUse()
}

// lockAnyChoosesEvenly fails by chance less than once in a million runs.
func lockAnyChoosesEvenly(t *trial) {
	const jobs, least = 100, 5
	c, names, chosen := t.open(request{}), t.set(4), map[string]int{}
	for range jobs {
		job := c.start(request{Op: opLockAny, Names: names}).succeeds()
		chosen[job.result.Name]++
		job.do(opRelease).succeeds()
	}
	for _, name := range names {
		t.require(chosen[name] >= least, "got the names %v", chosen)
	}
}

// lockCalls matches the number of calls of a method that acquires, releases or reads. An unused method has no line.
var lockCalls = regexp.MustCompile(
	`(?m)^mortise_gateway_call_seconds_count\{method="(?:Acquire|Release|Cancel|FindFree|Describe|List)"\} (\d+)$`)

func (t *trial) countCalls(gateway *cluster.Server) (sum int) {
	_, metrics, err := cluster.Get(gateway.HTTP, "/metrics")
	t.require(err == nil, "the metrics: %v", err)
	for _, m := range lockCalls.FindAllStringSubmatch(metrics, -1) {
		n, _ := strconv.Atoi(m[1])
		sum += n
	}
	return sum
}

// lockAnyCost counts the calls of jobs that run one after another, including their releases.
func lockAnyCost(t *trial) {
	const jobs, callsPerJob = 10, 6
	own := cluster.Start(t.test, 1)
	c := t.open(request{Endpoint: t.endpoint(t.driver.sdk.addresses(own.Servers[0])[0])})
	c.do(opLock).succeeds()
	for _, size := range []int{20, 1000} {
		before := t.countCalls(own.Servers[0])
		for range jobs {
			c.start(request{Op: opLockAny, Names: t.set(size)}).succeeds().do(opRelease).succeeds()
		}
		pause(second) // the last turn is released in the background
		calls := t.countCalls(own.Servers[0]) - before
		t.test.Logf("%d jobs in a pool of %d made %d calls", jobs, size, calls)
		t.require(calls >= jobs && calls <= jobs*callsPerJob, "got %d calls in a pool of %d", calls, size)
	}
}

// lockAnyKeepsOrder alternates between the SDK and Go, in a pool with two usable names.
func lockAnyKeepsOrder(reserved int) func(*trial) {
	return func(t *trial) {
		names := []string{t.name + "/\U0001F512", t.name + "/\uFF21"} // their order differs in UTF-16
		releases := []func(){t.rivalLocks(names[0]), t.rivalLocks(names[1])}
		for _, name := range t.set(reserved) {
			t.rivalReserves(name, hour)
			names = append(names, name)
		}
		other := *t
		other.driver = t.startDriver(t.test, golang)
		clients := []*sdkClient{t.open(request{}), other.open(request{})}
		var jobs []*call
		for i := range 8 {
			jobs = append(jobs, clients[i%2].start(request{Op: opLockAny, Names: names}))
			t.awaitLock(turnOf(names...), 1, i)
		}
		for _, job := range jobs { // each release serves one job, so a job that is passed does not return
			releases[0]()
			job.succeeds()
			releases = append(releases[1:], func() { job.do(opRelease).succeeds() })
		}
		releases[0]()
		releases[1]()
		t.awaitInUse(names[2:]...)
	}
}

// lockAnyYieldsToTurn holds the turn itself, as an earlier caller would while it takes a name.
func lockAnyYieldsToTurn(t *trial) {
	names := t.set(4)
	turn := turnOf(names...)
	release := t.rivalLocks(turn)
	job := t.open(request{}).start(request{Op: opLockAny, Names: names})
	t.awaitLock(turn, 1, 1)
	t.awaitInUse(turn)
	release()
	job.succeeds()
	t.awaitFree(turn)
}

func lockAnyBesidePlainLocks(t *trial) {
	names := t.set(10)
	var releases []func()
	for _, name := range names {
		releases = append(releases, t.rivalLocks(name))
	}
	c := t.open(request{})
	c.start(request{Op: opLockAny, Names: names, Try: true}).returns(errHeld)
	job := c.start(request{Op: opLockAny, Names: names})
	job.keepsWaiting(second)
	releases[7]()
	t.require(job.succeeds().result.Name == names[7], "got %s", job.result.Name)
	for _, name := range names {
		t.awaitLock(name, 1, 0)
	}
}

// lockAnyBesideQueues keeps a queue at each name, so that no name is ever free.
func lockAnyBesideQueues(t *trial) {
	const callersPerName = 3
	names := t.set(2)
	ctx, cancel := context.WithCancel(t.test.Context())
	var callers sync.WaitGroup
	defer callers.Wait()
	defer cancel()
	for _, name := range names {
		release := t.rivalLocks(name)
		for range callersPerName {
			callers.Go(func() {
				for ctx.Err() == nil {
					if g, err := t.rival.Lock(ctx, name); err == nil {
						time.Sleep(200 * time.Millisecond)
						g.Release(t.test.Context())
					}
				}
			})
		}
		t.awaitLock(name, 1, callersPerName)
		release()
	}
	c := t.open(request{})
	for range 3 {
		c.start(request{Op: opLockAny, Names: names}).succeeds().within(settleTime).do(opRelease).succeeds()
	}
}

// lockAnyAfterDelays frees names by the passage of time alone: a reservation, a minimum hold and a lock-delay end.
func lockAnyAfterDelays(t *trial) {
	const delay = 3 * second
	c, names := t.open(request{}), t.set(4)
	busy := names[3]
	t.rivalLocks(busy)
	t.rivalReserves(names[0], delay)
	c.start(request{Op: opLock, Name: names[1], MinHold: delay}).succeeds().do(opRelease).succeeds()
	c.start(request{Op: opLock, Name: names[2], MaxHold: second, LockDelay: delay - second}).returns(succeeded, errLost)
	jobs := c.startAll(3, func(i int) request { return request{Op: opLockAny, Names: []string{names[i], busy}} })
	for _, job := range awaitAll(jobs) {
		job.within(delay)
	}
}

// lockAnyLeavesNothing frees all names while the caller waits for them.
func lockAnyLeavesNothing(t *trial) {
	t.useOwnProcess()
	c, names := t.open(request{}), t.set(10)
	held, err := t.rival.LockAll(t.test.Context(), names)
	t.require(err == nil, "the rival: %v", err)
	r := request{Op: opLockAny, Names: names, MinHold: hour, LockDelay: 60 * second, Cancellable: true}
	cancelled := c.start(r)
	t.awaitLock(turnOf(names...), 1, 0)
	cancelled.keepsWaiting(second)
	cancelled.do(opCancel).succeeds()
	cancelled.returns(errCancelled)
	t.awaitInUse(names...)

	r.Cancellable = false
	job := c.start(r)
	t.awaitLock(turnOf(names...), 1, 0)
	c.setLink(condition{frozen: true})
	t.require(held.Release(t.test.Context()) == nil, "the rival did not release its locks")
	c.setLink(condition{})
	job.succeeds().do(opRelease).succeeds()
	t.awaitInUse(job.result.Name)
}

func lockAnyPassesKilledCaller(t *trial) {
	names, victim := t.set(2), *t
	victim.useOwnProcess()
	c := victim.open(request{TTL: expiringTTL})
	c.fill(request{Names: names})
	c.start(request{Op: opLockAny, Names: names}).keepsWaiting(second)
	victim.driver.Kill()
	t.open(request{}).fill(request{Names: names})[0].within(expiringTTL)
}

func lockAnyTries(t *trial) {
	c, names := t.open(request{}), t.set(8)
	holders := c.fill(request{Names: names, Try: true})
	for range 10 {
		full := c.start(request{Op: opLockAny, Names: names, Try: true}).returns(errHeld).atOnce()
		t.require(!strings.Contains(full.result.Message, "#pool-"), "the error is %q", full.result.Message)
		holders[0].do(opRelease).succeeds()
		holders[0] = c.start(request{Op: opLockAny, Names: names, Try: true}).succeeds()
	}
}

// lockSomeTakesTogether has two jobs that would deadlock if each took one name and waited for another.
func lockSomeTakesTogether(t *trial) {
	c, names := t.open(request{}), t.set(3)
	two := request{Op: opLockAny, Names: names, Count: 2}
	first := c.start(two).succeeds()
	t.require(len(first.result.Names) == 2, "got the names %q", first.result.Names)
	t.awaitInUse(first.result.Names...)
	c.start(request{Op: opLockAny, Names: names, Count: 2, Try: true}).returns(errHeld).atOnce()
	c.start(request{Op: opLockAny, Names: names, Count: 2, Timeout: second}).returns(errHeld).within(second)

	next := c.start(two)
	next.keepsWaiting(settleTime)
	t.awaitInUse(slices.Sorted(slices.Values(append(first.result.Names, turnOf(names...))))...)
	first.do(opRelease).succeeds()
	t.require(len(next.succeeds().result.Names) == 2, "got the names %q", next.result.Names)
	t.awaitInUse(next.result.Names...)
	next.do(opRelease).succeeds()

	c.start(request{Op: opLockAny, Names: names, Count: 3, Try: true}).succeeds().do(opRelease).succeeds()
	t.awaitInUse()
}

// lockSomeInOverlappingPools has callers with different turns, which race for the same names.
func lockSomeInOverlappingPools(t *trial) {
	c, names := t.open(request{}), t.set(4)
	t.finishAll(c.startAll(12, func(i int) request {
		return request{Op: opLockAny, Names: slices.Delete(slices.Clone(names), i%4, i%4+1), Count: 2}
	}))
	t.awaitInUse()
}

// tryWithRace starts a try on a slow link, and calls change between the try's read and the acquires that follow it.
func (c *sdkClient) tryWithRace(r request, change func()) *call {
	const roundTrip = 400 * time.Millisecond
	c.works()
	c.setLink(condition{delay: roundTrip})
	defer c.setLink(condition{})
	r.Op, r.Try = opLockAny, true
	job := c.start(r)
	time.Sleep(2 * roundTrip) // the turn and the read; a slow machine only misses the race
	change()
	return job.returns(succeeded, errHeld)
}

// lockSomeTryLosesName leaves enough names free, so the try must not count its own discarded grants as busy.
func lockSomeTryLosesName(t *trial) {
	names := t.set(12) // more than a new client's window, so some tries are unanswered when the first fails
	for _, taken := range []string{names[0], names[len(names)-1]} {
		ctx, release := t.test.Context(), func() {}
		job := t.open(request{}).tryWithRace(request{Names: names, Count: len(names) - 1}, func() {
			if g, err := t.rival.TryLock(ctx, taken); err == nil { // on a slow machine, the rival can be late
				release = func() { g.Release(ctx) }
			}
		})
		job.succeeds().do(opRelease).succeeds()
		release()
		t.awaitInUse()
	}
}

// lockAnyTryMeetsRelease frees a name that the try has read as busy.
func lockAnyTryMeetsRelease(t *trial) {
	names := t.set(2)
	release := t.rivalLocks(names[0])
	t.rivalLocks(names[1])
	t.open(request{}).tryWithRace(request{Names: names}, release).within(3 * second)
}
