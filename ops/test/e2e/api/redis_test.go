//go:build system

package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	foreign "github.com/bsm/redislock"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// redisCluster is a dev cluster whose gateways use two Redis primaries.
type redisCluster struct {
	*cluster.Cluster
	primaries [2]*cluster.Redis
	backend   *redislock.Backend
	// clients has one client that goes through a gateway, and one that uses Redis directly.
	clients map[string]*mortise.Client
}

// TestRedisBackend covers what TestFastConformance cannot, because it is specific to Redis or to the gateway.
func TestRedisBackend(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	r := &redisCluster{primaries: [2]*cluster.Redis{cluster.StartRedis(t), cluster.StartRedis(t)}}
	a, b := r.primaries[0].Addr, r.primaries[1].Addr
	r.Cluster = cluster.StartDev(t, 1, "--redis", a+","+b, "--strict-only", "ledger/*")
	r.backend = e2e.OpenRedis(t, redislock.Config{Primaries: []string{b, a}})
	r.clients = map[string]*mortise.Client{
		"gateway": e2e.OpenWith(t, mortise.Config{Endpoints: []string{r.GRPC}}),
		"direct":  e2e.OpenWith(t, mortise.Config{Endpoints: []string{r.GRPC}, FastBackend: r.backend}),
	}
	t.Run("StrictOnlyCalls", r.testStrictOnlyCalls)
	t.Run("FailsClosed", r.testFailsClosed)
	t.Run("Interoperation", r.testInteroperation)
	t.Run("PersistentKeys", r.testPersistentKeys)
	t.Run("ReportsByTier", r.testReportsByTier)
	t.Run("WrongPassword", r.testWrongPassword)
	t.Run("DeadPrimary", r.testDeadPrimary)
}

func TestRedisSentinelErrors(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	g := cluster.StartSentinelGroup(t)
	for want, change := range map[string]func(*redislock.Config){
		"no Sentinel monitors": func(c *redislock.Config) { c.Primaries = []string{"unknown"} },
		"WRONGPASS":            func(c *redislock.Config) { c.SentinelPassword = "wrong" },
		"unknown authority":    func(c *redislock.Config) { c.TLS = &tls.Config{RootCAs: x509.NewCertPool()} },
	} {
		cfg := g.Config
		cfg.Timeout = time.Minute // a timeout would replace the error
		change(&cfg)
		_, err := e2e.OpenRedis(t, cfg).Do(t.Context(), fast.Op{Verb: fast.Describe, Name: "x"})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func (r *redisCluster) testStrictOnlyCalls(t *testing.T) {
	for method, body := range map[string]e2e.Object{
		"Acquire": {"name": "ledger/1", "tier": "fast"}, "Extend": {"name": "ledger/1", "token": 1},
	} {
		code, o := e2e.Call(t, r.HTTP, method, body)
		if text := fmt.Sprint(o); code != http.StatusBadRequest || !strings.Contains(text, reason.StrictOnly) ||
			!strings.Contains(text, "ledger/*") {
			t.Errorf("HTTP %s: %d %v", method, code, o)
		}
	}
	_, err := e2e.Locks(t, r.GRPC).Acquire(t.Context(),
		&lockv1.AcquireRequest{Name: "ledger/1", Tier: lockv1.Tier_TIER_FAST})
	if reason.FromError(err) != reason.StrictOnly {
		t.Errorf("unary Acquire: %v", err)
	}
	_, errs, status := cluster.CLI(t, nil,
		"lock", "run", "--endpoints", r.GRPC, "--tier", "fast", "ledger/1", "--", "true")
	if status != 77 || !strings.Contains(errs, "ledger/*") {
		t.Errorf("lock run: exit status %d: %s", status, errs)
	}
	r.expectNoKey(t, "ledger/1")
}

func (r *redisCluster) expectNoKey(t *testing.T, name string) {
	t.Helper()
	for _, p := range r.primaries {
		if n, err := p.Admin.Exists(t.Context(), name).Result(); n != 0 || err != nil {
			t.Errorf("%s has the key %s (%v)", p.Addr, name, err)
		}
	}
}

// testFailsClosed gives neither a direct client nor a gateway a way to learn the patterns.
func (r *redisCluster) testFailsClosed(t *testing.T) {
	c := e2e.OpenWith(t, mortise.Config{Endpoints: []string{cluster.FreeAddr(t)}, FastBackend: r.backend})
	cluster.Eventually(t, 30*time.Second, "the direct client to name the cause", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond) // can end before the first attempt
		defer cancel()
		_, err := c.TryLock(ctx, "unchecked", e2e.FastTier)
		if err == nil {
			t.Fatal("the direct client took the lock without the patterns")
		}
		if !errors.Is(err, mortise.ErrUnavailable) || !strings.Contains(err.Error(), "strict-only patterns") {
			return err
		}
		return nil
	})

	uninitialized := cluster.New(t)
	uninitialized.Launch(uninitialized.AddNodes(
		cluster.NodeSpec{Name: "n1", ExtraConfig: fmt.Sprintf("redis: {primaries: [%q]}\n", r.primaries[0].Addr)})...)
	cluster.Eventually(t, 30*time.Second, "a gateway without a map to reject the acquire", func() error {
		_, o, err := e2e.TryCall(uninitialized.HTTP, "Acquire", e2e.Object{"name": "unchecked", "tier": "fast"})
		if !strings.Contains(fmt.Sprint(o), reason.NoMap) {
			return errors.Join(err, fmt.Errorf("got %v", o))
		}
		return nil
	})
	r.expectNoKey(t, "unchecked")
}

