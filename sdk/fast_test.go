package mortise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// memoryBackend is a fast.Backend without expiry, whose responses can be delayed or lost.
type memoryBackend struct {
	tokens   sync.Map // by lock name
	latency  atomic.Int64
	failing  atomic.Bool
	releases atomic.Int32
}

func (b *memoryBackend) Do(ctx context.Context, op fast.Op) (result fast.Result, err error) {
	if b.failing.Load() {
		return result, errors.New("connection refused")
	}
	switch op.Verb {
	case fast.Acquire:
		token, _ := b.tokens.LoadOrStore(op.Name, op.Token)
		result = fast.Result{OK: token == op.Token, Holder: &lockv1.Holder{Client: "other"}}
	case fast.Release:
		b.releases.Add(1)
		result.OK = b.tokens.CompareAndDelete(op.Name, op.Token)
	default:
		result.OK = b.tokens.CompareAndSwap(op.Name, op.Token, op.Token)
	}
	select {
	case <-time.After(time.Duration(b.latency.Load())):
		return result, nil
	case <-ctx.Done():
		return fast.Result{}, ctx.Err()
	}
}

func (b *memoryBackend) has(name string) bool {
	synctest.Wait()
	_, ok := b.tokens.Load(name)
	return ok
}

func TestFastGrants(t *testing.T) {
	tier := WithTier(Fast)
	try := func(t *testing.T, c *Client, opts ...AcquireOption) *Grant {
		t.Helper()
		g, err := c.TryLock(t.Context(), "x", append(opts, tier)...)
		return must(t, g, err)
	}
	awaitLoss := func(t *testing.T, g *Grant, want LostReason, earliest, latest time.Duration) {
		t.Helper()
		start := time.Now()
		<-g.Context().Done()
		lost, ok := errors.AsType[*LostError](g.Err())
		if d := time.Since(start); !ok || lost.Reason != want || d < earliest || d > latest {
			t.Errorf("%v after %v, want %q after %v to %v", g.Err(), d, want, earliest, latest)
		}
		if err := g.Release(t.Context()); !errors.Is(err, ErrNotHeld) {
			t.Errorf("release after the loss: %v", err)
		}
	}
	for name, test := range map[string]func(*testing.T, *Client, *memoryBackend){
		"lease starts at the send": func(t *testing.T, c *Client, b *memoryBackend) {
			b.latency.Store(int64(2 * time.Second))
			sent := time.Now()
			g := try(t, c, WithOnSuspect(func(Suspect) {}))
			if !g.Deadline().Before(sent.Add(DefaultLockTTL*98/100)) || g.Fenced() || g.Sequencer() != "" {
				t.Errorf("deadline after %v, fenced %v", g.Deadline().Sub(sent), g.Fenced())
			}
			time.Sleep(time.Minute)
			if g.Err() != nil || time.Until(g.Deadline()) > DefaultLockTTL-2*time.Second {
				t.Errorf("after renewals: %v, with %v left", g.Err(), time.Until(g.Deadline()))
			}
		},
		"late grant is not delivered": func(t *testing.T, c *Client, b *memoryBackend) {
			b.latency.Store(int64(time.Second))
			_, err := c.TryLock(t.Context(), "x", tier, WithLockTTL(time.Second))
			if !errors.Is(err, ErrUnavailable) || b.has("x") {
				t.Errorf("error %v, held %v", err, b.has("x"))
			}
		},
		"dropped lock is lost at the next renewal": func(t *testing.T, c *Client, b *memoryBackend) {
			g := try(t, c, WithLockTTL(time.Minute))
			b.tokens.Clear()
			awaitLoss(t, g, LostExpired, 10*time.Second, 10*time.Second) // as the load of H22 assumes
		},
		"only acquires wait for a slot": func(t *testing.T, c *Client, b *memoryBackend) {
			held := try(t, c, WithLockTTL(time.Second))
			b.latency.Store(int64(5 * time.Second))
			for i := range maxDirectAcquires {
				go c.TryLock(t.Context(), fmt.Sprint("slow/", i), tier)
			}
			synctest.Wait()
			b.latency.Store(0)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			_, err := c.TryLock(ctx, "y", tier)
			if !errors.Is(err, context.DeadlineExceeded) || b.has("y") || b.releases.Load() != 0 {
				t.Errorf("without a slot: error %v, held %v, %d releases", err, b.has("y"), b.releases.Load())
			}
			if err := held.Release(t.Context()); err != nil {
				t.Errorf("a renewal or the release waited for a slot: %v", err)
			}
			if g := try(t, c); time.Until(g.Deadline()) < DefaultLockTTL*9/10 {
				t.Errorf("the wait for a slot left a lease of %v", time.Until(g.Deadline()))
			}
		},
		"outage": func(t *testing.T, c *Client, b *memoryBackend) {
			var suspects atomic.Int32
			g := try(t, c, WithOnSuspect(func(Suspect) { suspects.Add(1) }))
			b.failing.Store(true)
			start := time.Now()
			_, err := c.TryLock(t.Context(), "y", tier)
			if !errors.Is(err, ErrUnavailable) || Reason(err) != reason.FastBackend || time.Since(start) > 0 {
				t.Errorf("TryLock: %v after %v", err, time.Since(start))
			}
			awaitLoss(t, g, LostDeadline, DefaultLockTTL*9/10, DefaultLockTTL*98/100)
			if suspects.Load() != 1 {
				t.Errorf("%d warnings, want 1", suspects.Load())
			}
		},
		"short outage": func(t *testing.T, c *Client, b *memoryBackend) {
			g := try(t, c)
			b.failing.Store(true)
			time.Sleep(DefaultLockTTL * 3 / 4)
			b.failing.Store(false)
			time.Sleep(time.Minute)
			if g.Release(t.Context()) != nil || b.has("x") {
				t.Errorf("error %v, held %v", g.Err(), b.has("x"))
			}
		},
		"release in a short outage": func(t *testing.T, c *Client, b *memoryBackend) {
			for name, release := range map[string]func(*Grant) error{
				"Release": func(g *Grant) error {
					if err := g.Release(t.Context()); !errors.Is(err, ErrUnknown) {
						t.Errorf("the release waited for the backend: %v", err)
					}
					time.Sleep(ackGrace)
					return nil
				},
				"Release and Close": func(g *Grant) error {
					_ = g.Release(t.Context())
					return g.s.Close(t.Context())
				},
				"Close": func(g *Grant) error { return g.s.Close(t.Context()) },
			} {
				g := try(t, c)
				b.failing.Store(true)
				time.AfterFunc(ackGrace/4, func() { b.failing.Store(false) })
				if err := release(g); err != nil || b.has("x") {
					t.Fatalf("%s: error %v, held %v", name, err, b.has("x"))
				}
			}
		},
		"capacity": func(t *testing.T, c *Client, b *memoryBackend) {
			short := WithLockTTL(MinLockTTL)
			var last *Grant
			for i := range 25 {
				g, err := c.Lock(t.Context(), strconv.Itoa(i), tier, short)
				last = must(t, g, err)
			}
			if _, err := c.Lock(t.Context(), "x", tier); !errors.Is(err, ErrQuota) || b.has("x") {
				t.Errorf("error %v, held %v", err, b.has("x"))
			}
			_ = last.Release(t.Context())
			try(t, c, short)
		},
		"maximum hold": func(t *testing.T, c *Client, b *memoryBackend) {
			awaitLoss(t, try(t, c, WithMaxHold(time.Minute)), LostMaxHold, time.Minute, time.Minute)
			if b.has("x") {
				t.Error("the lock was not freed")
			}
		},
		"wait": func(t *testing.T, c *Client, b *memoryBackend) {
			first := try(t, c)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := c.Lock(ctx, "x", tier); !errors.Is(err, ErrHeld) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("timed-out wait: %v", err)
			}
			second, err := c.Lock(t.Context(), "x", tier, WithOnQueued(func(Queued) { _ = first.Release(ctx) }))
			if must(t, second, err).Token() == first.Token() {
				t.Error("two grants have the same token")
			}
		},
		"abandoned acquire is released": func(t *testing.T, c *Client, b *memoryBackend) {
			b.latency.Store(int64(time.Second))
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			if _, err := c.Lock(ctx, "x", tier); err == nil || b.has("x") {
				t.Errorf("error %v, held %v", err, b.has("x"))
			}
		},
		"close": func(t *testing.T, c *Client, b *memoryBackend) {
			g := try(t, c)
			_, err := c.Lock(t.Context(), "x", tier, WithOnQueued(func(Queued) { _ = c.Close(t.Context()) }))
			awaitLoss(t, g, LostClosed, 0, 0)
			if !errors.Is(err, ErrSessionEnded) || b.has("x") {
				t.Errorf("the waiter got %v, held %v", err, b.has("x"))
			}
		},
		"invalid options": func(t *testing.T, c *Client, b *memoryBackend) {
			for i, opts := range [][]AcquireOption{
				{tier, WithLockDelay(time.Second)}, {WithLockTTL(time.Second)}, {tier, WithLockTTL(0)}, {WithTier(7)},
			} {
				if _, err := c.TryLock(t.Context(), "x", opts...); !errors.Is(err, ErrInvalid) {
					t.Errorf("options %d: %v", i, err)
				}
			}
			if _, err := c.RLock(t.Context(), "x", tier); !errors.Is(err, ErrInvalid) {
				t.Errorf("shared mode: %v", err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, b := newTestCluster(t, "g1:1"), &memoryBackend{}
				c, err := Open(t.Context(), cluster.config(Config{Endpoints: []string{"g1:1"}, FastBackend: b}))
				if err != nil {
					t.Fatal(err)
				}
				test(t, c, b)
				cluster.close(c)
				time.Sleep(ackGrace) // background releases
			})
		})
	}
}

