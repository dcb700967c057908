//go:build system

package conformance

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/machine"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// A store is where the locks of a testbed are kept: the strict tier, or a backend of the fast tier.
type store string

const (
	strictStore   store = "strict"
	embeddedStore store = "embedded"
	redisStore    store = "redis"
)

func (b *testbed) fast() bool { return b.store != strictStore }

func (b *testbed) tier() lockv1.Tier {
	if b.fast() {
		return lockv1.Tier_TIER_FAST
	}
	return lockv1.Tier_TIER_STRICT
}

func (b *testbed) rivalOptions() []mortise.AcquireOption {
	if b.fast() {
		return []mortise.AcquireOption{mortise.WithTier(mortise.Fast), mortise.WithLockTTL(longTTL)}
	}
	return nil
}

// notApplicable is the panic that ends a trial whose scenario needs a feature of the other tier.
type notApplicable struct{}

func (notApplicable) Error() string { return "the scenario does not apply to this tier or SDK" }

func (t *trial) appliesIf(condition bool) {
	if !condition {
		panic(notApplicable{})
	}
}

// inTier adapts a request on a client with the given TTL to the trial's tier. A scenario thus runs in the fast tier
// unless it asks for something that the tier lacks. A request with a FastTTL stays as it is.
func (t *trial) inTier(r request, ttl millis) request {
	if t.fast() && r.FastTTL == 0 {
		t.appliesIf(r.LockDelay == 0 && r.MaxSuspend == 0 && r.Op != opCampaign && r.Op != opWatch)
		r.FastTTL = ttl
	}
	return r
}

// ifStrict returns the value of an option that is incidental to a scenario, and that only strict locks have.
func (t *trial) ifStrict(d millis) millis {
	if t.fast() {
		return 0
	}
	return d
}

// supported returns those of the ops that the trial's tier has.
func (t *trial) supported(ops ...op) []op {
	return slices.DeleteFunc(ops, func(o op) bool { return t.fast() && (o == opCampaign || o == opWatch) })
}

// evict takes the place of a forced release. The holder learns of it at its next renewal.
func (t *trial) evict(name string) {
	if t.store == redisStore {
		t.redis.Do(t.test, "DEL", name)
		return
	}
	t.administering.Lock()
	defer t.administering.Unlock()
	_, errs, status := cluster.CLI(t.test, t.cluster.ClientEnv(cluster.Admin), "strict-only", "add", "--yes", name)
	t.require(status == 0, "strict-only add: %s", errs)
}

// unnoticedLoss leaves the scope before its first renewal.
func unnoticedLoss(t *trial) {
	c := t.open(request{})
	scope, token := c.hold(request{Op: opScope})
	t.endUnnoticed(c, token)
	scope.leave().returns(errLost)
}

// endUnnoticed ends the client's hold on the server. The client learns of that only from its next request.
func (t *trial) endUnnoticed(c *sdkClient, token uint64) {
	if t.fast() {
		_, err := t.locks.Release(t.test.Context(), &lockv1.ReleaseRequest{Name: t.name, Token: token, Tier: t.tier()})
		t.require(err == nil, "release by token: %v", err)
	} else {
		c.setLink(condition{mute: true}) // discards the gateway's hint
		t.forceRelease(t.name)
		pause(settleTime)
		c.setLink(condition{})
		pause(settleTime) // the release must not be sent on the connection that has just ended
	}
}

// repeatedRelease discards the response to a release, whose retry then finds the lock free.
func repeatedRelease(t *trial) {
	c := t.open(request{})
	scope, _ := c.hold(request{Op: opScope})
	c.setLink(condition{mute: true})
	scope.leave()
	t.awaitFree(t.name)
	c.setLink(condition{})
	scope.succeeds()
}

func strictOptionsAreRefused(t *trial) {
	t.appliesIf(t.fast())
	c := t.open(request{})
	for _, r := range []request{{Op: opCampaign}, {LockDelay: second}, {MaxSuspend: second}} {
		r.Op, r.FastTTL = cmp.Or(r.Op, opLock), expiringTTL
		c.start(r).returns(errInvalid).atOnce()
	}
}

// TestFastCapacity asks for more fast locks than a client may hold, and requires it to keep all that it gets. The SDKs
// take turns, because the renewals need much of a CPU.
func TestFastCapacity(t *testing.T) {
	install(t)
	bed := startTestbed(t, embeddedStore)
	runUnderLoad(t, func(t *testing.T, l language) {
		if err := bed.try(t, startContractDriver(t, l, contractDrivers[l.name]), fillsCapacity); err != nil {
			t.Error(err)
		}
	})
}

func fillsCapacity(t *trial) {
	const (
		capacity = 2000 // with the default TTL
		batch    = 250
	)
	c := t.open(request{Endpoint: t.endpoint(t.gateway()), TTL: millis(mortise.DefaultLockTTL.Milliseconds())})
	var held []*call
	for len(held) < capacity {
		for range batch {
			held = append(held, c.start(request{Op: opLock, Name: fmt.Sprint(t.name, len(held)), Bulk: true}))
		}
		for _, grant := range held[len(held)-batch:] {
			grant.succeeds()
		}
	}
	isLost := func(grant *call) bool { return grant.do(opCheck).returns(succeeded, errLost).result.Outcome == errLost }
	for _, wait := range []time.Duration{0, mortise.DefaultLockTTL} {
		time.Sleep(wait)
		extra := c.do(opLock).returns(errQuota, succeeded) // any loss would have made room
		if extra.result.Outcome == succeeded && slices.ContainsFunc(held, isLost) {
			machine.LostLeasef(t.test, "a fast lock was lost at the client's capacity")
			return
		}
		extra.returns(errQuota).saying("more fast locks")
	}
	held[0].do(opRelease).succeeds()
	c.do(opLock).succeeds()
}