func (r *redisCluster) testInteroperation(t *testing.T) {
	ctx := t.Context()
	for path, c := range r.clients {
		for _, p := range r.primaries {
			name, library := nameOn(r.backend, p.Addr, "shared/"), foreign.New(p.Admin)
			g := tryFast(t, c, name)
			value, ttl := p.Admin.Get(ctx, name).Val(), p.Admin.PTTL(ctx, name).Val()
			if value != fmt.Sprint(int64(g.Token())) || ttl <= 0 || ttl > mortise.DefaultLockTTL {
				t.Errorf("%s: the key has value %q and TTL %v; the token is %d", path, value, ttl, g.Token())
			}
			if _, err := library.Obtain(ctx, name, time.Minute, nil); !errors.Is(err, foreign.ErrNotObtained) {
				t.Fatalf("%s: the library's acquire of a fast lock: %v", path, err)
			}
			for _, other := range r.clients {
				e2e.ExpectRefusal(t, other, name, mortise.ErrHeld)
			}
			e2e.Release(t, g)

			theirs, err := library.Obtain(ctx, name, time.Minute, nil)
			if err != nil {
				t.Fatal(err)
			}
			e2e.ExpectRefusal(t, c, name, mortise.ErrHeld)
			if err := theirs.Release(ctx); err != nil {
				t.Fatalf("%s: the library lost its lock: %v", path, err)
			}

			// Some libraries store a lock as a hash.
			g = tryFast(t, c, name)
			p.Do(t, "DEL", name)
			p.Do(t, "HSET", name, "owner", 1)
			p.Do(t, "SCRIPT", "FLUSH")
			if err := g.Release(ctx); !errors.Is(err, mortise.ErrNotHeld) {
				t.Errorf("%s: release of a replaced key: %v", path, err)
			}
			e2e.ExpectRefusal(t, c, name, mortise.ErrHeld)
			if info, err := c.Describe(ctx, name, e2e.FastTier); err != nil || len(info.Holders) != 1 {
				t.Errorf("%s: Describe of a hash: %+v, %v", path, info, err)
			}
			p.Do(t, "DEL", name)
		}
	}
}

// testPersistentKeys presents the value of an application's counter as a token.
func (r *redisCluster) testPersistentKeys(t *testing.T) {
	p := r.primaries[0]
	name := nameOn(r.backend, p.Addr, "counter/")
	p.Do(t, "SET", name, 42)
	for _, verb := range []fast.Verb{fast.Acquire, fast.Extend, fast.Release} {
		result, err := r.backend.Do(t.Context(), fast.Op{Verb: verb, Name: name, Token: 42, TTL: time.Minute})
		if ttl := p.Admin.PTTL(t.Context(), name).Val(); result.OK || err != nil || ttl != -1 {
			t.Fatalf("%v: %+v, %v; PTTL returns %d, want -1", verb, result, err, ttl)
		}
	}
}

