//go:build system

package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
)

func tryFast(t *testing.T, c *mortise.Client, name string, opts ...mortise.AcquireOption) *mortise.Grant {
	t.Helper()
	g, err := c.TryLock(t.Context(), name, append(opts, e2e.FastTier)...)
	if err != nil {
		t.Fatalf("fast lock %s: %v", name, err)
	}
	return g
}

// TestEmbeddedFastTier runs its parts in sequence on one cluster.
func TestEmbeddedFastTier(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	// A split or a merge would drop fast locks.
	e2e.Admin{T: t, Endpoints: c.Endpoints()}.Do("shard balance pause --reason test --yes", "paused")
	t.Run("HTTP", func(t *testing.T) { testFastHTTP(t, c) })
	t.Run("CLI", func(t *testing.T) { testFastCLI(t, c) })
	t.Run("TiersAreIndependent", func(t *testing.T) { testTiersAreIndependent(t, c) })
	if *e2e.Long { // a flood saturates the machine, which the short forms share with other clusters
		t.Run("FloodLosesNoStrictLock", func(t *testing.T) { testFastFlood(t, c) })
	}
	t.Run("GatewayKilled", func(t *testing.T) { testFastGatewayKilled(t, c) })
	t.Run("LeaderKilled", func(t *testing.T) { testFastLeaderKilled(t, c) })
}

func testFastHTTP(t *testing.T, c *cluster.Cluster) {
	expect := func(method string, body any, wantCode int, want string) e2e.Object {
		t.Helper()
		code, o := e2e.Call(t, c.HTTP, method, body)
		if code != wantCode || !strings.Contains(fmt.Sprint(o), want) {
			t.Fatalf("%s %v: %d %v, want %d and %q", method, body, code, o, wantCode, want)
		}
		return o
	}
	const ok, bad = http.StatusOK, http.StatusBadRequest
	session := expect("OpenSession", e2e.Object{"client": "web"}, ok, "").Text(t, "session_id")
	acquire := e2e.Object{"session_id": session, "name": "h", "tier": "fast", "ttl_ms": 60000,
		"request_id": strings.Repeat("1", 32)}
	token := expect("Acquire", acquire, ok, "fenced:false granted:true").Number(t, "token")
	expect("Acquire", acquire, ok, fmt.Sprint("token:", token))
	expect("Acquire", e2e.Object{"name": "h", "tier": "fast", "wait_ms": 50}, ok, "granted:false holder:web")
	if o := expect("Describe?name=h&tier=fast", nil, ok, "holder:web"); o.Number(t, "token") != 0 {
		t.Errorf("Describe reveals the token: %v", o)
	}
	expect("CheckToken", e2e.Object{"name": "h", "token": token, "tier": "fast"}, ok, "current:true")
	expect("CheckToken", e2e.Object{"name": "h", "token": token + 1, "tier": "fast"}, ok, "current:false")
	expect("Extend", e2e.Object{"name": "h", "token": token}, ok, "lease_for_ms:8000")
	expect("Extend", e2e.Object{"name": "h", "token": token + 1}, bad, "TOKEN_NOT_CURRENT")
	expect("Release", e2e.Object{"name": "h", "token": token + 1, "tier": "fast"}, bad, "TOKEN_NOT_CURRENT")
	expect("Release", e2e.Object{"name": "h", "token": token, "tier": "fast"}, ok, "")
	expect("Acquire", e2e.Object{"name": "h", "tier": "fast", "ttl_ms": 200}, ok, "granted:true")
	expect("Acquire", e2e.Object{"name": "h", "tier": "fast", "wait_ms": 10000}, ok, "granted:true") // after the expiry
	expect("Acquire", e2e.Object{"name": "h", "tier": "fast", "mode": "shared"}, bad, "field:mode")
	expect("Acquire", e2e.Object{"name": "h", "tier": "fast", "ttl_ms": 99}, bad, "field:ttl_ms")
	expect("Acquire", e2e.Object{"name": "h", "session_id": session, "ttl_ms": 1000}, bad, "field:ttl_ms")
	expect("Describe?name=h&tier=slow", nil, bad, "field:tier")
}

func testFastCLI(t *testing.T, c *cluster.Cluster) {
	expect := func(wantStatus int, want string, args ...string) {
		t.Helper()
		out, errs, status := cluster.CLI(t, []string{"MORTISE_ENDPOINTS=" + c.GRPC}, args...)
		if status != wantStatus || !strings.Contains(out+errs, want) {
			t.Errorf("mortise %q: exit status %d, output %q; want %d and %q", args, status, out+errs, wantStatus, want)
		}
	}
	run := []string{"lock", "run", "--tier", "fast", "--try", "cli", "--", "sh", "-c", "echo fenced=$MORTISE_FENCED"}
	expect(0, "fenced=false", run...)
	tryFast(t, e2e.Open(t, "rival", time.Minute, c.GRPC), "cli")
	expect(75, "rival", run...)
	expect(0, "rival", "lock", "show", "--tier", "fast", "cli")
	expect(66, "is free in the strict tier", "lock", "show", "cli")
	expect(66, "fast locks cannot be", "lock", "release", "--force", "--reason", "test", "--yes", "cli")
	expect(2, "require the strict tier", "lock", "hold", "--tier", "fast", "--shared", "cli")
}

