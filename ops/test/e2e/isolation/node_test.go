//go:build system

package isolation

import (
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// nodeCases attack the resources of workers and shards. All locks are in one shard. Where the victim's usual calls do
// not need the resource, the attack ends with a call that does.
var nodeCases = []isolationCase{
	{name: "step_time", limits: `{}`, maxGrowthMiB: growthFor(80 + 128),
		attack: func(c *isolationCluster, t *testing.T) { c.describeAtOnce(t, 4000) }},
	{name: "queued_requests", quiet: true, limits: `{"Worker": {"StepRequests": 16, "QueuedBytes": 65536}}`,
		maxGrowthMiB: growthFor(inboxMiB), attack: floodTryLocks("queued_requests")},
	{name: "pending_commands", quiet: true, limits: `{"Worker": {"PendingCommands": 64}}`,
		maxGrowthMiB: growthFor(inboxMiB), attack: floodTryLocks("pending_commands")},
	{name: "pending_reads", quiet: true, limits: `{"Worker": {"ReadBytes": 8192}}`, maxGrowthMiB: growthFor(16),
		attack: (*isolationCluster).floodLists},
	{name: "renewals", quiet: true, limits: `{"Worker": {"TickRenewals": 40}}`, maxGrowthMiB: growthFor(0),
		attack: floodRenewals("renewals")},
	{name: "ack_details", quiet: true, limits: `{"Worker": {"AckDetailBytes": 8192}}`, maxGrowthMiB: growthFor(0),
		attack: floodRenewals("ack_details")},
	{name: "blocked_describes", quiet: true, limits: `{"Worker": {"WatchBytes": 16384}}`, maxGrowthMiB: growthFor(0),
		attack: (*isolationCluster).leakWatches},
	{name: "outbox_bytes", limits: `{}`, maxGrowthMiB: growthFor(80),
		attack: (*isolationCluster).wakeWatchesOfStoppedGateway},
	{name: "fast_lock_bytes", quiet: true, limits: `{"Worker": {"FastBytes": 65536}}`, maxGrowthMiB: growthFor(0),
		attack: (*isolationCluster).leakFastLocks},
	{name: "registrations", quiet: true, limits: `{"Shard": {"Registrations": 100}}`, maxGrowthMiB: growthFor(0),
		attack: (*isolationCluster).leakRegistrations},
	{name: "holds", quiet: true, limits: `{"Shard": {"Holds": 1000}}`, maxGrowthMiB: growthFor(0),
		attack: leakAcquires("share_holds", &lockv1.AcquireRequest{})},
	{name: "waits", quiet: true, limits: `{"Shard": {"Waits": 1000}}`, maxGrowthMiB: growthFor(0),
		attack: leakAcquires("share_waits", e2e.WaitCall(0, "hostile/1").GetAcquire())},
	{name: "waiters_per_name", quiet: true, limits: `{"Shard": {"WaitersPerName": 1000}}`, maxGrowthMiB: growthFor(0),
		attack: leakAcquires("share_waiters_per_name", e2e.WaitCall(0, "shared/1").GetAcquire())},
	{name: "value_bytes", quiet: true, limits: `{"Shard": {"ValueBytes": 1000000}}`, maxGrowthMiB: growthFor(0),
		attack: leakAcquires("share_value_bytes",
			&lockv1.AcquireRequest{Options: &lockv1.HoldOptions{Value: strings.Repeat("x", 1000)}})},
	{name: "min_holds", quiet: true, limits: `{"Worker": {"MinHolds": 1000}}`, maxGrowthMiB: growthFor(0),
		attack: leakAcquires("share_min_holds",
			&lockv1.AcquireRequest{Options: &lockv1.HoldOptions{MinHoldMs: 600_000}})},
	{name: "tombstones", quiet: true, limits: `{"Shard": {"Tombstones": 20}}`, maxGrowthMiB: growthFor(0),
		attack: (*isolationCluster).closeManySessions},
	{name: "mass_expiry", quiet: true, limits: `{}`, maxGrowthMiB: growthFor(32),
		attack: (*isolationCluster).expireManyHolds},

	{name: "full_concurrent_describes", long: true, maxGrowthMiB: 768, attack: func(c *isolationCluster, t *testing.T) {
		c.describeAtOnce(t, 8000)
	}},
}

// AcquireMany sends n acquires like the template on a new stream, and waits for their first responses. If the template
// has no name, each acquire gets its own.
func (c *isolationCluster) acquireMany(t *testing.T, r *rejections, n int, template *lockv1.AcquireRequest) {
	const perFrame = 100
	s, seq := c.openHostileStream(t, r), uint64(0)
	for seq < uint64(n) {
		s.sendAndWait(t, perFrame, func() *lockv1.Call {
			seq++
			call := e2e.AcquireCall(seq, fmt.Sprint("hostile/", seq))
			proto.Merge(call.GetAcquire(), template)
			return call
		})
	}
}

const largeLock = "hostile/large"

// fillLargeLock gives largeLock a description of over 1 MiB.
func (c *isolationCluster) fillLargeLock(t *testing.T) {
	c.acquireMany(t, new(rejections), 1000, &lockv1.AcquireRequest{
		Name: largeLock, Mode: lockv1.Mode_MODE_SHARED, Options: &lockv1.HoldOptions{Value: strings.Repeat("x", 1<<10)},
	})
}

// describeAtOnce makes n concurrent Describes of a large lock. The victim's reads must not wait for them.
func (c *isolationCluster) describeAtOnce(t *testing.T, n int) {
	const connections = 8
	c.fillLargeLock(t)
	var wg sync.WaitGroup
	for range connections {
		client := c.Locks("hostile")
		for range n / connections {
			wg.Go(func() { _, _ = client.Describe(t.Context(), &lockv1.DescribeRequest{Name: largeLock}) })
		}
	}
	for range 10 {
		time.Sleep(200 * time.Millisecond)
		e2e.Must(c.victim.Describe(t.Context(), &lockv1.DescribeRequest{Name: "victim/go/0"}))(t)
	}
	wg.Wait()
}

// floodTryLocks returns an attack that keeps sending bursts of acquires.
func floodTryLocks(limit string) func(*isolationCluster, *testing.T) {
	return func(c *isolationCluster, t *testing.T) {
		var r rejections
		s, seq := c.openHostileStream(t, &r), uint64(0)
		keepCalling(t, 1, 100*time.Millisecond, func() {
			s.send(500, func() *lockv1.Call {
				seq++
				return e2e.AcquireCall(seq, fmt.Sprint("hostile/", seq%5000))
			})
		})
		r.await(t, limit)
	}
}

// floodRenewals returns an attack by a session that has lost holds. It keeps renewing their tag, so that every result
// must list them again.
func floodRenewals(resource string) func(*isolationCluster, *testing.T) {
	return func(c *isolationCluster, t *testing.T) {
		const holds = 64
		stream, grants := c.stream(t), map[string]*lockv1.AcquireResponse{}
		for seq := uint64(1); seq <= holds; seq++ {
			name := fmt.Sprint("hostile/", seq)
			grants[name] = stream.Do(t, e2e.AcquireCall(seq, name)).GetAcquire()
		}
		tags := map[string]uint64{}
		for name, g := range grants {
			e2e.Must(c.hostile.Release(t.Context(), &lockv1.ReleaseRequest{Name: name, Token: g.GetToken()}))(t)
			tags[g.Tag] = 0
		}
		s := watchHostileStream(stream, new(rejections))
		renew := always(e2e.KeepAliveCall(&lockv1.KeepAliveRequest{Tags: tags}))
		keepCalling(t, 1, 50*time.Millisecond, func() { s.send(40, renew) })
		c.awaitDenials(t, resource)
	}
}

func (c *isolationCluster) floodLists(t *testing.T) {
	var r rejections
	c.acquireMany(t, &r, 1000, &lockv1.AcquireRequest{})
	keepCalling(t, 50, 250*time.Millisecond, func() {
		_, err := c.hostile.List(t.Context(), &lockv1.ListRequest{Prefix: "hostile/", PageSize: new(uint32(1000))})
		r.addError(err)
	})
	r.await(t, "pending_reads")
	for range 10 {
		e2e.Must(c.victim.List(t.Context(), &lockv1.ListRequest{Prefix: "victim/"}))(t)
	}
}

// watchRequest returns a Describe that blocks until the lock changes.
func watchRequest(t *testing.T, client lockv1.LockServiceClient, name string, waitMS uint64) *lockv1.DescribeRequest {
	q := &lockv1.DescribeRequest{Name: name}
	q.Version, q.WaitMs = e2e.Must(client.Describe(t.Context(), q))(t).Version, &waitMS
	return q
}

func (c *isolationCluster) leakWatches(t *testing.T) {
	var r rejections
	q := watchRequest(t, c.hostile, "hostile/1", 30_000)
	keepCalling(t, 100, 500*time.Millisecond, func() {
		_, err := c.hostile.Describe(t.Context(), q)
		r.addError(err)
	})
	r.await(t, "blocked_describes")
	e2e.Must(c.victim.Describe(t.Context(), watchRequest(t, c.victim, "victim/go/0", 100)))(t)
}

// wakeWatchesOfStoppedGateway fills the node's outbox for a gateway that does not read, as if its link were slow.
func (c *isolationCluster) wakeWatchesOfStoppedGateway(t *testing.T) {
	c.fillLargeLock(t)
	gateway := c.StartGateway("g1", cluster.FreeAddr(t))
	hostile := lockv1.NewLockServiceClient(c.DialAs("hostile", gateway.GRPC))
	victim := lockv1.NewLockServiceClient(c.DialAs("victim", gateway.GRPC))
	var r rejections
	watch := watchRequest(t, hostile, largeLock, 30_000)
	for range 150 {
		go func() {
			_, err := hostile.Describe(t.Context(), watch)
			r.addError(err)
		}()
	}
	time.Sleep(2 * time.Second)
	c.Signal(syscall.SIGSTOP, gateway)
	e2e.Must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{
		SessionId: e2e.OpenUnarySession(t, c.hostile), Name: largeLock, Mode: lockv1.Mode_MODE_SHARED,
	}))(t)
	c.awaitDenials(t, "outbox_bytes")
	c.Signal(syscall.SIGCONT, gateway)
	e2e.Must(victim.List(t.Context(), &lockv1.ListRequest{Prefix: "victim/"}))(t)
	r.await(t, "outbox_bytes")
}

