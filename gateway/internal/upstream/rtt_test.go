package upstream

import (
	"testing"
	"testing/synctest"
	"time"
)

type rttStats struct{ Smoothed, Min time.Duration }

func (p *rttEstimator) stats() rttStats { return rttStats{p.onPong(0), p.minimum()} }

func TestRTTEstimator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &rttEstimator{start: time.Now()}
		if p.onPong(0) != 0 || p.onPong(77) != 0 || p.stats() != (rttStats{}) {
			t.Fatal("got an RTT before the first ping")
		}
		after := func(d time.Duration) {
			timer := time.NewTimer(d)
			<-timer.C
		}
		ping := func(rtt time.Duration) {
			t.Helper()
			after(pingInterval)
			n := p.nextPing()
			if n == 0 || p.nextPing() != 0 {
				t.Fatal("want one ping a second")
			}
			after(rtt)
			p.onPong(n)
			if was := p.stats(); p.onPong(n) != was.Smoothed || p.stats() != was {
				t.Fatal("a duplicate pong changed the estimate")
			}
		}
		const base, stall = 80 * time.Millisecond, 400 * time.Millisecond
		ping(base)
		ping(base + stall)
		if d := p.stats(); d.Min != base || d.Smoothed != base+stall/8 {
			t.Errorf("after one stall: %+v", d)
		}
		for range 2 * minRTTWindow {
			ping(3 * base)
		}
		if d := p.stats(); d.Min != 3*base || d.Smoothed < 3*base-time.Millisecond ||
			d.Smoothed > 3*base+time.Millisecond {
			t.Errorf("after the RTT tripled: %+v", d)
		}
	})
}