func testTiersAreIndependent(t *testing.T, c *cluster.Cluster) {
	client := e2e.Open(t, "both", time.Minute, c.GRPC)
	quick, strict := tryFast(t, client, "both"), e2e.Lock(t, client, "both", 10*time.Second)
	if quick.Fenced() || !strict.Fenced() || quick.Token() >= strict.Token() {
		t.Errorf("fast: fenced %v, token %d; strict: fenced %v, token %d",
			quick.Fenced(), quick.Token(), strict.Fenced(), strict.Token())
	}
	table := fence.Table{Dialect: fence.SQLite}
	if err := table.Tx(t.Context(), nil, quick, nil); !errors.Is(err, fence.ErrUnfenced) {
		t.Errorf("fence.Tx with a fast grant: %v", err)
	}
	for method, body := range map[string]e2e.Object{
		"Extend":  {"name": "both", "token": strict.Token()},
		"Release": {"name": "both", "token": strict.Token(), "tier": "fast"},
	} {
		if code, o := e2e.Call(t, c.HTTP, method, body); code != http.StatusBadRequest {
			t.Errorf("fast %s with the strict token: %d %v", method, code, o)
		}
	}
	if err := errors.Join(quick.Check(t.Context()), quick.Release(t.Context()), strict.Check(t.Context())); err != nil {
		t.Error(err)
	}
}

// testFastFlood sends fast acquires without waiting for their responses, and also floods through the session that holds
// the strict locks.
func testFastFlood(t *testing.T, c *cluster.Cluster) {
	const ttl = 10 * time.Second
	client := e2e.Open(t, "strict", ttl, c.GRPC)
	var held []*mortise.Grant
	for i := range 100 {
		held = append(held, e2e.Lock(t, client, fmt.Sprint("held/", i), 10*time.Second))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*ttl)
	defer cancel()
	var wg sync.WaitGroup
	var served, rejected atomic.Int64
	for id := range 8 {
		stream := e2e.Must(e2e.OpenStream(ctx, e2e.Locks(t, c.GRPC), "flood"))(t)
		wg.Go(func() {
			var calls []*lockv1.Call
			for n := 0; stream.Send(calls...) == nil; {
				for calls = nil; len(calls) < 1000; n++ {
					calls = append(calls, e2e.FastCall(fast.Op{
						Verb: fast.Acquire, Name: fmt.Sprint("flood/", id, "/", n), Token: 1, TTL: time.Second}))
				}
			}
		})
		wg.Go(func() {
			for f, err := stream.Recv(); err == nil; f, err = stream.Recv() {
				for _, r := range f.Replies {
					if r.GetAcquire().GetGranted() {
						served.Add(1)
					} else if r.GetFailure() != nil {
						rejected.Add(1)
					}
				}
			}
		})
	}
	for id := range 2000 {
		wg.Go(func() {
			for ctx.Err() == nil {
				if g, err := client.Lock(ctx, fmt.Sprint("own/", id), e2e.FastTier); err == nil {
					_ = g.Release(ctx) // may be shed
				}
			}
		})
	}
	// Enough strict acquires are in flight for the gateway to shed them if they are slow.
	var acquires, totalLatency atomic.Int64
	other := e2e.Open(t, "other", ttl, c.GRPC)
	for id := range 300 {
		wg.Go(func() {
			for ctx.Err() == nil {
				started := time.Now()
				g, err := other.TryLock(t.Context(), fmt.Sprint("new/", id))
				totalLatency.Add(int64(time.Since(started)))
				acquires.Add(1)
				if err == nil {
					err = g.Release(t.Context())
				}
				if err != nil {
					t.Errorf("strict lock during the flood: %v", err)
					return
				}
			}
		})
	}
	wg.Wait()
	for _, g := range held {
		if err := g.Check(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if served.Load() == 0 {
		t.Error("no fast acquire was served")
	}
	e2e.Figure(t, "flood of fast acquires: %d served, %d rejected; %d strict acquires with a mean latency of %v",
		served.Load(), rejected.Load(), acquires.Load(),
		time.Duration(totalLatency.Load()/max(acquires.Load(), 1)).Round(time.Millisecond))
}

// testFastGatewayKilled holds a lock across a restart of the client's only gateway.
func testFastGatewayKilled(t *testing.T, c *cluster.Cluster) {
	addr := cluster.FreeAddr(t)
	gateway := c.StartGateway("before", addr)
	g := tryFast(t, e2e.Open(t, "survivor", time.Second, addr), "survives", mortise.WithLockTTL(time.Minute))
	c.Kill(gateway)
	deadline := g.Deadline()
	replacement := c.StartGateway("after", addr)
	defer c.Kill(replacement)
	cluster.Eventually(t, 30*time.Second, "a renewal through the new gateway", func() error {
		if g.Deadline().Sub(deadline) < 100*time.Millisecond {
			return fmt.Errorf("the deadline has not moved; error %v", g.Err())
		}
		return nil
	})
	e2e.Release(t, g)
}

// testFastLeaderKilled shows the documented anomaly: a second holder, and then the loss at the first one's renewal.
func testFastLeaderKilled(t *testing.T, c *cluster.Cluster) {
	leader, shards := c.Busiest()
	endpoints := slices.DeleteFunc(c.Endpoints()[:3], func(addr string) bool { return addr == leader.GRPC })
	name := c.NamePerShard("dropped/")[shards[len(shards)-1]]
	first := tryFast(t, e2e.Open(t, "first", 3*time.Second, endpoints...), name, mortise.WithLockTTL(time.Minute))
	c.Kill(leader)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, err := e2e.Open(t, "second", time.Minute, endpoints...).Lock(ctx, name, e2e.FastTier); err != nil {
		t.Fatal(err)
	}
	select {
	case <-first.Context().Done():
	case <-ctx.Done():
	}
	if lost, ok := errors.AsType[*mortise.LostError](first.Err()); !ok || lost.Reason != mortise.LostExpired {
		t.Errorf("the first holder's error is %v, want LostExpired", first.Err())
	}
}
