package route

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

const (
	// TargetLatency is the command latency, beyond network time, above which a response counts as slow.
	TargetLatency = 200 * time.Millisecond
	// MinInFlight is the number of requests in flight from which a gateway's own traffic can be the cause of high
	// latency.
	MinInFlight = 256
	// MaxLatency is the mean latency of renewals, beyond network time, above which they count as slow. It exceeds a
	// renewal's wait for the next ReadIndex round, and is below the time after which a client hedges one.
	MaxLatency = 700 * time.Millisecond
	// meanPeriod is the period of a recentMean.
	meanPeriod = 3 * time.Second
)

// congestion detects a standing queue on the path to one node. As in CoDel
// (RFC 8289), latency must stay above the target for a whole interval, so a burst
// or a single slow sync is not overload. Neither is a leader that stops responding.
type congestion struct {
	// first and last delimit the current run of slow responses.
	first, last Time
	latency     Time // of the last response, if it was slow
}

func (q *congestion) slow(latency, now Time) {
	if now-q.last > q.latency+latency || q.latency == 0 {
		q.first = now
	}
	q.last, q.latency = now, latency
}

func (q *congestion) standing(now Time) bool {
	return q.last-q.first >= TargetLatency && now-q.last <= q.latency
}

// networkTime is the part of a response's latency that is not queueing: one round trip to the node, and as much again
// for the node's to its quorum.
func (n *Node) networkTime() Time { return 2 * n.minRTT }

// observe feeds the latency of a command's first response to the congestion detector.
func (n *Node) observe(r *Request, resp *nodev1.Response, now Time) {
	latency := now - r.sentAt - r.Shard.QuorumTime()
	slow := latency > TargetLatency+n.networkTime() || reason.Of(resp.Failure) == reason.Overloaded
	// Other commands may bypass the node's queue, so only an acquire shows that it has become shorter.
	admitted := r.Msg.GetAcquire() != nil && resp.Failure == nil
	if q := &n.congestion; slow {
		q.slow(max(latency, TargetLatency), now)
	} else if admitted {
		*q = congestion{}
	}
	if admitted && r.hadTurn {
		n.admission.resize(r.ahead, latency-n.networkTime())
	}
}

// ObserveRenewal records the latency of a renewal at the node; see [Dispatcher.RenewalsSlow].
func (n *Node) ObserveRenewal(latency time.Duration) {
	n.d.renewalDelay.add(n.d.timers.Now, latency-n.networkTime())
}

// minSamples keeps a few outliers from determining a recentMean. Missing samples count as zero.
const minSamples = 64

// recentMean is the mean of the samples of this and the previous period.
type recentMean struct {
	period Time // index of the latest, in units of meanPeriod
	sums   [2]time.Duration
	counts [2]int
}

func (m *recentMean) advance(now Time) {
	for i := range min(now/meanPeriod-m.period, 2) {
		slot := (m.period + 1 + i) % 2
		m.sums[slot], m.counts[slot] = 0, 0
	}
	m.period = now / meanPeriod
}

func (m *recentMean) add(now Time, sample time.Duration) {
	m.advance(now)
	m.sums[m.period%2] += sample
	m.counts[m.period%2]++
}

func (m *recentMean) get(now Time) time.Duration {
	m.advance(now)
	return (m.sums[0] + m.sums[1]) / time.Duration(max(m.counts[0]+m.counts[1], minSamples))
}

// RenewalsSlow reports whether the nodes lack the reserve for more sessions, judging by the mean latency of the last
// few seconds' renewals. A busy gateway tolerates more, because shedding its acquires would free capacity.
func (d *Dispatcher) RenewalsSlow() bool {
	delay := d.renewalDelay.get(d.timers.Now)
	return delay > MaxLatency || delay > 2*TargetLatency && !d.Busy()
}

// Congested reports whether there is a standing queue on the path to the shard's leader.
func (s *Shard) Congested() bool {
	n, now := s.d.nodes[s.LeaderID], s.d.timers.Now
	return n != nil && (n.admission.waiting > 0 || n.congestion.standing(now))
}

// Busy reports whether this gateway has enough requests in flight to cause queueing.
func (d *Dispatcher) Busy() bool { return d.busy >= MinInFlight }