func (c *isolationCluster) leakFastLocks(t *testing.T) {
	var r rejections
	var n uint64
	s := c.openHostileStream(t, &r)
	for range 5 { // a congested gateway would shed part of a larger burst
		s.sendAndWait(t, 100, func() *lockv1.Call {
			n++
			name := fmt.Sprint("hostile/", n)
			return e2e.FastCall(fast.Op{Verb: fast.Acquire, Name: name, Token: n, TTL: fast.MaxTTL})
		})
	}
	r.await(t, "fast_lock_bytes")
	e2e.Must(c.victim.Acquire(t.Context(), &lockv1.AcquireRequest{
		Name: "victim/" + strings.Repeat("x", 100), Tier: lockv1.Tier_TIER_FAST,
	}))(t)
}

func (c *isolationCluster) leakRegistrations(t *testing.T) {
	var r rejections
	for i := range 120 {
		s := e2e.Must(c.hostile.OpenSession(t.Context(), &lockv1.OpenSessionRequest{
			Client: fmt.Sprint("another-name-", i), TtlMs: new(uint64(600_000)),
		}))(t)
		_, err := c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: s.SessionId, Name: "hostile/1"})
		r.addError(err)
	}
	r.await(t, "share_registrations")
}

// leakAcquires returns an attack with more acquires like the template than a limit of 1,000 allows. The victim then
// makes an acquire that needs all of those limits.
func leakAcquires(limit string, template *lockv1.AcquireRequest) func(*isolationCluster, *testing.T) {
	return func(c *isolationCluster, t *testing.T) {
		var r rejections
		c.acquireMany(t, &r, 1200, template)
		for range 2 { // the second one waits
			e2e.Must(c.victim.Acquire(t.Context(), &lockv1.AcquireRequest{
				SessionId: e2e.OpenUnarySession(t, c.victim), Name: "shared/1", WaitMs: new(uint64(100)),
				Options: &lockv1.HoldOptions{Value: strings.Repeat("x", 1000), MinHoldMs: 1000},
			}))(t)
		}
		r.await(t, limit)
	}
}

