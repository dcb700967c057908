package httpclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// Special replies of a fakeCluster.
const (
	refuse = "refuse"
	hang   = "hang"
)

const (
	granted = `{"granted":true,"token":7,"lease_for_ms":9000,"tag":"a"}`
	queued  = `{"queued":true,"tag":"a"}`
)

func rejected(status int, reason string, retryAfterMS int) string {
	return fmt.Sprintf(`%d{"error":{"reason":%q,"retry_after_ms":%d}}`, status, reason, retryAfterMS)
}

// fakeCluster is gateways on virtual time, which are named after their ports, from 1.
type fakeCluster struct {
	mu sync.Mutex
	// script has the next replies for each method, optionally after a status. Further calls succeed.
	script   map[string][]string
	down     map[string]string               // the reply of a gateway to every call
	latency  func(port string) time.Duration // of a KeepAlive, if set
	renewals int
	sessions int
	log      []string
}

func (f *fakeCluster) RoundTrip(req *http.Request) (*http.Response, error) {
	reply, status := f.reply(req), http.StatusOK
	switch reply {
	case refuse:
		return nil, errors.New("connection refused")
	case hang:
		<-req.Context().Done()
		return nil, req.Context().Err()
	}
	if path.Base(req.URL.Path) == "KeepAlive" && !await.Sleep(req.Context(), f.countRenewal(req.URL.Port())) {
		return nil, req.Context().Err()
	}
	if reply[0] != '{' {
		fmt.Sscan(reply[:3], &status)
		reply = reply[3:]
	}
	resp := &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(reply))}
	resp.Header.Set(lockv1.ClusterIDHeader, "c1")
	return resp, nil
}

func (f *fakeCluster) reply(req *http.Request) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	method, port := path.Base(req.URL.Path), req.URL.Port()
	var r lockRequest
	if err := json.NewDecoder(req.Body).Decode(&r); err != nil {
		return rejected(400, "INVALID_FIELD", 0)
	}
	if method != "OpenSession" && req.Header.Get(lockv1.ClusterIDHeader) != "c1" {
		return rejected(400, "INVALID_FIELD", 0)
	}
	if r.Name != "" {
		f.log = append(f.log, fmt.Sprintf("%s@%s %s#%d/%d wait %d",
			method, port, r.SessionID, r.Seq, r.FirstIncomplete, r.WaitMS))
	}
	if reply := f.down[port]; reply != "" {
		return reply
	}
	if replies := f.script[method]; len(replies) > 0 {
		f.script[method] = replies[1:]
		return replies[0]
	}
	switch method {
	case "OpenSession":
		f.sessions++
		return fmt.Sprintf(`{"session_id":"s%d"}`, f.sessions)
	case "Acquire":
		return granted
	case "KeepAlive":
		return `{"lease_for_ms":9000,"renewed_tags":["a"]}`
	}
	return "{}"
}

// countRenewal returns the time that the renewal takes.
func (f *fakeCluster) countRenewal(port string) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.renewals++
	if f.latency == nil {
		return 0
	}
	return f.latency(port)
}

// takeRenewals returns the number of renewals since the previous call.
func (f *fakeCluster) takeRenewals() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	count := f.renewals
	f.renewals = 0
	return count
}

func (f *fakeCluster) setLatency(latency func(port string) time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.latency = latency
}

// slowDown delays the renewals at all gateways.
func (f *fakeCluster) slowDown(latency time.Duration) {
	f.setLatency(func(string) time.Duration { return latency })
}

func (f *fakeCluster) setDown(down map[string]string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.down = down
}

// wantCalls checks the calls that had a lock name since the previous check.
func (f *fakeCluster) wantCalls(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	slices.Sort(f.log)
	if !slices.Equal(f.log, slices.Sorted(slices.Values(want))) {
		t.Errorf("got the calls %q, want %q", f.log, want)
	}
	f.log = nil
}

func withClient(t *testing.T, script map[string][]string, test func(*testing.T, *fakeCluster, *Client)) {
	withGateways(t, 3, script, test)
}

func withGateways(t *testing.T, n int, script map[string][]string, test func(*testing.T, *fakeCluster, *Client)) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{TTL: ttl}
		for i := range n {
			cfg.Endpoints = append(cfg.Endpoints, fmt.Sprint("127.0.0.1:", i+1))
		}
		g, err := Dial(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer g.Close()
		f, start := &fakeCluster{script: script}, time.Now()
		g.now = func() time.Duration { return time.Since(start) }
		for _, e := range g.endpoints {
			e.transport = f
		}
		c, err := Open(t.Context(), g)
		if err != nil {
			t.Fatal(err)
		}
		test(t, f, c)
	})
}

