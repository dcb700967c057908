//go:build system

package conformance

import (
	"database/sql"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
)

// A feature is one row of TestFeatures. ops/bench/README.md describes the method.
type feature struct {
	name string
	work string // what is measured, for the table
	// size is the least value of the smaller n. cliSize replaces it for the CLI, which has a process per caller.
	size, cliSize int
	// through has the interfaces other than the SDKs. A feature of the servers has neither.
	through []string
	servers bool
	limit   limit
	// prepare, if set, runs once for each size, and its names are the fixture of all passes.
	prepare func(*pass) (names []string)
	run     func(*pass)
}

// A limit is the least that a feature can cost with the client protocol and the algorithms of docs/internals.
type limit struct {
	trips float64
	// per makes trips the cost of this many of the n items. If it is 0, trips is the cost of all.
	per int
	// processes is the number of successive CLI commands. Each needs one more round trip for its connection.
	processes float64
	// commands is the number of commands in the log for each item, including those of the untimed steps. For a
	// feature of the servers, it is the number that the returning node applies.
	commands float64
}

var (
	httpAndCLI = []string{httpAPI, commandLine}
	everywhere = []string{httpAPI, commandLine, console}
	pairLimit  = limit{trips: 2, processes: 1, commands: 2}
)

var features = []feature{
	{name: "exclusive", work: "n callers each take and release a lock", size: 50, cliSize: 4, through: httpAndCLI,
		limit: pairLimit, run: takeDistinct(request{})},
	{name: "shared", work: "n callers take and release one lock", size: 50, cliSize: 4, through: httpAndCLI,
		limit: pairLimit, run: takeTogether("shared")},
	{name: "counted", work: "n callers take and release one of n permits", size: 50, cliSize: 4, through: httpAndCLI,
		limit: pairLimit, run: takeTogether("counted")},
	{name: "limit", work: "the same under the limit of a pattern", size: 50, cliSize: 4, through: httpAndCLI,
		limit: pairLimit, prepare: setLimitOfPattern, run: takeLimited},
	{name: "limit-raise", work: "a raised limit admits n paused waiters", size: 50, cliSize: 4, through: httpAndCLI,
		limit: limit{trips: 1, commands: 2}, run: resumeWaiters},
	{name: "fast", work: "like exclusive, in the fast tier", size: 50, cliSize: 4, through: httpAndCLI,
		limit: limit{trips: 2, processes: 1}, run: takeDistinct(request{FastTTL: 60 * second})},
	{name: "min-hold", work: "like exclusive, with a minimum hold", size: 50, cliSize: 4, through: httpAndCLI,
		limit: limit{trips: 3, processes: 1, commands: 3}, run: takeDistinct(request{MinHold: second})},
	{name: "wait", work: "n waiters pass through one lock", size: 10, cliSize: 4, through: httpAndCLI,
		limit: limit{trips: 1, per: 1, commands: 2}, run: passWaiters(request{})},
	{name: "wait-fast", work: "the same in the fast tier", size: 10, cliSize: 4, through: httpAndCLI,
		limit: limit{trips: 1, per: 1}, run: passWaiters(request{FastTTL: 60 * second})},
	{name: "election", work: "n candidates each lead once", size: 10,
		limit: limit{trips: 1, per: 1, commands: 2}, run: passCandidates},
	{name: "watch", work: "n watches each see a grant", size: 50, cliSize: 4, through: httpAndCLI,
		limit: limit{trips: 1, commands: 2}, run: watchGrants},
	{name: "describe", work: "read a lock with n holders", size: 75, through: everywhere,
		limit: limit{trips: 1, processes: 1}, prepare: holdShared, run: describeHolders},
	{name: "list", work: "list n locks", size: 2000, through: httpAndCLI,
		limit: limit{trips: 1, per: listPage, processes: 1}, prepare: holdAll, run: listFixture},
	{name: "list-ten", work: "list ten locks among n", size: 5000, through: everywhere,
		limit: limit{trips: 1, processes: 1}, prepare: holdAllAndTen, run: listFixture},
	{name: "reservation", work: "n callers reserve, claim, release and unreserve", size: 20, cliSize: 2,
		through: httpAndCLI, limit: limit{trips: 7, processes: 3, commands: 7}, run: useReservations},
	{name: "lock-all", work: "take and release a set of n", size: 400, cliSize: 50, through: []string{commandLine},
		limit: pairLimit, run: takeAll},
	{name: "lock-any", work: "n callers fill a pool of n, and release", size: 10, cliSize: 4,
		through: []string{commandLine}, limit: poolLimit, prepare: reserveOthers(0), run: fillPool},
	{name: "lock-any-reserved", work: "the same with n further, reserved names", size: 10, cliSize: 4,
		through: []string{commandLine}, limit: poolLimit, prepare: reserveOthers(1), run: fillPool},
	{name: "lock-some", work: "take and release n names of a pool of 2 n", size: 35, through: []string{commandLine},
		limit: limit{trips: 3, processes: 1, commands: 2}, run: takeSome},
	{name: "share", work: "a worker takes n partitions, and leaves", size: 50,
		limit: limit{trips: 6, commands: 2}, run: takeShare},
	{name: "fence", work: "n fenced transactions of one write, in turn", size: 10,
		limit: limit{trips: 4, per: 1}, run: writeFenced},
	{name: "close", work: "close a session with n locks", size: 100, through: []string{httpAPI},
		limit: limit{trips: 1, commands: 1}, run: closeSession},
	{name: "restart", work: "a killed node returns to n locks", size: 5000, servers: true,
		limit: limit{commands: 1}, prepare: holdAll, run: restartNode},
	{name: "catch-up", work: "a killed node returns, and has missed n locks", size: 5000, servers: true,
		limit: limit{commands: 1}, run: catchUp},
}