// slowFastStream delays each response to a fast operation by 100 ms, and replaces it if failure is set. It counts the
// acquires and releases that are sent.
type slowFastStream struct {
	grpc.ClientStream
	failure *lockv1.Failure
	sent    *[fast.Describe + 1]atomic.Int32 // by verb
}

func withSlowFastStreams(failure *lockv1.Failure, sent *[fast.Describe + 1]atomic.Int32) grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
		opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := open(ctx, desc, cc, method, opts...)
		return slowFastStream{s, failure, sent}, err
	})
}

func (s slowFastStream) SendMsg(m any) error {
	for _, c := range m.(*lockv1.StreamRequest).Calls {
		if c.GetAcquire().GetTier() == lockv1.Tier_TIER_FAST {
			s.sent[fast.Acquire].Add(1)
		} else if c.GetRelease().GetTier() == lockv1.Tier_TIER_FAST {
			s.sent[fast.Release].Add(1)
		}
	}
	return s.ClientStream.SendMsg(m)
}

func (s slowFastStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	for _, r := range m.(*lockv1.StreamResponse).Replies {
		if r.GetOpen() != nil || r.GetClose() != nil {
			continue
		}
		time.Sleep(100 * time.Millisecond)
		if s.failure != nil {
			r.Result = &lockv1.Reply_Failure{Failure: s.failure}
		}
	}
	return err
}