func mustLock(t *testing.T, c *Client) Grant {
	t.Helper()
	grant, err := c.Lock(t.Context(), "x")
	if err != nil {
		t.Fatal(err)
	}
	return grant
}

func TestAcquire(t *testing.T) {
	const first = "Acquire@1 s1#1/1 wait 1"
	for name, c := range map[string]struct {
		replies, want []string
		took          time.Duration // at least
	}{
		"Late":       {[]string{hang}, []string{first, "Acquire@2 s1#1/1 wait 1"}, time.Second},
		"NotGateway": {[]string{"200<html>"}, []string{first, "Acquire@2 s1#1/1 wait 1"}, 0},
		"Overloaded": {
			[]string{rejected(429, "OVERLOADED", 5000)}, []string{first, "Acquire@2 s1#1/1 wait 1"}, 5 * time.Second,
		},
		"Queued": {
			[]string{queued, refuse}, []string{first, "Acquire@1 s1#1/2 wait 3000", "Acquire@2 s1#1/2 wait 1"}, 0,
		},
		"StaleGrant": {
			[]string{strings.Replace(granted, "9000", "100", 1)}, []string{first, "Acquire@1 s1#1/2 wait 1"}, 0,
		},
		"StaleRequest": {
			[]string{rejected(409, "STALE_REQUEST", 0)},
			[]string{first, "Acquire@1 s1#2/2 wait 1", "Cancel"}, 0,
		},
		"SessionEnded": {
			[]string{rejected(400, "SESSION_ENDED", 0)},
			[]string{first, "Acquire@1 s2#1/1 wait 1", "Cancel"}, 0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			script := map[string][]string{"Acquire": c.replies}
			withClient(t, script, func(t *testing.T, f *fakeCluster, client *Client) {
				start := time.Now()
				mustLock(t, client)
				if took := time.Since(start); took < c.took {
					t.Errorf("took %v, want at least %v", took, c.took)
				}
				synctest.Wait()
				for i, line := range f.log { // the watermark of a Cancel depends on its race with the next acquire
					if strings.HasPrefix(line, "Cancel@1 s1#1/") {
						f.log[i] = "Cancel"
					}
				}
				f.wantCalls(t, c.want...)
			})
		})
	}
}

func TestAbandonedAcquireIsCancelled(t *testing.T) {
	script := map[string][]string{"Acquire": {hang}, "Cancel": {rejected(401, "UNAUTHENTICATED", 0)}}
	withClient(t, script, func(t *testing.T, f *fakeCluster, c *Client) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := c.Lock(ctx, "x"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("got %v, want a timeout", err)
		}
		time.Sleep(time.Second)
		f.wantCalls(t, "Acquire@1 s1#1/1 wait 1", "Cancel@1 s1#1/2 wait 0", "Cancel@2 s1#1/2 wait 0")
	})
}

func TestHoldSurvivesTwoFailedGateways(t *testing.T) {
	withClient(t, nil, func(t *testing.T, f *fakeCluster, c *Client) {
		grant := mustLock(t, c)
		f.setDown(map[string]string{"1": hang, "2": refuse})
		time.Sleep(3 * ttl)
		if err := grant.Release(t.Context()); err != nil {
			t.Error(err)
		}
		f.wantCalls(t, "Acquire@1 s1#1/1 wait 1", "Release@3 s1#1/2 wait 0")
	})
}

func TestHoldSurvivesWithAnyOneOfManyGateways(t *testing.T) { testAnyOneGateway(t, 0) }

// H5: the repeats that slowness has postponed are made up for.
func TestSlowClusterStillReachesEveryGateway(t *testing.T) { testAnyOneGateway(t, ttl*12/100) }

func testAnyOneGateway(t *testing.T, latency time.Duration) {
	const gateways = 12
	for working := 2; working <= gateways; working++ {
		withGateways(t, gateways, nil, func(t *testing.T, f *fakeCluster, c *Client) {
			grant, down := mustLock(t, c), map[string]string{}
			f.slowDown(latency)
			time.Sleep(2 * ttl)
			for port := 1; port <= gateways; port++ {
				if port != working {
					down[fmt.Sprint(port)] = hang
				}
			}
			f.setDown(down)
			time.Sleep(3 * ttl)
			if err := grant.Release(t.Context()); err != nil {
				t.Error(err)
			}
			f.wantCalls(t, "Acquire@1 s1#1/1 wait 1", fmt.Sprintf("Release@%d s1#1/2 wait 0", working))
		})
	}
}

