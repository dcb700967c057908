package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsCutOff cuts the link between two regions under load. Each goes on with its own
// names as before. Locks that clients of the other region hold there come free one TTL
// later, and their holders know it by then. When the link is back, all goes on by itself.
func TestRegionsCutOff(t *testing.T) {
	mostlyWaits(t)
	w := startRegions(t, 3)
	w.pin("us/", "us")
	ttl, phase, outage := pick(3*time.Second, 10*time.Second), pick(1500*time.Millisecond, time.Minute), pick(5*time.Second, time.Minute)
	const n = 20
	sides := w.sides(pick(10, 40), ttl)
	type guest struct { // of a side, a client in the other region
		*mortise.Client
		held []*mortise.Grant
	}
	var guests []*guest
	for i, s := range sides {
		g := &guest{Client: open(t, "guest-in-"+s.region, ttl, sides[1-i].at...)}
		for k := range n {
			g.held = append(g.held, lock(t, g.Client, fmt.Sprintf("%s/guest/%d", s.region, k), ttl))
		}
		guests = append(guests, g)
	}
	p99 := func(f func()) (out [2]time.Duration) {
		t.Helper()
		var wg sync.WaitGroup
		done := make(chan struct{})
		for i, s := range sides {
			wg.Go(func() { out[i] = quantile(s.took.during(func() { <-done }), 0.99) })
		}
		f()
		close(done)
		wg.Wait()
		return out
	}
	before := p99(func() { pause(t.Context(), phase) })

	w.link(wan.Link{Cut: true})
	cut := time.Now()
	var mu sync.Mutex
	var free, back []time.Duration // since the cut, and since its end
	var mended time.Time
	var ends sync.WaitGroup
	during := p99(func() {
		var wg sync.WaitGroup
		for i, s := range sides {
			next := open(t, "next-in-"+s.region, 10*time.Second, s.at...)
			for _, old := range guests[i].held {
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 3*ttl)
					defer cancel()
					g, err := next.Lock(ctx, old.Name())
					at := time.Now()
					var lost *mortise.LostError
					switch {
					case err != nil:
						t.Errorf("%s did not come free: %v", old.Name(), err)
						return
					case !errors.As(old.Err(), &lost) || lost.At.After(at):
						t.Errorf("%s passed on %v after the cut; its former holder knows of %v", old.Name(), at.Sub(cut), old.Err())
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
			// What a guest asks for now it gets when the link is back.
			ends.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), outage+time.Minute)
				defer cancel()
				g, err := guests[i].Lock(ctx, s.region+"/patience")
				at := time.Now()
				mu.Lock()
				defer mu.Unlock()
				if err != nil || mended.IsZero() {
					t.Errorf("a lock of %s that was asked for from the other region while the link was cut: %v, link mended %v", s.region, err, mended)
					return
				}
				back = append(back, at.Sub(mended))
				if err := g.Release(ctx); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		pause(t.Context(), outage-time.Since(cut))
	})
	mu.Lock()
	w.link(wan.Link{Delay: roundTrip / 2})
	mended = time.Now()
	mu.Unlock()
	ends.Wait()
	after := p99(func() { pause(t.Context(), phase) })
	for _, s := range sides {
		s.stop()
	}
	first, last := quantile(free, 0), quantile(free, 1)
	if first < ttl-ttl/3-roundTrip || *long && last > ttl+time.Second {
		t.Errorf("the guests' locks came free %v to %v after the cut, with a TTL of %v", first, last, ttl)
	}
	figure(t, "link cut for %v, TTL %v: %d locks of the other region's clients came free after %v to %v; those asked for meanwhile were granted %v after its return at the latest",
		outage, ttl, len(free), quantile(free, 0).Round(time.Millisecond), quantile(free, 1).Round(time.Millisecond), quantile(back, 1).Round(time.Millisecond))
	for i, s := range sides {
		ratio := float64(during[i]) / float64(before[i])
		figure(t, "%s's own names: p99 %v before, %v while it was cut off, %v after", s.region, before[i].Round(100*time.Microsecond), during[i].Round(100*time.Microsecond), after[i].Round(100*time.Microsecond))
		if *long && ratio > otherNamesMost {
			t.Errorf("p99 in %s was %.2f times that before; promised is %.1f", s.region, ratio, otherNamesMost)
		}
	}
}
