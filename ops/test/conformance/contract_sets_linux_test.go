//go:build system

package conformance

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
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
	waiting := map[*call]bool{}
	for i := range 6 {
		set := slices.Concat(names[2*i:], names[:1+i])
		waiting[t.open(request{}).start(request{Op: opLockAll, Names: set})] = true
	}
	finished := becomesTrue(func() bool {
		for all := range waiting {
			if isClosed(all.done, time.Millisecond) {
				all.succeeds().do(opRelease).succeeds()
				delete(waiting, all)
			}
		}
		return len(waiting) == 0
	})
	t.require(finished, "%d calls still wait", len(waiting))
}

func setLimits(t *trial) {
	c := t.open(request{})
	c.start(request{Op: opLockAll}).returns(errInvalid).saying(`100,?000`)
	c.start(request{Op: opLockAll, Names: t.set(mortise.MaxLockAllNames + 1)}).returns(errInvalid).saying(`100,?000`)
	for _, try := range []bool{false, true} {
		c.start(request{Op: opLockAny, Try: try}).returns(errInvalid).saying(`1,?000`)
		c.start(request{Op: opLockAny, Try: try, Names: t.set(1001)}).returns(errInvalid).saying(`1,?000`)
		c.start(request{Op: opLockAny, Try: try, Names: []string{t.name, "\n"}}).returns(errInvalid)
	}
	c.start(request{Op: opShare}).returns(errInvalid).saying(`10,?000`)
	c.start(request{Op: opShare, Partitions: mortise.MaxPartitions + 1}).returns(errInvalid).saying(`10,?000`)
	t.awaitInUse()
}

func setsFailAtQuota(t *trial) {
	c := cluster.Start(t.test, 1)
	_, errs, status := cluster.CLI(t.test, c.ClientEnv(cluster.Admin),
		"quota", "set", "prefix", t.name+"/", "--holds", "1", "--yes")
	t.require(status == 0, "quota set: %s", errs)
	client := t.open(request{Endpoint: t.endpoint(t.driver.sdk.addresses(c.Servers[0])[0])})
	client.start(request{Op: opLock, Name: t.name + "/other"}).succeeds()
	pause(settleTime) // until the quota counts that hold
	client.start(request{Op: opLockAll, Names: t.set(2)}).returns(errQuota).saying("holds")
	client.start(request{Op: opLockAny, Names: t.set(2), Timeout: second}).returns(errQuota).saying("holds")
}

