//go:build system

package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// TestFastConformance runs one suite against every backend of the fast tier.
func TestFastConformance(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	for name, start := range map[string]func(*testing.T) *fastBackend{
		"Embedded": startEmbedded, "RedisThroughGateway": startRedisThroughGateway, "DirectRedis": startDirectRedis,
	} {
		t.Run(name, func(t *testing.T) {
			e2e.ParallelUnlessLong(t)
			b := start(t)
			t.Run("Exclusion", b.testExclusion)
			t.Run("Tokens", b.testTokens)
			t.Run("Contention", b.testContention)
			t.Run("RenewalAndExpiry", b.testRenewalAndExpiry)
			t.Run("BothTiers", b.testBothTiers)
			t.Run("StrictOnly", b.testStrictOnly)
			t.Run("NoLogEntries", b.testNoLogEntries)
			t.Run("FailoverLosesKey", b.testFailover) // last, because it kills a server
		})
	}
}

// fastBackend is a cluster with one backend of the fast tier.
type fastBackend struct {
	*cluster.Cluster
	// direct is the clients' Config.FastBackend, or nil.
	direct fast.Backend
	// prepareFailover returns a lock name, and a function that makes the backend lose that lock if it is acquired
	// between the two calls. The gateway at Cluster.GRPC survives.
	prepareFailover func(*testing.T) (name string, failover func())
}

func startEmbedded(t *testing.T) *fastBackend {
	c := cluster.StartDev(t, 3, "--shards", "3")
	e2e.Admin{T: t, Endpoints: []string{c.GRPC}}.Do(
		"shard balance pause --yes --reason a-migration-drops-fast-locks", "")
	return &fastBackend{Cluster: c, prepareFailover: func(*testing.T) (string, func()) {
		leader, shards := c.Busiest()
		return c.NamePerShard("failover/")[shards[len(shards)-1]], func() { c.Kill(leader) }
	}}
}

func startRedisThroughGateway(t *testing.T) *fastBackend {
	g := cluster.StartSentinelGroup(t)
	c := cluster.StartNodes(t, cluster.NodeSpec{Name: "n1", ExtraConfig: g.ServerConfig})
	return &fastBackend{Cluster: c, prepareFailover: sentinelFailover(g)}
}

func startDirectRedis(t *testing.T) *fastBackend {
	g := cluster.StartSentinelGroup(t)
	c := cluster.Start(t, 1)
	return &fastBackend{Cluster: c, direct: e2e.OpenRedis(t, g.Config), prepareFailover: sentinelFailover(g)}
}

func sentinelFailover(g *cluster.SentinelGroup) func(*testing.T) (string, func()) {
	return func(t *testing.T) (string, func()) {
		g.StopReplication(t)
		return nameOn(e2e.OpenRedis(t, g.Config), "a", "failover/"), func() { g.Failover(t) }
	}
}

// nameOn returns a lock name with the prefix that belongs to the primary.
func nameOn(b *redislock.Backend, primary, prefix string) string {
	for i := 0; ; i++ {
		if name := fmt.Sprint(prefix, i); b.PrimaryOf(name) == primary {
			return name
		}
	}
}

// fastClient is an SDK client whose renewals of fast locks can be held back, as a process pause would.
type fastClient struct {
	*mortise.Client
	renewals sync.RWMutex // locked to hold them back
}

func (c *fastClient) pauseRenewals(t *testing.T) (resume func()) {
	c.renewals.Lock()
	resume = sync.OnceFunc(c.renewals.Unlock)
	t.Cleanup(resume)
	return resume
}

func (c *fastClient) awaitResume(verb fast.Verb) {
	// After a missed deadline the SDK releases the lock, which a paused process would not do either.
	if verb == fast.Extend || verb == fast.Release {
		c.renewals.RLock()
		defer c.renewals.RUnlock()
	}
}

type pausableBackend struct {
	fast.Backend
	client *fastClient
}

func (b pausableBackend) Do(ctx context.Context, op fast.Op) (fast.Result, error) {
	b.client.awaitResume(op.Verb)
	return b.Backend.Do(ctx, op)
}

type pausableStream struct {
	grpc.ClientStream
	client *fastClient
}

