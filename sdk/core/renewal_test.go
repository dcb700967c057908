package core

import (
	"fmt"
	"testing"
	"time"
)

// slowDown gives the endpoints a round-trip time, as if their gateways were overloaded.
func slowDown(latency time.Duration, endpoints ...*endpoint) {
	for _, e := range endpoints {
		e.delay = latency / 2
	}
}

// renewalsPerRound runs for some rounds, and returns the mean number of KeepAlives in each.
func (w *world) renewalsPerRound() float64 {
	const rounds = 30
	first, count := len(w.requests), 0
	w.run(rounds * w.s.cfg.renewInterval())
	for _, r := range w.requests[first:] {
		if r.GetKeepAlive() != nil {
			count++
		}
	}
	return float64(count) / rounds
}

// H5: the clients of an overloaded cluster must not multiply its load while it renews within a third of the TTL.
func TestUniformSlownessCausesNoRepeats(t *testing.T) {
	for _, n := range []int{1, 3, 5, 12} {
		for _, latency := range []time.Duration{ttl * 15 / 100, ttl * 3 / 10} {
			t.Run(fmt.Sprintf("%d endpoints/%v", n, latency), func(t *testing.T) {
				w := openWorld(t, n)
				l := w.hold(Request{Name: "a", MaxSuspend: 10 * time.Minute})
				w.runToRound()
				slowDown(latency, w.endpoints...)
				w.run(3 * ttl)
				if got := w.renewalsPerRound(); got > 1.05 || len(w.streams) > 1 {
					t.Errorf("%.1f renewals per round, on %d streams", got, len(w.streams))
				}
				slowDown(time.Millisecond, w.endpoints...)
				w.run(2 * ttl)
				w.requireHeld(l)
			})
		}
	}
}

// H5: a gateway's own slowness is no reason to wait for it.
func TestSlowingGatewayIsLeft(t *testing.T) {
	w := openWorld(t, 3)
	l := w.hold(Request{Name: "a"})
	for latency := ttl / 100; latency < ttl; latency += latency / 4 {
		slowDown(latency, w.endpoints[0])
		w.run(w.s.cfg.renewInterval())
	}
	w.requireHeld(l)
	if w.s.Gateway() == 0 {
		t.Error("the session still prefers the slow gateway")
	}
}

// H7: a client whose replies are too slow for any grant to be delivered must not keep the lock from others.
func TestUndeliverableGrantIsGivenUp(t *testing.T) {
	w := openWorld(t, 1)
	slowDown(ttl*8/10, w.endpoints...)
	l := w.acquire(Request{Name: "a", Wait: true})
	w.await("the grant", ttl, func() bool { return len(w.model.Describe("a").Holders) > 0 })
	token := w.model.Describe("a").Holders[0].Token
	w.await("the end of the hold", 4*ttl, func() bool {
		holders := w.model.Describe("a").Holders
		return len(holders) == 0 || holders[0].Token != token
	})
	if len(l.results) > 0 {
		t.Fatalf("got %+v", l.results)
	}
	slowDown(time.Millisecond, w.endpoints...)
	w.awaitResult(l, ResultGranted, 3*ttl)
}