func setsRefuseFastTier(t *trial) {
	c := t.open(request{})
	c.start(request{Op: opLockAny, Names: t.set(2), FastTTL: 10 * second}).returns(errInvalid).saying("strict")
	c.start(request{Op: opShare, Partitions: 2, FastTTL: 10 * second}).returns(errInvalid).saying("strict")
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

// lockAnyRoundTrips allows one round trip per caller. A caller that takes the turn needs several.
func lockAnyRoundTrips(t *trial) {
	const callers, roundTrip = 20, 400 * time.Millisecond
	t.useOwnProcess()
	c, names := t.open(request{}), t.set(2*callers)
	for _, name := range names[callers:] {
		_, err := t.rival.Reserve(t.test.Context(), name, time.Hour)
		t.require(err == nil, "the rival: %v", err)
	}
	c.works()
	c.setLink(condition{delay: roundTrip})
	jobs := c.startAll(callers, func(int) request { return request{Op: opLockAny, Names: names} })
	for _, job := range awaitAll(jobs) {
		t.require(job.took < callers*roundTrip, "took %.1f round trips", job.took.Seconds()/roundTrip.Seconds())
	}
	c.setLink(condition{})
}

// countCalls returns the number of calls of a method that a cluster has served.
func (t *trial) countCalls(c *cluster.Cluster, method string) int {
	return total(t.test, c, fmt.Sprintf("mortise_gateway_call_seconds_count{method=%q}", method))
}

// lockAnySharesReads counts reads and acquires. With a read of the roster for each caller, the cost would be quadratic.
// The link is slow, so that the callers guess at the same time.
func lockAnySharesReads(t *trial) {
	const callers, rounds = 100, 2
	own := cluster.Start(t.test, 1)
	gateway := t.driver.sdk.addresses(own.Servers[0])[0]
	link := startProxy(t.test, []string{gateway})
	c, names := t.open(request{Endpoint: t.endpoint(link.endpoints[0])}), t.set(callers)
	c.start(request{Op: opLock, Name: t.name}).succeeds()
	link.set(condition{delay: 200 * time.Millisecond}, gateway)
	for range rounds { // a later round shows that the client guesses its released names again
		jobs := awaitAll(c.startAll(callers, func(int) request { return request{Op: opLockAny, Names: names} }))
		var releases []*call
		for _, job := range jobs {
			releases = append(releases, job.start(request{Op: opRelease}))
		}
		awaitAll(releases)
		pause(settleTime) // the roster empties
	}
	reads, acquires := t.countCalls(own, "Describe")/rounds, t.countCalls(own, "Acquire")/rounds
	t.test.Logf("%d callers made %d reads and %d acquires", callers, reads, acquires)
	t.require(reads < callers && acquires <= 3*callers+callers/10, "got %d reads and %d acquires", reads, acquires)
}

// lockAnyOmitsOwnRoster starts its callers one after another, so that they cannot join each other's reads. Each reads
// the turn, but the client reads a long roster only once a second. The last callers must find the only names that
// remain after another client has filled most of the pool.
func lockAnyOmitsOwnRoster(t *trial) {
	const first, counted, last = 40, 60, 3
	own, names := cluster.Start(t.test, 1), t.set(2*(first+counted))
	open := request{Endpoint: t.endpoint(t.driver.sdk.addresses(own.Servers[0])[0])}
	c, other, lockAny := t.open(open), t.open(open), request{Op: opLockAny, Names: names}
	oneByOne := func(callers int) {
		for range callers {
			c.start(lockAny).succeeds()
		}
	}
	oneByOne(first)
	pause(settleTime) // the roster lists these callers
	before, start := t.countCalls(own, "Describe"), time.Now()
	oneByOne(counted)
	limit := counted + counted/4 + int(time.Since(start)/time.Second)
	reads := t.countCalls(own, "Describe") - before
	t.test.Logf("%d callers made %d reads, of at most %d", counted, reads, limit)
	t.require(reads <= limit, "got %d reads, want at most %d", reads, limit)

	awaitAll(other.startAll(len(names)-first-counted-last, func(int) request { return lockAny }))
	oneByOne(last)
}

// lockAnyRemembersForeignNames starts its callers one after another, so that they cannot join each other's reads. One
// sample covers the pool, and the client remembers its result for a second.
func lockAnyRemembersForeignNames(t *trial) {
	const callers, readsPerGuess = 8, 2
	own, names := cluster.Start(t.test, 1), t.set(4*callers)
	c := t.open(request{Endpoint: t.endpoint(t.driver.sdk.addresses(own.Servers[0])[0])})
	for i, name := range names {
		if i%4 > 0 {
			c.start(request{Op: opReserve, Name: name, Duration: hour}).succeeds()
		}
	}
	start := time.Now()
	for range callers {
		c.start(request{Op: opLockAny, Names: names}).succeeds()
	}
	samples := 2 + int(time.Since(start)/time.Second)
	reads, limit := t.countCalls(own, "Describe"), callers*readsPerGuess+samples*(readsPerGuess+len(names))
	t.test.Logf("%d callers made %d reads, of at most %d", callers, reads, limit)
	t.require(reads <= limit, "got %d reads, want at most %d", reads, limit)
}

// lockAnyInOverlappingPools has a caller whose only unlisted name is held by its own client. Two guesses and a probe
// take 7 reads, and all 16 guesses would take 32.
func lockAnyInOverlappingPools(t *trial) {
	own, names := cluster.Start(t.test, 1), t.set(2)
	c := t.open(request{Endpoint: t.endpoint(t.driver.sdk.addresses(own.Servers[0])[0])})
	c.start(request{Op: opLockAny, Names: names[:1]}).succeeds()
	c.start(request{Op: opLockAny, Names: names}).succeeds()
	pause(settleTime) // the first hold becomes old enough to be foreign
	before := t.countCalls(own, "Describe")
	c.start(request{Op: opLockAny, Names: names}).keepsWaiting(settleTime)
	reads := t.countCalls(own, "Describe") - before
	t.test.Logf("the caller made %d reads", reads)
	t.require(reads < 16, "got %d reads", reads)
}

// lockAnyKeepsOrder alternates between the SDK and Go. One name is out of service, so one caller has a useless permit.
func lockAnyKeepsOrder(t *trial) {
	names := []string{t.name + "/\U0001F512", t.name + "/\uFF21"} // their order differs in UTF-16
	t.rivalLocks(names[0])
	other := *t
	other.driver = t.startDriver(t.test, golang)
	clients := []*sdkClient{t.open(request{}), other.open(request{})}
	var jobs []*call
	for i := range 5 {
		jobs = append(jobs, clients[i%2].start(request{Op: opLockAny, Names: names}))
		pause(second)
	}
	pools := slices.DeleteFunc(t.inUse(), func(name string) bool { return len(name) != len(names[1]+"#pool-")+16 })
	t.require(len(pools) == 1, "the languages use the pools %q", pools)
	for _, job := range jobs {
		job.succeeds()
		pause(second) // the job's work
		job.do(opRelease).succeeds()
	}
	t.awaitInUse(names[0])
}

// lockAnyYieldsToTurn holds the turn itself, as an earlier caller would while it takes a name.
func lockAnyYieldsToTurn(t *trial) {
	c, names := t.open(request{}), t.set(4)
	c.start(request{Op: opLockAny, Names: names}).succeeds()
	hash := sha256.Sum256([]byte(strings.Join(names, "\n")))
	turn := fmt.Sprintf("%s#pool-%x-turn", names[0], hash[:8])
	release := t.rivalLocks(turn)
	job := c.start(request{Op: opLockAny, Names: names})
	t.awaitLock(turn, 1, 1)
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
	t.awaitLock(names[7], 1, 1)
	releases[7]()
	t.require(job.succeeds().result.Name == names[7], "got %s", job.result.Name)
	for _, name := range names {
		t.awaitLock(name, 1, 0)
	}
}

// lockAnyLeavesNothing frees all names while the caller waits for them, so that it gets surplus grants.
func lockAnyLeavesNothing(t *trial) {
	t.useOwnProcess()
	c, names := t.open(request{}), t.set(10)
	held, err := t.rival.LockAll(t.test.Context(), names)
	t.require(err == nil, "the rival: %v", err)
	r := request{Op: opLockAny, Names: names, MinHold: hour, LockDelay: 60 * second, Cancellable: true}
	cancelled := c.start(r)
	t.awaitLock(names[9], 1, 1)
	cancelled.do(opCancel).succeeds()
	cancelled.returns(errCancelled)
	t.awaitInUse(names...)

	r.Cancellable = false
	job := c.start(r)
	for _, name := range names {
		t.awaitLock(name, 1, 1)
	}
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

// workLog is what the function of an opShare has reported. It is safe for concurrent use.
type workLog struct {
	mu      sync.Mutex
	running map[int]uint64 // the token by partition
}

func (l *workLog) record(w work) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running == nil {
		l.running = map[int]uint64{}
	}
	l.running[w.Partition] = w.Token
	if !w.Running {
		delete(l.running, w.Partition)
	}
}

func (l *workLog) now() map[int]uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.running)
}

