//go:build system

package regions

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsCutOff partitions two regions under load. Each must keep serving its own locks. Holds of remote
// clients must expire after one TTL, and those clients must detect the loss first. Cross-region acquires must
// complete once the partition heals. HTTP sessions with only local locks must be unaffected.
func TestRegionsCutOff(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	w := fixture.StartRegions(t, 3)
	w.Pin("us/", "us")
	ttl, phase, outage := e2e.Pick(e2e.ShortTTL, 10*time.Second), e2e.Pick(1500*time.Millisecond, time.Minute),
		e2e.Pick(e2e.ShortTTL+time.Second, time.Minute)
	const n = 20
	loads := w.Loads(e2e.Pick(10, 40), ttl)
	type guest struct { // a client that holds locks of the other region
		*mortise.Client
		held []*mortise.Grant
	}
	var guests []*guest
	for i, s := range loads {
		g := &guest{Client: e2e.Open(t, "guest-in-"+s.Region, ttl, loads[1-i].Endpoints...)}
		for k := range n {
			g.held = append(g.held, e2e.Lock(t, g.Client, fmt.Sprintf("%s/guest/%d", s.Region, k), ttl))
		}
		guests = append(guests, g)
	}
	p99 := func(f func()) (out [2]time.Duration) {
		t.Helper()
		var wg sync.WaitGroup
		done := make(chan struct{})
		for i, s := range loads {
			wg.Go(func() { out[i] = e2e.Quantile(s.Took.During(func() { <-done }), 0.99) })
		}
		f()
		close(done)
		wg.Wait()
		return out
	}
	before := p99(func() { e2e.Pause(t.Context(), phase) })

	earlier := startLocalHTTPSession(t, w.Home, "eu/http/earlier")
	if took := earlier.renew(); *e2e.Long && took >= fixture.RoundTrip {
		t.Errorf("KeepAlive with only local locks took %v, which is a round trip to the other region", took)
	}

	w.SetLink(wan.Link{Cut: true})
	cut := time.Now()
	earliest := ttl - ttl/3 - fixture.RoundTrip
	if !*e2e.Long { // a stall may have delayed the last renewal before the partition
		for _, g := range guests {
			for _, old := range g.held {
				earliest = min(earliest, old.Deadline().Sub(cut))
			}
		}
	}
	// The gateways have not noticed the partition yet, so any wait for the other region would fail these calls.
	later := startLocalHTTPSession(t, w.Far, "us/http/later")
	later.renew()
	later.close()
	var mu sync.Mutex
	var free, back []time.Duration // grant times, measured from the partition and from its end
	var healed time.Time
	var ends sync.WaitGroup
	during := p99(func() {
		var wg sync.WaitGroup
		for i, s := range loads {
			next := e2e.Open(t, "next-in-"+s.Region, 10*time.Second, s.Endpoints...)
			for _, old := range guests[i].held {
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 3*ttl)
					defer cancel()
					g, err := next.Lock(ctx, old.Name())
					at := time.Now()
					var lost *mortise.LostError
					switch {
					case err != nil:
						t.Errorf("%s was not freed: %v", old.Name(), err)
						return
					case !errors.As(old.Err(), &lost) || lost.At.After(at):
						t.Errorf("%s was granted again %v after the partition, before its holder detected the "+
							"loss (Err: %v)", old.Name(), at.Sub(cut), old.Err())
					case g.Token() <= old.Token():
						t.Errorf("%s: token %d after %d", old.Name(), g.Token(), old.Token())
					}
					mu.Lock()
					free = append(free, at.Sub(cut))
					mu.Unlock()
					if err := g.Release(ctx); err != nil {
						t.Error(err)
					}
				})
			}
			// A cross-region acquire must block until the partition heals, then succeed.
			ends.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), outage+time.Minute)
				defer cancel()
				g, err := guests[i].Lock(ctx, s.Region+"/blocked")
				at := time.Now()
				mu.Lock()
				defer mu.Unlock()
				if err != nil || healed.IsZero() {
					t.Errorf("remote acquire in %s: got error %v, healed at %v; want a grant after the "+
						"partition healed", s.Region, err, healed)
					return
				}
				back = append(back, at.Sub(healed))
				if err := g.Release(ctx); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		e2e.Pause(t.Context(), outage-time.Since(cut))
		earlier.renew()
		earlier.search()
		earlier.close()
	})
	mu.Lock()
	w.SetLink(wan.Link{Delay: fixture.RoundTrip / 2})
	healed = time.Now()
	mu.Unlock()
	ends.Wait()
	after := p99(func() { e2e.Pause(t.Context(), phase) })
	for _, s := range loads {
		s.Stop()
	}
	first, last := e2e.Quantile(free, 0), e2e.Quantile(free, 1)
	if first < earliest || *e2e.Long && last > ttl+time.Second {
		t.Errorf("remote clients' locks were freed %v to %v after the partition, want about the TTL of %v",
			first, last, ttl)
	}
	e2e.Figure(t, "partition of %v, TTL %v: %d locks of remote clients freed after %v to %v; blocked acquires granted "+
		"within %v of healing",
		outage, ttl, len(free), e2e.Quantile(free, 0).Round(time.Millisecond),
		e2e.Quantile(free, 1).Round(time.Millisecond),
		e2e.Quantile(back, 1).Round(time.Millisecond))
	for i, s := range loads {
		ratio := float64(during[i]) / float64(before[i])
		e2e.Figure(t, "local locks of %s: p99 %v before, %v during, %v after the partition",
			s.Region, before[i].Round(100*time.Microsecond), during[i].Round(100*time.Microsecond),
			after[i].Round(100*time.Microsecond))
		if *e2e.Long && ratio > fixture.MaxUnaffectedP99Ratio {
			t.Errorf("p99 in %s rose by a factor of %.2f, want at most %.1f", s.Region, ratio,
				fixture.MaxUnaffectedP99Ratio)
		}
	}
}