// poolLimit counts the read, the try, and the handover of the turn, for which the callers queue. A caller takes and
// releases two locks.
var poolLimit = limit{trips: 3, per: 1, processes: 1, commands: 4}

// listPage is the largest page of a listing.
const listPage = 1000

// arrival is the time for calls to reach a gateway, if the service does not show that they have.
const arrival = 300 * time.Millisecond

// takeAndRelease makes n calls at once, and releases their grants when all have returned.
func (p *pass) takeAndRelease(n int, nth func(int) request) {
	c := p.connect()
	p.timed(func() {
		grants := awaitAll(c.startAll(n, nth))
		var releases []*call
		for _, g := range grants {
			releases = append(releases, g.start(request{Op: opRelease, Bulk: g.Bulk}))
		}
		awaitAll(releases)
	})
}

func takeDistinct(r request) func(*pass) {
	return func(p *pass) {
		names := p.names(p.n)
		p.takeAndRelease(p.n, func(i int) request {
			return request{Op: opLock, Bulk: true, Name: names[i], FastTTL: r.FastTTL, MinHold: r.MinHold}
		})
	}
}

func takeTogether(mode string) func(*pass) {
	return func(p *pass) {
		r := request{Op: opLock, Bulk: true, Name: p.names(1)[0], Mode: mode}
		if mode == "counted" {
			r.Limit = p.n
		}
		p.takeAndRelease(p.n, func(int) request { return r })
	}
}

func setLimitOfPattern(p *pass) []string {
	names := p.names(1)
	p.setLimit(names[0]+"/*", uint32(p.n))
	return names
}

func takeLimited(p *pass) {
	r := counted(request{Bulk: true, Name: p.fixture[0] + "/job"})
	p.takeAndRelease(p.n, func(int) request { return r })
}

func resumeWaiters(p *pass) {
	r := counted(request{Bulk: true, Name: p.names(1)[0]})
	p.setLimit(r.Name, 0)
	waiters := p.connect().startAll(p.n, func(int) request { return r })
	p.awaitLock(r.Name, 0, p.n)
	p.timed(func() {
		p.setLimit(r.Name, uint32(p.n))
		awaitAll(waiters)
	})
	p.atOnce(p.n, func(i int) { waiters[i].start(request{Op: opRelease, Bulk: true}).succeeds() })
}

// passQueue queues n calls behind the rival, and measures the time until each has had the lock and finished.
func (p *pass) passQueue(r request, finish func(*call)) {
	r.Name = p.names(1)[0]
	var options []mortise.AcquireOption
	if r.FastTTL > 0 {
		options = append(options, mortise.WithTier(mortise.Fast), mortise.WithLockTTL(r.FastTTL.duration()))
	}
	blocker, err := p.rival.Lock(p.test.Context(), r.Name, options...)
	p.must(err)
	waiters := p.connect().startAll(p.n, func(int) request { return r })
	if r.FastTTL > 0 {
		time.Sleep(arrival)
	} else {
		p.awaitLock(r.Name, 1, p.n)
	}
	p.timed(func() {
		p.must(blocker.Release(p.test.Context()))
		p.atOnce(p.n, func(i int) { finish(waiters[i]) })
	})
}

func passWaiters(r request) func(*pass) {
	r.Op, r.Bulk = opLock, true
	return func(p *pass) {
		p.passQueue(r, func(c *call) { c.succeeds().start(request{Op: opRelease, Bulk: true}).succeeds() })
	}
}

func passCandidates(p *pass) {
	p.passQueue(request{Op: opCampaign}, func(c *call) {
		c.proceeds()
		c.leave().succeeds()
	})
}

func watchGrants(p *pass) {
	names := p.names(p.n)
	watches := awaitAll(p.connect().startAll(p.n, func(i int) request { return request{Op: opWatch, Name: names[i]} }))
	var changes []*call
	for _, w := range watches {
		changes = append(changes, w.do(opNext))
	}
	time.Sleep(arrival)
	p.timed(func() {
		p.rivalHolds(names)
		awaitAll(changes)
	})
}

