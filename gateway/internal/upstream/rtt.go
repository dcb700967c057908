package upstream

import (
	"cmp"
	"sync"
	"time"
)

const (
	// pingInterval is the minimum time between pings. Pings are piggybacked on other frames; an idle stream
	// sends one every few seconds.
	pingInterval = time.Second
	// minRTTWindow is the number of consecutive RTT samples that form a window. The minimum RTT is taken over
	// the current and the previous window only, so that it follows changes of the network path.
	minRTTWindow = 64
)

// rttEstimator measures the RTT of one Exchange stream. It is safe for concurrent use.
type rttEstimator struct {
	start time.Time

	mu        sync.Mutex
	lastSent  time.Duration // send time of the latest ping, relative to start
	lastAcked time.Duration // send time of the latest acknowledged ping
	smoothed  time.Duration // exponentially weighted with gain 1/8; includes queueing delay
	windowMin time.Duration // minimum of the current window
	count     int           // samples in the current window
	prevMin   time.Duration // minimum of the previous window, or 0
}

// nextPing returns the ping value for an outgoing frame, or 0 if none is due. The value is the send time, so
// no per-ping state is needed.
func (p *rttEstimator) nextPing() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := max(time.Since(p.start), 1)
	if p.lastSent != 0 && now-p.lastSent < pingInterval {
		return 0
	}
	p.lastSent = now
	return uint64(now)
}

// onPong records a frame's pong and returns the smoothed RTT, or 0 if it is unknown.
func (p *rttEstimator) onPong(pong uint64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	sent := time.Duration(pong)
	if sent <= p.lastAcked || sent > p.lastSent {
		return p.smoothed // the pong is absent, duplicate or invalid
	}
	rtt := max(time.Since(p.start)-sent, 1)
	p.lastAcked = sent
	if p.smoothed == 0 {
		p.smoothed = rtt
	}
	p.smoothed += (rtt - p.smoothed) / 8
	if p.count == minRTTWindow {
		p.prevMin, p.count = p.windowMin, 0
	}
	p.count++
	if p.count == 1 || rtt < p.windowMin {
		p.windowMin = rtt
	}
	return p.smoothed
}

// minimum approximates the propagation delay. It is 0 before the first sample.
func (p *rttEstimator) minimum() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return min(p.windowMin, cmp.Or(p.prevMin, p.windowMin))
}
