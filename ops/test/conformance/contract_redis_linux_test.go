//go:build system

package conformance

import (
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// fastTTL is the default of all SDKs.
const fastTTL = 8 * second

// TestRedisOutage is the part of TestContract that the gate runs. It omits Java, whose installation takes too long.
func TestRedisOutage(t *testing.T) {
	install(t, python, typescript)
	t.Parallel()
	bed := startTestbed(t, redisStore)
	sdks := slices.DeleteFunc(slices.Clone(languages), func(l language) bool { return l.name == java.name })
	runEach(t, sdks, func(t *testing.T, l language) {
		driver := startContractDriver(t, l, contractDrivers[l.name])
		if err := bed.try(t, driver, withRedis(failsFast(killRedis))); err != nil {
			t.Error(err)
		}
	})
}

// A redisTrial has a Redis server of its own.
type redisTrial struct {
	*trial
	primary *cluster.Redis
	direct  bool // the client bypasses the gateway
	// caller is the process that has the connections to Redis.
	caller *cluster.Process
}

// withRedis runs steps through a gateway and, in Go, again with direct Redis.
func withRedis(steps func(*redisTrial)) func(*trial) {
	return func(t *trial) {
		t.appliesIf(t.store == redisStore)
		steps(&redisTrial{trial: t, primary: cluster.StartRedis(t.test)})
		if t.driver.sdk.name == golang.name {
			t.test.Log("with direct Redis")
			t.driver = startContractDriver(t.test, golang, golang.driver)
			steps(&redisTrial{trial: t, primary: cluster.StartRedis(t.test), direct: true})
		}
	}
}

// startGateway starts a gateway that has Redis at addr.
func (t *trial) startGateway(addr string) *cluster.Server {
	t.administering.Lock()
	defer t.administering.Unlock()
	g := t.cluster.StartGateway(fmt.Sprint("g", lastID.Add(1)), cluster.FreeAddr(t.test),
		fmt.Sprintf("redis: {primaries: [%q]}\n", addr))
	t.test.Cleanup(func() { g.Proc.Kill() })
	return g
}

// openAt returns a client whose fast locks are at addr. Its request timeout outlasts the trial, so a call that waited
// for it would fail the scenario on a machine of any speed.
func (t *redisTrial) openAt(addr string) *sdkClient {
	settings := request{RequestTimeout: millis(longTTL.Milliseconds())}
	if t.direct {
		settings.Redis, t.caller = addr, t.driver.Process
	} else {
		g := t.startGateway(addr)
		settings.Endpoint, t.caller = t.endpoint(t.driver.sdk.addresses(g)[0]), g.Proc
	}
	return t.open(settings)
}

func (t *trial) awaitKeys(r *cluster.Redis, want int64) {
	reached := becomesTrue(func() bool {
		n, err := r.Admin.Exists(t.test.Context(), t.name).Result()
		return err == nil && n == want
	})
	t.require(reached, "want %d keys for %s at %s", want, t.name, r.Addr)
}

// A redisFault makes the primary unavailable until repair is called.
type redisFault func(*redisTrial) (repair func())

func killRedis(t *redisTrial) func() {
	t.primary.Proc.Kill()
	return func() { t.primary.Restart(t.test) }
}

func freezeRedis(t *redisTrial) func() {
	t.primary.Proc.Signal(syscall.SIGSTOP)
	return func() { t.primary.Proc.Signal(syscall.SIGCONT) }
}

func failsFast(fault redisFault) func(*redisTrial) {
	return func(t *redisTrial) {
		c := t.openAt(t.primary.Addr)
		scope, _ := c.hold(request{Op: opScope, Name: t.name + "/scope"})
		repair := fault(t)
		wait := c.start(request{Op: opLock, Name: t.name + "/wait"})
		for _, r := range []request{{Op: opLock, Try: true}, {Op: opLock, Try: true}, {Op: opDescribe}} {
			c.start(r).returns(errUnavailable).saying(t.primary.Addr)
		}
		scope.leave().succeeds()
		repair()
		wait.succeeds()
		fault(t)
		t.require(isClosed(c.do(opClose).done, stepTimeout), "close did not return")
	}
}

func limitWithoutRedis(t *redisTrial) {
	c := t.openAt(t.primary.Addr)
	killRedis(t)
	wait := c.start(request{Op: opLock, Timeout: slack})
	wait.keepsWaiting(settleTime)
	wait.returns(errUnavailable).within(slack).saying(t.primary.Addr)
}

// cleanupAfterFreeze has a try whose command Redis executes after the try has failed, and then an unsent release.
func cleanupAfterFreeze(t *redisTrial) {
	c := t.openAt(t.primary.Addr)
	scope, _ := c.hold(request{Op: opScope, Name: t.name + "/scope"})
	repair := freezeRedis(t)
	c.start(request{Op: opLock, Try: true}).returns(errUnavailable)
	scope.leave().succeeds()
	repair()
	c.start(request{Op: opLock, Name: scope.Name}).succeeds()
	c.do(opLock).succeeds()
}

// failedTriesLeaveNoWork allows for the cancel of the one try that finds Redis dead.
func failedTriesLeaveNoWork(t *redisTrial) {
	c := t.openAt(t.primary.Addr)
	repair := killRedis(t)
	for range 50 {
		c.start(request{Op: opLock, Try: true}).returns(errUnavailable)
	}
	repair()
	pause(settleTime)
	stats, err := t.primary.Admin.InfoMap(t.test.Context(), "commandstats").Result()
	var scripts int
	fmt.Sscanf(stats["Commandstats"]["cmdstat_eval"], "calls=%d", &scripts)
	t.require(err == nil && scripts < 10, "Redis ran %d scripts after its restart (%v)", scripts, err)
}

func holdThroughFreeze(t *redisTrial) {
	grant, _ := t.openAt(t.primary.Addr).hold(request{Op: opLock, FastTTL: expiringTTL})
	repair := freezeRedis(t)
	pause(expiringTTL / 2)
	repair()
	stop := grant.do(opAwaitStop)
	stop.keepsWaiting(expiringTTL * 2 / 3)
	freezeRedis(t)
	stop.succeeds()
	grant.do(opCheck).returns(errLost)
}

func redisRestarts(t *redisTrial) {
	c := t.openAt(t.primary.Addr)
	scope, _ := c.hold(request{Op: opScope})
	killRedis(t)()
	c.start(request{Op: opLock, Try: true}).succeeds()
	scope.inBody(opAwaitStop).succeeds()
	scope.leave().returns(errLost)
	t.awaitKeys(t.primary, 1)
}

// The states in which a failover can leave the old primary, whose connections stay open.
func demoted(t *redisTrial) { t.primary.Do(t.test, "REPLICAOF", "127.0.0.1", 1) }
func silent(t *redisTrial)  { freezeRedis(t) }

func demotedAndEmpty(t *redisTrial) {
	t.primary.Do(t.test, "FLUSHALL")
	demoted(t)
}

// redisFailsOver has one address that leads new connections to the current primary, as a managed Redis does.
func redisFailsOver(leaveOldPrimary func(*redisTrial)) func(*redisTrial) {
	return func(t *redisTrial) {
		replica := cluster.StartRedis(t.test)
		host, port, _ := net.SplitHostPort(t.primary.Addr)
		t.primary.Do(t.test, "CONFIG", "SET", "repl-diskless-sync-delay", 0)
		replica.Do(t.test, "REPLICAOF", host, port)
		var current atomic.Pointer[cluster.Redis]
		current.Store(t.primary)
		link := newProxy(t.test, []string{t.primary.Addr, replica.Addr})
		c := t.openAt(link.accept(t.test, anyPort, func() string { return current.Load().Addr }))
		t.readConcurrently(c, link, 50*time.Millisecond)

		grant, _ := c.hold(request{Op: opLock, FastTTL: fastTTL})
		t.awaitKeys(replica, 1)
		replica.Do(t.test, "REPLICAOF", "NO", "ONE")
		current.Store(replica)
		leaveOldPrimary(t)
		grant.do(opAwaitStop).keepsWaiting(fastTTL + second)
		grant.do(opRelease).succeeds()
		t.awaitKeys(replica, 0)
	}
}

// readConcurrently would make a pool open more connections than a lease has time for attempts of a renewal.
func (t *redisTrial) readConcurrently(c *sdkClient, link *proxy, delay time.Duration) {
	link.set(condition{delay: delay}, t.primary.Addr)
	defer link.set(condition{}, t.primary.Addr)
	var reads []*call
	for range 200 {
		reads = append(reads, c.do(opDescribe))
	}
	for _, read := range reads {
		read.returns(succeeded, errUnavailable)
	}
}

// slowRedis responds just after the timeout. Dials from a whole fleet would keep it that slow.
func slowRedis(t *redisTrial) {
	link := startProxy(t.test, []string{t.primary.Addr})
	c := t.openAt(link.endpoints[0])
	c.do(opLock).succeeds().do(opRelease).succeeds()
	t.readConcurrently(c, link, 700*time.Millisecond)
	c.do(opLock).succeeds()
	t.require(link.dials.Load() == 1, "Redis got %d connections, want 1", link.dials.Load())
}

// callerPauses stops the gateway or the direct client for longer than its timeout, while it awaits a response.
func callerPauses(t *redisTrial) {
	link := startProxy(t.test, []string{t.primary.Addr})
	c := t.openAt(link.endpoints[0])
	c.do(opLock).succeeds().do(opRelease).succeeds()
	link.set(condition{frozen: true}, t.primary.Addr)
	try := c.start(request{Op: opLock, Try: true})
	pause(second / 10)
	t.caller.Signal(syscall.SIGSTOP)
	pause(second * 6 / 10)
	t.caller.Signal(syscall.SIGCONT)
	pause(second / 50)
	link.set(condition{}, t.primary.Addr)
	try.succeeds()
}

// gatewayWithoutRedis makes only tries, each of which ends too soon for a hedge.
func gatewayWithoutRedis(t *trial) {
	t.appliesIf(t.store == redisStore)
	cutOff := t.startGateway(cluster.FreeAddr(t.test))
	link := startProxy(t.test, t.driver.sdk.addresses(cutOff, t.node))
	c := t.open(request{Endpoint: t.endpoint(link.endpoints[0]) + "," + t.endpoint(link.endpoints[1])})
	try := request{Op: opLock, Try: true}
	c.start(try).returns(errUnavailable)
	moved := becomesTrue(func() bool {
		return c.start(try).returns(succeeded, errUnavailable).result.Outcome == succeeded
	})
	t.require(moved, "the client stays at the gateway that cannot reach Redis")
}