// localHTTPSession is a session with one lock in its own region. Each kind of call uses another gateway.
type localHTTPSession struct {
	t             *testing.T
	gateways      []*cluster.Server
	id, name, tag string
}

func startLocalHTTPSession(t *testing.T, gateways []*cluster.Server, name string) *localHTTPSession {
	t.Helper()
	id := e2e.OpenHTTP(t, gateways[0].HTTP, "local", 5*time.Minute)
	_, grant := e2e.Call(t, gateways[0].HTTP, "Acquire", e2e.Object{"session_id": id, "name": name})
	return &localHTTPSession{t, gateways, id, name, grant.Text(t, "tag")}
}

// renew requires a KeepAlive to renew the tag, and returns its latency.
func (s *localHTTPSession) renew() time.Duration {
	s.t.Helper()
	start := time.Now()
	_, o := e2e.Call(s.t, s.gateways[1].HTTP, "KeepAlive", e2e.Object{"session_id": s.id, "tags": e2e.Object{s.tag: 0}})
	if renewed, _ := o["renewed_tags"].([]any); len(renewed) != 1 {
		s.t.Errorf("KeepAlive for %s: %v", s.name, o)
	}
	return time.Since(start)
}

// search requires a KeepAlive with only the session ID to renew the hold, although the other region is unreachable.
func (s *localHTTPSession) search() {
	s.t.Helper()
	_, o := e2e.Call(s.t, s.gateways[1].HTTP, "KeepAlive", e2e.Object{"session_id": s.id})
	if unreachable, _ := o["unreachable_shards"].([]any); e2e.RenewedHolds(o)[s.name] == 0 || len(unreachable) == 0 {
		s.t.Errorf("KeepAlive with only the session ID for %s: %v", s.name, o)
	}
}

// close requires CloseSession to succeed and to free the lock.
func (s *localHTTPSession) close() {
	s.t.Helper()
	addr := s.gateways[2].HTTP
	code, o := e2e.Call(s.t, addr, "CloseSession", e2e.Object{"session_id": s.id, "tags": []string{s.tag}})
	if holder := e2e.Describe(s.t, addr, s.name).Text(s.t, "holder"); code != http.StatusOK || holder != "" {
		s.t.Errorf("CloseSession: %d %v; the holder of %s is %q", code, o, s.name, holder)
	}
}
