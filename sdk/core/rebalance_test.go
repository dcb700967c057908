package core

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func nextProbe(r *rebalancer, cfg *Config, cur *stream) time.Duration {
	r.streamChanged(cur)
	for now := time.Second; now < time.Hour; now += time.Second {
		if _, ok := r.probe(cfg, cur, 0, now, now); ok {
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

func TestSlowLinkIsLeftButLoadIsNot(t *testing.T) {
	lateAck := func(r *harness, elapsed time.Duration) (probed bool) {
		r.s.conn.ackLatency = ttl / 2 // as after earlier late acks, so that the stream does not time out
		r.now += ttl * 2 / 5
		r.s.wakeAt = 0
		r.out.Reset()
		ack := &lockv1.RenewedEvent{Number: r.s.conn.cur.acked + 1, ElapsedMs: uint32(elapsed.Milliseconds())}
		r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{
			{Event: &lockv1.SessionEvent_Renewed{Renewed: ack}}}}, &r.out)
		return slices.ContainsFunc(r.out.Dial, func(d Dial) bool { return d.Rebalance && d.Endpoint == 1 })
	}
	if lateAck(newHarness(t), ttl/3) {
		t.Error("the session probes although the renewal waited behind the gateway")
	}
	r := newHarness(t)
	if !lateAck(r, ttl/8) {
		t.Fatal("the session does not probe although its link is slow")
	}
	for range 2 {
		if lateAck(r, 0) {
			t.Error("the session probes again at once")
		}
	}
}