func (s pausableStream) SendMsg(m any) error {
	for _, call := range m.(*lockv1.StreamRequest).Calls {
		if call.GetExtend() != nil {
			s.client.awaitResume(fast.Extend)
		} else if call.GetRelease().GetTier() == lockv1.Tier_TIER_FAST {
			s.client.awaitResume(fast.Release)
		}
	}
	return s.ClientStream.SendMsg(m)
}

// conformanceRenewal is the longest time between two renewals of a client's fast lock.
const conformanceRenewal = 10 * time.Second

func (b *fastBackend) open(t *testing.T) *fastClient {
	t.Helper()
	c := new(fastClient)
	intercept := func(
		ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer,
		opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := next(ctx, d, cc, method, opts...)
		if err != nil || method != lockv1.LockService_Stream_FullMethodName {
			return s, err
		}
		return pausableStream{s, c}, nil
	}
	cfg := mortise.Config{Endpoints: []string{b.GRPC}, SessionTTL: 6 * time.Second,
		DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(intercept)}}
	if b.direct != nil {
		cfg.FastBackend = pausableBackend{b.direct, c}
	}
	c.Client = e2e.OpenWith(t, cfg)
	return c
}

func (c *fastClient) wait(t *testing.T, name string) *mortise.Grant {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	g, err := c.Lock(ctx, name, e2e.FastTier)
	if err != nil {
		t.Fatalf("waiting for %s: %v", name, err)
	}
	return g
}

func (c *fastClient) expectHolders(t *testing.T, name string, tier mortise.Tier, want int) {
	t.Helper()
	if info, err := c.Describe(t.Context(), name, mortise.WithTier(tier)); err != nil || len(info.Holders) != want {
		t.Fatalf("%v lock %s: got %+v, %v; want %d holders", tier, name, info, err, want)
	}
}

func (b *fastBackend) testExclusion(t *testing.T) {
	first, second := b.open(t), b.open(t)
	first.expectHolders(t, "x", mortise.Fast, 0)
	sent := time.Now()
	g := tryFast(t, first.Client, "x")
	if g.Fenced() || g.Tier() != mortise.Fast || g.Check(t.Context()) != nil {
		t.Errorf("fenced %t, tier %v, check %v", g.Fenced(), g.Tier(), g.Check(t.Context()))
	}
	if d := g.Deadline(); d.Before(sent.Add(7*time.Second)) || time.Until(d) >= 8*time.Second {
		t.Errorf("the deadline is %v after the request, want slightly less than the default TTL of 8s", d.Sub(sent))
	}
	second.expectHolders(t, "x", mortise.Fast, 1)
	e2e.ExpectRefusal(t, first.Client, "x", mortise.ErrHeld) // not reentrant
	held, _ := errors.AsType[*mortise.HeldError](e2e.ExpectRefusal(t, second.Client, "x", mortise.ErrHeld))
	if held.Holder.Token != 0 {
		t.Errorf("the refusal reveals the holder's token: %+v", held)
	}
	tryFast(t, second.Client, "another name")

	short, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := second.Lock(short, "x", e2e.FastTier); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a wait for a held lock ended with %v", err)
	}
	time.AfterFunc(100*time.Millisecond, func() { _ = g.Release(t.Context()) })
	if next := second.wait(t, "x"); g.Err() == nil || next.Token() == g.Token() {
		t.Errorf("granted with token %d while the holder of token %d has error %v", next.Token(), g.Token(), g.Err())
	}
	if err := second.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	first.expectHolders(t, "x", mortise.Fast, 0)
}