// H5: the clients of an overloaded cluster must not multiply its load.
func TestUniformSlownessCausesNoRepeats(t *testing.T) {
	const rounds = 30
	for _, n := range []int{1, 3, 5, 12} {
		for _, latency := range []time.Duration{ttl * 15 / 100, ttl * 3 / 10, ttl / 2} {
			withGateways(t, n, nil, func(t *testing.T, f *fakeCluster, c *Client) {
				grant := mustLock(t, c)
				f.slowDown(latency)
				time.Sleep(3 * ttl)
				f.takeRenewals()
				time.Sleep(rounds * regular)
				if got := float64(f.takeRenewals()) / rounds; got > 1.2 {
					t.Errorf("%d gateways that take %v: %.1f renewals per round", n, latency, got)
				}
				if err := grant.Err(); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// H5: a gateway's own slowness is no reason to wait for it.
func TestSlowingGatewayIsLeft(t *testing.T) {
	withClient(t, nil, func(t *testing.T, f *fakeCluster, c *Client) {
		grant := mustLock(t, c)
		for latency := ttl / 100; latency < ttl; latency += latency / 4 {
			f.setLatency(func(port string) time.Duration { return map[string]time.Duration{"1": latency}[port] })
			time.Sleep(regular)
		}
		if err := grant.Release(t.Context()); err != nil {
			t.Error(err)
		}
		f.wantCalls(t, "Acquire@1 s1#1/1 wait 1", "Release@2 s1#1/2 wait 0")
	})
}

// H5: a slow response to a repeat must not postpone the next repeats until the lease has ended.
func TestOneSlowGatewayDoesNotHideTheOthers(t *testing.T) {
	for latency := ttl / 5; latency <= ttl/2; latency += ttl / 10 {
		withGateways(t, 5, nil, func(t *testing.T, f *fakeCluster, c *Client) {
			grant := mustLock(t, c)
			latencies := map[string]time.Duration{"1": ttl * 12 / 100, "2": latency, "3": time.Hour}
			f.setLatency(func(port string) time.Duration {
				d := latencies[port]
				latencies["1"] = time.Hour // after the first renewal
				return d
			})
			time.Sleep(3 * ttl)
			if err := grant.Err(); err != nil {
				t.Errorf("with a gateway that takes %v: %v", latency, err)
			}
		})
	}
}

func TestOnlyGatewayIsRetriedBeforeItHasResponded(t *testing.T) {
	script := map[string][]string{"KeepAlive": {hang, hang, hang, hang}}
	withGateways(t, 1, script, func(t *testing.T, _ *fakeCluster, c *Client) {
		grant := mustLock(t, c)
		time.Sleep(ttl)
		if err := grant.Err(); err != nil {
			t.Error(err)
		}
	})
}

func TestLostHoldIsReleased(t *testing.T) {
	script := map[string][]string{"KeepAlive": slices.Repeat([]string{hang}, 100)}
	withClient(t, script, func(t *testing.T, f *fakeCluster, c *Client) {
		grant := mustLock(t, c)
		time.Sleep(usable - 1)
		if err := grant.Err(); err != nil {
			t.Errorf("before the deadline: %v", err)
		}
		time.Sleep(1 + regular)
		f.wantCalls(t, "Acquire@1 s1#1/1 wait 1", "Release@1 s1#1/2 wait 0")
		if err := grant.Release(t.Context()); !errors.Is(err, mortise.ErrNotHeld) {
			t.Errorf("got %v, want a loss", err)
		}
	})
}

func TestReleaseOfEndedHold(t *testing.T) {
	ended := rejected(400, "TOKEN_NOT_CURRENT", 0)
	script := map[string][]string{"Release": {ended, refuse, ended}}
	withClient(t, script, func(t *testing.T, _ *fakeCluster, c *Client) {
		if err := mustLock(t, c).Release(t.Context()); !errors.Is(err, mortise.ErrNotHeld) {
			t.Errorf("got %v, want a loss", err)
		}
		if err := mustLock(t, c).Release(t.Context()); err != nil {
			t.Errorf("got %v, although the first attempt may have released the hold", err)
		}
	})
}

func TestAbandonedFastAcquireIsReleased(t *testing.T) {
	script := map[string][]string{"Acquire": {`{"granted":false}`, hang}}
	withClient(t, script, func(t *testing.T, f *fakeCluster, c *Client) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.LockFast(ctx, "x"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("got %v, want a timeout", err)
		}
		f.wantCalls(t,
			"Acquire@1 #0/0 wait 1", "Acquire@1 #0/0 wait 3000", "Acquire@1 #0/0 wait 0", "Release@1 #0/0 wait 0")
	})
}

func TestTokenRequiresTLS(t *testing.T) {
	token := func(context.Context) (string, error) { return "secret", nil }
	if _, err := Dial(t.Context(), Config{Endpoints: []string{"192.0.2.1:7421"}, Token: token}); err == nil {
		t.Error("a token would be sent in plaintext")
	}
}
