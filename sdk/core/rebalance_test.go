package core

import (
	"math/rand/v2"
	"testing"
	"time"
)

func nextProbe(r *rebalancer, cfg *Config, cur *stream) time.Duration {
	r.streamChanged(cur)
	for now := time.Second; now < time.Hour; now += time.Second {
		if _, ok := r.probe(cfg, cur, now, now); ok {
			return now
		}
	}
	return 0
}

func TestRebalanceIsPaced(t *testing.T) {
	cfg := &Config{Endpoints: 3, Rand: rand.New(rand.NewPCG(1, 2)).Uint64}
	perSecond := map[time.Duration]int{}
	for range 10_000 {
		at := nextProbe(&rebalancer{}, cfg, &stream{endpoint: 2})
		if perSecond[at]++; at < 30*time.Second || at > 182*time.Second || perSecond[at] > 100 {
			t.Fatalf("%d of 10000 sessions move %v after the failover", perSecond[at], at)
		}
	}
}

func TestRebalanceBacksOffFromFlappingGateway(t *testing.T) {
	cfg := &Config{Endpoints: 2, Rand: func() uint64 { return 0 }}
	var r rebalancer
	for _, want := range []time.Duration{1, 2, 4, 8, 8} {
		if at := nextProbe(&r, cfg, &stream{endpoint: 1}); at/minRebalanceDelay != want {
			t.Fatalf("probe after %v, want %v", at, want*minRebalanceDelay)
		}
		r.streamChanged(&stream{rebalance: true})
	}
	if at := nextProbe(&r, cfg, &stream{rebalance: true}); at != 0 {
		t.Fatalf("probe after %v at the preferred gateway", at)
	}
	if at := nextProbe(&r, cfg, &stream{endpoint: 1}); at/minRebalanceDelay != 1 {
		t.Fatalf("probe after %v although the last move was stable", at)
	}
}