// do runs one operation without the SDK, which would choose the token. It returns fast.Result.OK.
func (b *fastBackend) do(t *testing.T, op fast.Op) bool {
	t.Helper()
	if b.direct != nil {
		result, err := b.direct.Do(t.Context(), op)
		if err != nil {
			t.Fatal(err)
		}
		return result.OK
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, r, err := e2e.StartStream(ctx, e2e.Locks(t, b.GRPC), "", e2e.FastCall(op))
	if err != nil && reason.FromError(err) != reason.TokenNotCurrent {
		t.Fatalf("%+v: %v", op, err)
	}
	return r.GetAcquire().GetGranted() || r.GetExtend() != nil || r.GetRelease() != nil ||
		len(r.GetDescribe().GetHolders()) > 0
}

func (b *fastBackend) testTokens(t *testing.T) {
	mine := uint64(fast.MaxToken) // the highest that a gateway accepts in an acquire
	if b.direct != nil {
		mine = 1<<53 - 1
	}
	other := mine - 1
	for i, step := range []struct {
		verb  fast.Verb
		token uint64
		want  bool
	}{
		{fast.Extend, mine, false}, {fast.Release, mine, false}, {fast.Describe, 0, false},
		{fast.Acquire, mine, true}, {fast.Acquire, mine, true}, // a retry
		{fast.Acquire, other, false}, {fast.Extend, other, false}, {fast.Release, other, false},
		{fast.Describe, 0, true}, {fast.Extend, mine, true}, {fast.Release, mine, true},
		{fast.Release, mine, false}, {fast.Extend, mine, false},
	} {
		got := b.do(t, fast.Op{Verb: step.verb, Name: "tokens", Token: step.token, TTL: time.Minute})
		if got != step.want {
			t.Fatalf("step %d, %+v: got %t", i, step, got)
		}
	}
	// A retry must prolong the hold, because the SDK counts the lease from the last attempt. Nothing may shorten it.
	b.do(t, fast.Op{Verb: fast.Acquire, Name: "tokens", Token: other, TTL: 3 * fast.MinTTL})
	b.do(t, fast.Op{Verb: fast.Acquire, Name: "tokens", Token: other, TTL: time.Minute})
	b.do(t, fast.Op{Verb: fast.Extend, Name: "tokens", Token: other, TTL: fast.MinTTL})
	time.Sleep(4 * fast.MinTTL)
	if !b.do(t, fast.Op{Verb: fast.Describe, Name: "tokens"}) {
		t.Error("the lock expired before its longest lease")
	}
}

func (b *fastBackend) testContention(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var holders atomic.Int32
	var wg sync.WaitGroup
	for _, c := range []*fastClient{b.open(t), b.open(t)} {
		for range 4 {
			wg.Go(func() {
				for range 10 {
					g, err := c.Lock(ctx, "contended", e2e.FastTier)
					if err != nil {
						t.Error(err)
						return
					}
					if holders.Add(1) > 1 {
						t.Error("two holders without a failure")
					}
					time.Sleep(time.Millisecond)
					holders.Add(-1)
					if err := g.Release(ctx); err != nil {
						t.Error(err)
					}
				}
			})
		}
	}
	wg.Wait()
}

func (b *fastBackend) testRenewalAndExpiry(t *testing.T) {
	first, second := b.open(t), b.open(t)
	g := tryFast(t, first.Client, "renewed", mortise.WithLockTTL(e2e.ShortTTL))
	time.Sleep(e2e.ShortTTL * 5 / 4)
	e2e.ExpectRefusal(t, second.Client, "renewed", mortise.ErrHeld)
	if err := g.Err(); err != nil {
		t.Fatal(err)
	}

	resume := first.pauseRenewals(t)
	next := second.wait(t, "renewed")
	e2e.ExpectLoss(t, g, mortise.LostDeadline, 0) // before the next grant
	resume()
	if err := g.Release(t.Context()); !errors.Is(err, mortise.ErrNotHeld) {
		t.Errorf("release after the expiry: %v", err)
	}
	if err := next.Check(t.Context()); err != nil {
		t.Errorf("the late renewal or release ended the successor's hold: %v", err)
	}
}

func (b *fastBackend) testBothTiers(t *testing.T) {
	c := b.open(t)
	quick := tryFast(t, c.Client, "both")
	c.expectHolders(t, "both", mortise.Strict, 0)
	strict := e2e.Lock(t, c.Client, "both", 30*time.Second)
	for _, verb := range []fast.Verb{fast.Extend, fast.Release} {
		if b.do(t, fast.Op{Verb: verb, Name: "both", Token: uint64(strict.Token()), TTL: fast.MinTTL}) {
			t.Errorf("%v succeeded with the strict hold's token", verb)
		}
	}
	e2e.Release(t, quick)
	quick = tryFast(t, c.Client, "both")
	c.expectHolders(t, "both", mortise.Strict, 1)
	e2e.Release(t, strict)
	if err := quick.Check(t.Context()); err != nil {
		t.Errorf("the strict release ended the fast hold: %v", err)
	}
}

func (b *fastBackend) testStrictOnly(t *testing.T) {
	cli, running := e2e.Admin{T: t, Endpoints: []string{b.GRPC}}, b.open(t)
	g := tryFast(t, running.Client, "ledger/held", mortise.WithLockTTL(mortise.MaxLockTTL))
	cli.Do("strict-only add ledger/* --yes", "ledger/")
	e2e.ExpectLoss(t, g, mortise.LostStrictOnly, 30*time.Second)
	e2e.ExpectRefusal(t, running.Client, "ledger/1", mortise.ErrStrictOnly)
	code, o := e2e.Call(t, b.HTTP, "Acquire", e2e.Object{"name": "ledger/1", "tier": "fast"})
	if code != http.StatusBadRequest || !strings.Contains(fmt.Sprint(o), reason.StrictOnly) {
		t.Errorf("over HTTP: %d %v", code, o)
	}

	c := b.open(t)
	if _, err := c.In("ledger").Lock(t.Context(), "1", e2e.FastTier); !errors.Is(err, mortise.ErrStrictOnly) {
		t.Errorf("a new client's first acquire, in a namespace: %v", err)
	}
	cluster.Eventually(t, 10*time.Second, "the lost lock to be released", func() error {
		if b.do(t, fast.Op{Verb: fast.Describe, Name: "ledger/held"}) {
			return errors.New("still held")
		}
		return nil
	})
	c.expectHolders(t, "ledger/1", mortise.Fast, 0)
	tryFast(t, c.Client, "ledgers/1")
	e2e.Release(t, e2e.Lock(t, c.Client, "ledger/1", 30*time.Second))

	cli.Do("strict-only rm ledger/* --yes", "")
	cluster.Eventually(t, 30*time.Second, "the removal to take effect", func() error {
		_, err := b.open(t).TryLock(t.Context(), "ledger/1", e2e.FastTier)
		return err
	})
}

func (b *fastBackend) testNoLogEntries(t *testing.T) {
	committed := func() map[uint32]uint64 {
		indexes := map[uint32]uint64{}
		for _, n := range b.Status().Nodes {
			for _, r := range n.Replicas {
				indexes[r.Shard] = max(indexes[r.Shard], r.CommitIndex)
			}
		}
		return indexes
	}
	// Earlier sessions can still cause entries, so one attempt without any is sufficient.
	cluster.Eventually(t, 30*time.Second, "a new session's fast operations to write no entry", func() error {
		before, c := committed(), b.open(t)
		for i := range 50 {
			g := tryFast(t, c.Client, fmt.Sprint("unlogged/", i))
			b.do(t, fast.Op{Verb: fast.Extend, Name: g.Name(), Token: uint64(g.Token()), TTL: time.Minute})
			c.expectHolders(t, g.Name(), mortise.Fast, 1)
			e2e.Release(t, g)
		}
		if after := committed(); fmt.Sprint(before) != fmt.Sprint(after) {
			return fmt.Errorf("the commit indexes went from %v to %v", before, after)
		}
		return nil
	})
}

func (b *fastBackend) testFailover(t *testing.T) {
	first, second := b.open(t), b.open(t)
	name, failover := b.prepareFailover(t)
	g := tryFast(t, first.Client, name, mortise.WithLockTTL(mortise.MaxLockTTL))
	resume := first.pauseRenewals(t) // in case the failover takes longer than the renewal interval
	failover()
	next := second.wait(t, name)
	if err := g.Err(); err != nil {
		t.Fatalf("want two holders, but the first has ended: %v", err)
	}
	resume()
	e2e.ExpectLoss(t, g, mortise.LostExpired, conformanceRenewal+10*time.Second)
	if err := g.Release(t.Context()); !errors.Is(err, mortise.ErrNotHeld) {
		t.Errorf("release of the lost lock: %v", err)
	}
	if err := next.Check(t.Context()); err != nil {
		t.Errorf("the second holder: %v", err)
	}
}