func (t *trial) worker(r request) *call {
	r.Op = opShare
	return t.open(request{TTL: r.TTL}).start(r)
}

// awaitShares waits until the workers run every partition once, in shares that differ by at most one. It returns the
// token of each partition.
func (t *trial) awaitShares(workers ...*call) (tokens map[int]uint64) {
	partitions := workers[0].Partitions
	var counts []int
	settled := becomesTrue(func() bool {
		tokens, counts = map[int]uint64{}, nil
		total := 0
		for _, w := range workers {
			running := w.worked.now()
			maps.Copy(tokens, running)
			counts, total = append(counts, len(running)), total+len(running)
		}
		return total == partitions && len(tokens) == partitions && slices.Max(counts)-slices.Min(counts) <= 1
	})
	t.require(settled, "got the shares %v of %d partitions", counts, partitions)
	return tokens
}

// requireMoved requires that n partitions have a new token.
func (t *trial) requireMoved(before, after map[int]uint64, n int) {
	moved := maps.Clone(after)
	maps.DeleteFunc(moved, func(p int, token uint64) bool { return token == before[p] })
	t.require(len(moved) == n, "%d partitions have moved, want %d", len(moved), n)
}

func (c *call) stop() {
	c.do(opCancel).succeeds()
	c.returns(succeeded, errCancelled)
}