// closeManySessions must not evict the tombstone from which the victim learns why it has lost a hold.
func (c *isolationCluster) closeManySessions(t *testing.T) {
	const name = "victim/expired"
	open := &lockv1.OpenSessionRequest{Client: "victim", TtlMs: new(uint64(e2e.ShortTTL.Milliseconds()))}
	session := e2e.Must(c.victim.OpenSession(t.Context(), open))(t).SessionId
	grant := e2e.Must(c.victim.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: session, Name: name}))(t)
	e2e.Must(c.victim.Describe(t.Context(), watchRequest(t, c.victim, name, 30_000)))(t)
	for range 40 {
		e2e.Must(c.hostile.CloseSession(t.Context(), &lockv1.CloseSessionRequest{
			SessionId: e2e.OpenUnarySession(t, c.hostile), Names: []string{"hostile/1"},
		}))(t)
	}
	r := e2e.Must(c.victim.KeepAlive(t.Context(), &lockv1.KeepAliveRequest{
		SessionId: session, Holds: []*lockv1.HoldRef{{Name: name, Token: grant.Token}},
	}))(t)
	if r.Holds[0].Reason != lockv1.LostReason_LOST_REASON_EXPIRED {
		t.Errorf("the victim's KeepAlive got %v, want the expiry of %s", r, name)
	}
}

// expireManyHolds lets sessions expire together whose holds must all be visited, since they are shared.
func (c *isolationCluster) expireManyHolds(t *testing.T) {
	const sessions, holds, perFrame = 8, 4000, 1000
	var streams []*e2e.RawStream
	for range sessions {
		s, _, err := e2e.StartStream(t.Context(), c.hostile, "", e2e.OpenCall("hostile", 10_000))
		streams = append(streams, e2e.Must(s, err)(t))
	}
	for i, s := range streams {
		for seq := uint64(0); seq < holds; {
			var calls []*lockv1.Call
			for range perFrame {
				seq++
				call := e2e.AcquireCall(seq, fmt.Sprint("hostile/", i, "/", seq))
				call.GetAcquire().Mode = lockv1.Mode_MODE_SHARED
				calls = append(calls, call)
			}
			e2e.Must(s.Exchange(calls...))(t)
		}
	}
	cluster.Eventually(t, time.Minute, "the expiries", func() error {
		r, err := c.hostile.List(t.Context(), &lockv1.ListRequest{Prefix: "hostile/", PageSize: new(uint32(1))})
		if err == nil && len(r.Locks) > 0 {
			err = fmt.Errorf("%s is held", r.Locks[0].Name)
		}
		return err
	})
}
