package connlimit

import (
	"testing"
	"testing/synctest"
	"time"
)

// A listener is paced only if its server both rejects clients and is short of CPU.
func TestPacer(t *testing.T) {
	const conns, cores = 100 * acceptBatch, 0.5
	for _, c := range []struct {
		backlogged, throttled bool
		late                  time.Duration
		paced                 bool
	}{
		{true, false, 2 * starvedDelay, true}, {true, true, starvedDelay / 2, true},
		{true, false, starvedDelay / 2, false}, {false, true, 2 * starvedDelay, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			start, pauses := time.Now(), 0
			p := pacer{
				backlogged: func() bool { return c.backlogged },
				throttled:  func() bool { return c.throttled },
				cpuTime:    func() time.Duration { return time.Duration(cores * float64(time.Since(start))) },
				sleep: func(d time.Duration) time.Duration {
					if d > 0 {
						pauses++
					}
					<-time.After(d + c.late)
					return c.late
				},
			}
			for range conns {
				p.wait()
			}
			perConn := p.cpuTime() / conns
			if c.paced != (pauses > 0) || c.paced && (perConn < cpuPerConn || perConn > 2*cpuPerConn) {
				t.Errorf("%+v: %d pauses, and %v of CPU time per connection", c, pauses, perConn)
			}
		})
	}
}