func (r *redisCluster) testReportsByTier(t *testing.T) {
	want := map[string]float64{
		`mortise_gateway_grant_seconds_count{tier="fast"}`:                    50,
		`mortise_gateway_grant_seconds_count{tier="strict"}`:                  1,
		`mortise_gateway_fast_ops_total{result="ok",verb="release"}`:          49,
		`mortise_gateway_fast_ops_total{result="conflict",verb="acquire"}`:    1,
		`mortise_gateway_fast_ops_total{result="strict_only",verb="acquire"}`: 1,
	}
	for name := range want {
		want[name] += cluster.Metric(t, r.HTTP, name)
	}
	c := e2e.Open(t, "reported", time.Minute, r.GRPC)
	for range 49 {
		e2e.Release(t, tryFast(t, c, "hot/fast"))
	}
	tryFast(t, c, "hot/fast")
	e2e.ExpectRefusal(t, c, "hot/fast", mortise.ErrHeld)
	e2e.ExpectRefusal(t, c, "ledger/1", mortise.ErrStrictOnly)
	e2e.Release(t, e2e.Lock(t, c, "hot/strict", 30*time.Second))
	cluster.Eventually(t, 30*time.Second, "both tiers to be reported", func() error {
		for name, n := range want {
			if got := cluster.Metric(t, r.HTTP, name); got != n {
				return fmt.Errorf("%s is %v, want %v", name, got, n)
			}
		}
		out, err := e2e.Admin{T: t, Endpoints: []string{r.GRPC}}.Try("hot names")
		if words := strings.Join(strings.Fields(out), " "); !strings.Contains(words, "hot/fast fast") ||
			!strings.Contains(words, "hot/strict strict") {
			return errors.Join(err, errors.New(out))
		}
		return nil
	})
}

func (r *redisCluster) testWrongPassword(t *testing.T) {
	p := r.primaries[0]
	p.Do(t, "ACL", "SETUSER", "locks", "on", ">right", "~*", "+@all")
	c := e2e.OpenWith(t, mortise.Config{Endpoints: []string{r.GRPC},
		FastBackend: e2e.OpenRedis(t, redislock.Config{Primaries: []string{p.Addr}, Username: "locks",
			Password: "wrong"})})
	if err := e2e.ExpectRefusal(t, c, "denied", mortise.ErrUnavailable); !strings.Contains(err.Error(), "WRONGPASS") {
		t.Errorf("the error does not give the cause: %v", err)
	}
}

func (r *redisCluster) testDeadPrimary(t *testing.T) {
	dead := r.primaries[0]
	lost, served := nameOn(r.backend, dead.Addr, "lost/"), nameOn(r.backend, r.primaries[1].Addr, "served/")
	for _, fault := range []struct {
		cause          string
		inject, repair func()
	}{
		{
			"no response within 500ms",
			func() { dead.Proc.Signal(syscall.SIGSTOP) }, func() { dead.Proc.Signal(syscall.SIGCONT) },
		},
		{"connection refused", func() { dead.Proc.Kill() }, func() { dead.Restart(t) }},
	} {
		fault.inject()
		for path, c := range r.clients {
			// "is down" shows that the operation did not wait for the primary.
			for i := range 3 {
				err := e2e.ExpectRefusal(t, c, lost, mortise.ErrUnavailable)
				text := err.Error()
				if mortise.Reason(err) != reason.FastBackend || !strings.Contains(text, dead.Addr) ||
					i > 0 && !strings.Contains(text, "is down") {
					t.Errorf("%s, attempt %d: got %v, want %s to be down", path, i, err, dead.Addr)
				}
			}
			// Until a probe has failed, the cause can be the reset of a pooled connection.
			cluster.Eventually(t, 30*time.Second, path+" to report "+fault.cause, func() error {
				err := e2e.ExpectRefusal(t, c, lost, mortise.ErrUnavailable)
				if !strings.Contains(err.Error(), fault.cause) {
					return err
				}
				return nil
			})
			e2e.Release(t, tryFast(t, c, served))
			e2e.Release(t, e2e.Lock(t, c, lost, 30*time.Second))
		}
		for _, command := range [][]string{{"show", lost}, {"run", "--try", lost, "--", "true"}} {
			_, errs, status := cluster.CLI(t, []string{"MORTISE_ENDPOINTS=" + r.GRPC},
				append([]string{"lock", command[0], "--tier", "fast"}, command[1:]...)...)
			if status != 69 || !strings.Contains(errs, dead.Addr) || strings.Contains(errs, r.GRPC) {
				t.Errorf("lock %s must blame the primary, not the gateway: status %d: %s", command[0], status, errs)
			}
		}
		fault.repair()
		for path, c := range r.clients {
			cluster.Eventually(t, 30*time.Second, path+" to use the primary again", func() error {
				_, err := c.TryLock(t.Context(), nameOn(r.backend, dead.Addr, path+fault.cause), e2e.FastTier)
				return err
			})
		}
	}
}