// Three callers in sequence time out before their responses arrive.
func TestFastResponseAfterTimeout(t *testing.T) {
	failure := func(code codes.Code, r string) *lockv1.Failure {
		return &lockv1.Failure{Code: int32(code), Detail: &lockv1.ErrorDetail{Reason: r}}
	}
	for name, test := range map[string]struct {
		failure      *lockv1.Failure
		wantReleases bool
	}{
		"grant":           {nil, true},
		"unknown outcome": {failure(codes.Unavailable, reason.OutcomeUnknown), true},
		"rejection":       {failure(codes.ResourceExhausted, reason.Overloaded), false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var sent [fast.Describe + 1]atomic.Int32
				cluster := newTestCluster(t, "g1:1")
				cfg := cluster.config(Config{Endpoints: []string{"g1:1"}})
				cfg.DialOptions = append(cfg.DialOptions, withSlowFastStreams(test.failure, &sent))
				c, err := Open(t.Context(), cfg)
				if err != nil {
					t.Fatal(err)
				}
				for i, pause := range []time.Duration{time.Second, 0, time.Second} {
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
					if _, err := c.Lock(ctx, fmt.Sprint(i), WithTier(Fast)); !errors.Is(err, context.DeadlineExceeded) {
						t.Errorf("caller %d: %v", i, err)
					}
					cancel()
					time.Sleep(pause)
				}
				acquires, releases := sent[fast.Acquire].Load(), sent[fast.Release].Load()
				if acquires != 3 || (releases > 0) != test.wantReleases {
					t.Errorf("sent %d acquires and %d releases", acquires, releases)
				}

				// Close must not depend on the response to an abandoned acquire.
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
				defer cancel()
				_, _ = c.TryLock(ctx, "last", WithTier(Fast))
				releases = sent[fast.Release].Load()
				cluster.close(c)
				if sent[fast.Release].Load() == releases {
					t.Error("Close sent no release")
				}
				time.Sleep(ackGrace) // background releases
			})
		})
	}
}