func shareMovesLittle(t *trial) {
	other := *t
	other.driver = t.startDriver(t.test, golang)
	r := request{Partitions: 14}
	first := t.worker(r)
	t.awaitShares(first)
	second := other.worker(r)
	two := t.awaitShares(first, second)
	third := t.worker(r)
	three := t.awaitShares(first, second, third)
	t.requireMoved(two, three, 4)
	pause(settleTime)
	t.requireMoved(three, t.awaitShares(first, second, third), 0)
	first.stop()
	t.requireMoved(three, t.awaitShares(second, third), 5)
	second.stop()
	third.stop()
	t.awaitInUse()
}

func shareAwaitsFunction(t *trial) {
	slow := t.worker(request{Partitions: 2, Duration: slack})
	t.awaitShares(slow)
	next := t.worker(request{Partitions: 2})
	t.awaitLock(t.name+"/members", 2, 0)
	pause(settleTime)
	t.require(len(next.worked.now()) == 0 || len(slow.worked.now()) == 1, "both workers run a partition")
	t.awaitShares(slow, next)
}

func shareSurvivesKill(t *trial) {
	victim := *t
	victim.useOwnProcess()
	killed, survivor := victim.worker(request{Partitions: 6, TTL: expiringTTL}), t.worker(request{Partitions: 6})
	before := t.awaitShares(killed, survivor)
	victim.driver.Kill()
	t.requireMoved(before, t.awaitShares(survivor), 3)
}

func shareSurvivesForce(t *trial) {
	w := t.worker(request{Partitions: 3, TTL: expiringTTL})
	for _, name := range []string{strconv.Itoa(1), "members"} {
		before := t.awaitShares(w)
		t.forceRelease(t.name + "/" + name)
		t.require(becomesTrue(func() bool { return w.worked.now()[1] > before[1] }), "no new term after %s", name)
	}
	t.awaitShares(w)
}

func shareRefusesOtherCount(t *trial) {
	first := t.worker(request{Partitions: 4})
	before := t.awaitShares(first)
	t.worker(request{Partitions: 6}).returns(errInvalid).saying(`6 partitions`)
	t.requireMoved(before, t.awaitShares(first), 0)
	change := &lockv1.SetLimitRequest{Name: t.name + "/members", Limit: 5, Reason: "test"}
	_, err := t.locks.SetLimit(t.test.Context(), change)
	t.require(err == nil, "set the limit: %v", err)
	t.worker(request{Partitions: 6}).returns(errInvalid).saying(`6 partitions`)
}

func shareHasSpares(t *trial) {
	first := t.worker(request{Partitions: 1})
	t.awaitShares(first)
	spare := t.worker(request{Partitions: 1})
	t.awaitLock(t.name+"/members", 1, 1)
	first.stop()
	t.awaitShares(spare)
}

func closeStopsShare(t *trial) {
	c := t.open(request{})
	w := c.start(request{Op: opShare, Partitions: 2, Duration: settleTime})
	tokens := t.awaitShares(w)
	closing := c.do(opClose)
	pause(settleTime / 4)
	current, _ := t.locks.CheckToken(t.test.Context(), &lockv1.CheckTokenRequest{Name: t.name + "/0", Token: tokens[0]})
	t.require(current.GetCurrent() || len(w.worked.now()) < 2, "the lock has ended before its function")
	members, _ := t.locks.Describe(t.test.Context(), &lockv1.DescribeRequest{Name: t.name + "/members"})
	t.require(len(members.GetHolders()) == 1 || len(w.worked.now()) < 2, "the membership has ended too early")
	closing.succeeds()
	w.returns(succeeded, errClosed, errCancelled)
	t.awaitInUse()
}
