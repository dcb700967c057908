//go:build system

package conformance

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// workLog is what the function of an opShare has reported. It is safe for concurrent use.
type workLog struct {
	mu       sync.Mutex
	running  map[int]uint64 // the token by partition
	failures int
	ended    work // the latest end of a function
}

func (l *workLog) record(w work) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running == nil {
		l.running = map[int]uint64{}
	}
	switch {
	case w.Failed:
		l.failures++
	case w.Running:
		l.running[w.Partition] = w.Token
	default:
		delete(l.running, w.Partition)
		l.ended = w
	}
}

func (l *workLog) failed() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failures
}

func (l *workLog) lastEnd() work {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ended
}

func (l *workLog) now() map[int]uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Collect(maps.All(l.running)) // never nil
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

// shareAwaitsOtherCount is a rollout from 4 to 6 partitions.
func shareAwaitsOtherCount(t *trial) {
	old := t.worker(request{Partitions: 4})
	before := t.awaitShares(old)
	next := t.worker(request{Partitions: 6})
	t.awaitLogged(regexp.QuoteMeta(t.name), "partitions")
	next.keepsWaiting(settleTime)
	t.require(len(next.worked.now()) == 0, "workers with different numbers of partitions run together")
	t.requireMoved(before, t.awaitShares(old), 0)
	old.stop()
	t.awaitShares(next)
}

// shareIgnoresChangedLimit lets an admin change the limit of the members, which admits workers with any number.
func shareIgnoresChangedLimit(t *trial) {
	old := t.worker(request{Partitions: 4})
	t.awaitShares(old)
	t.setLimit(t.name+"/members", 5)
	next := t.worker(request{Partitions: 6})
	for range 20 {
		next.keepsWaiting(settleTime / 10)
		t.require(len(old.worked.now()) == 0 || len(next.worked.now()) == 0,
			"workers with different numbers of partitions run together")
	}
	old.stop()
	_, err := t.locks.SetLimit(t.test.Context(),
		&lockv1.SetLimitRequest{Name: t.name + "/members", Remove: true, Reason: "test"})
	t.require(err == nil, "remove the limit: %v", err)
	t.awaitShares(next)
}

func (t *trial) awaitLogged(patterns ...string) {
	t.require(becomesTrue(func() bool { return t.logged(patterns...) > 0 }), "no line of the log has %q", patterns)
}

func shareSurvivesFailingPartition(t *trial) {
	const partitions, bad = 12, 5
	r := request{Partitions: partitions, Failing: []int{bad}}
	one, other := t.worker(r), t.worker(r)
	t.awaitLock(t.name+"/members", 2, 0)
	healthy := func() map[int]uint64 {
		tokens := one.worked.now()
		maps.Insert(tokens, maps.All(other.worked.now()))
		return tokens
	}
	failures := func() int { return one.worked.failed() + other.worked.failed() }
	settled := becomesTrue(func() bool {
		running := len(one.worked.now())
		return failures() >= 3 && len(healthy()) == partitions-1 && (running == 5 || running == 6)
	})
	t.require(settled, "%d partitions run after %d failures", len(healthy()), failures())
	before := healthy()
	one.keepsWaiting(settleTime)
	other.keepsWaiting(0)
	t.require(maps.Equal(before, healthy()), "the tokens %v have become %v", before, healthy())
	t.require(failures() <= 3+int(time.Since(one.sent).Seconds()), "%d failures had no pause", failures())
	t.awaitLogged(regexp.QuoteMeta(fmt.Sprint(t.name, "/", bad)))
}

func shareDropsFailingWorker(t *trial) {
	healthy := t.worker(request{Partitions: 4})
	t.awaitShares(healthy)
	broken := t.worker(request{Partitions: 4, Failing: []int{0, 1, 2, 3}})
	broken.returns(errOther).saying(workFailure)
	t.require(broken.worked.failed() >= 3, "the worker has left after %d failures", broken.worked.failed())
	t.awaitLock(t.name+"/members", 1, 0)
	t.awaitShares(healthy)
}

// shareFencesUntilReturn stops a function because its partition moves.
func shareFencesUntilReturn(t *trial) {
	first := t.worker(request{Partitions: 2, Duration: second / 2})
	t.awaitShares(first)
	t.awaitShares(first, t.worker(request{Partitions: 2}))
	t.require(first.worked.lastEnd().Valid, "the grant failed its check before the function had returned")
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