func holdShared(p *pass) []string {
	names := p.names(1)
	p.atOnce(p.n, func(int) {
		g, err := p.rival.RLock(p.test.Context(), names[0])
		p.must(err)
		p.atEnd(func() { p.must(g.Release(p.test.Context())) })
	})
	return names
}

func describeHolders(p *pass) {
	c := p.connect()
	p.timed(func() { c.start(request{Op: opShow, Name: p.fixture[0]}).succeeds() })
}

func holdAll(p *pass) []string {
	names := p.names(p.n)
	p.rivalHolds(names)
	return names
}

func holdAllAndTen(p *pass) []string {
	holdAll(p)
	ten := p.names(10)
	p.rivalHolds(ten)
	return ten
}

func listFixture(p *pass) {
	c := p.connect()
	prefix := p.fixture[0][:strings.LastIndexByte(p.fixture[0], '/')+1]
	p.timed(func() {
		got := c.start(request{Op: opCount, Name: prefix}).succeeds().result.Count
		p.require(got == len(p.fixture), "listed %d of %d locks", got, len(p.fixture))
	})
}

func useReservations(p *pass) {
	c, names := p.connect(), p.names(p.n)
	p.timed(func() {
		p.atOnce(p.n, func(i int) {
			handle := c.start(request{Op: opReserve, Name: names[i], Duration: hour}).succeeds().result.Handle
			c.start(request{Op: opLock, Name: names[i], Handle: handle}).succeeds().do(opRelease).succeeds()
			c.start(request{Op: opUnreserve, Name: names[i], Handle: handle}).succeeds()
		})
	})
}

func takeAll(p *pass) {
	names := p.names(p.n)
	p.takeAndRelease(1, func(int) request { return request{Op: opLockAll, Names: names} })
}

// reserveOthers returns a fixture of n free names, which are followed by perFree reserved names for each.
func reserveOthers(perFree int) func(*pass) []string {
	return func(p *pass) []string {
		names := p.names(p.n * (1 + perFree))
		p.atOnce(p.n*perFree, func(i int) {
			handle, err := p.rival.Reserve(p.test.Context(), names[p.n+i], time.Hour)
			p.must(err)
			p.atEnd(func() {
				_, err := p.rival.Unreserve(p.test.Context(), handle)
				p.must(err)
			})
		})
		return names
	}
}

func fillPool(p *pass) {
	p.takeAndRelease(p.n, func(int) request { return request{Op: opLockAny, Names: p.fixture} })
}

func takeSome(p *pass) {
	names := p.names(2 * p.n)
	p.takeAndRelease(1, func(int) request { return request{Op: opLockAny, Names: names, Count: p.n} })
}

func takeShare(p *pass) {
	c, group := p.connect(), p.names(1)[0]
	p.timed(func() {
		worker := c.start(request{Op: opShare, Name: group, Partitions: p.n})
		for start := time.Now(); len(worker.worked.now()) < p.n; time.Sleep(2 * time.Millisecond) {
			p.require(time.Since(start) < stepTimeout, "the worker has %d partitions", len(worker.worked.now()))
		}
		worker.do(opCancel).succeeds()
		worker.returns(succeeded, errCancelled)
	})
}

// writeFenced counts the round trips to the database.
func writeFenced(p *pass) {
	address, err := url.Parse(p.bench.postgres.URL(p.test))
	p.must(err)
	db, err := sql.Open("pgx", address.String())
	p.must(err)
	defer db.Close()
	ddl := fence.Table{Dialect: fence.Postgres}.DDL()
	_, err = db.Exec(ddl + "; CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n")
	p.must(err)

	grant := p.connect().start(request{Op: opLock, Name: p.names(1)[0]}).succeeds()
	write := request{Op: opFence, Endpoint: fmt.Sprintf("postgres://%s%s?%s&user=%s",
		p.linkTo(address.Host), address.Path, address.RawQuery, address.User)}
	grant.start(write).succeeds()
	p.timed(func() {
		for range p.n {
			grant.start(write).succeeds()
		}
	})
}

func closeSession(p *pass) {
	c, names := p.connect(), p.names(p.n)
	awaitAll(c.startAll(p.n, func(i int) request { return request{Op: opLock, Name: names[i], Bulk: true} }))
	p.timed(func() { c.do(opClose).succeeds() })
	p.awaitFree(slices.Max(names))
}

// returnAfter kills the last node, and measures from its next start until it has applied all committed entries.
func (p *pass) returnAfter(absence func()) {
	node := p.bench.lastNode()
	p.cluster.WaitCaughtUp(stepTimeout)
	p.cluster.Kill(node)
	absence()
	start := time.Now()
	p.cluster.Restart(node)
	p.cluster.WaitCaughtUp(stepTimeout)
	p.cost = cost{Millis: time.Since(start).Seconds() * 1000, ServerMB: p.bench.allocatedMB(node)}
}

func restartNode(p *pass) { p.returnAfter(func() {}) }

func catchUp(p *pass) { p.returnAfter(func() { holdAll(p) }) }