// Close waits for the scope, so it must not leave the scope waiting for a response.
func TestCloseEndsTheFastAcquireOfAScope(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		var sent [fast.Describe + 1]atomic.Int32
		cfg := b.config(Config{Endpoints: oneGateway})
		cfg.DialOptions = append(cfg.DialOptions, withSlowFastStreams(nil, &sent))
		c, err := Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		c.Do(t.Context(), "job", func(context.Context, *Grant) error {
			start := time.Now()
			time.AfterFunc(time.Millisecond, func() { c.Close(t.Context()) })
			_, err := c.Lock(t.Context(), "x", WithTier(Fast))
			if took := time.Since(start); !errors.Is(err, ErrSessionEnded) || took != time.Millisecond {
				t.Errorf("got %v after %v", err, took)
			}
			return nil
		})
		time.Sleep(2 * ackGrace)
		b.lock(b.open(Config{Endpoints: oneGateway}), "x", WithTier(Fast))
	})
}

// No gateway checks the names of a direct backend.
func TestDirectBackendRejectsAHandle(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c := b.open(Config{Endpoints: oneGateway, FastBackend: &memoryBackend{}})
		if _, err := c.Lock(t.Context(), lockv1.FormatHandle("x", 1, 1), WithTier(Fast)); !errors.Is(err, ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	})
}

// The token alone releases a fast lock.
func TestFastTokenIsNotLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		cluster := newTestCluster(t, "g1:1")
		cfg := cluster.config(Config{Endpoints: []string{"g1:1"}, FastBackend: &memoryBackend{}})
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		c, err := Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer cluster.close(c)
		g, err := c.TryLock(t.Context(), "x", WithTier(Fast))
		token := fmt.Sprint(must(t, g, err).Token())
		synctest.Wait()
		if !strings.Contains(log.String(), "lock granted") || strings.Contains(log.String(), token) {
			t.Errorf("token %s, log:\n%s", token, &log)
		}
	})
}

// A fast acquire through an unreachable gateway fails like a strict one, and a strict acquire never uses the backend.
func TestFastTierWithoutGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, b := newTestCluster(t), &memoryBackend{}
		c := cluster.client("a", nil, "g1:1")
		direct, err := Open(t.Context(), cluster.config(Config{Endpoints: []string{"g1:1"}, FastBackend: b}))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.TryLock(t.Context(), "x", WithTier(Fast)); !errors.Is(err, ErrUnavailable) {
			t.Errorf("fast acquire: %v", err)
		}
		if _, err := direct.TryLock(t.Context(), "x"); !errors.Is(err, ErrUnavailable) || b.has("x") {
			t.Errorf("strict acquire: %v", err)
		}
		cluster.close(c, direct)
	})
}
