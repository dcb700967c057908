package admit

import "time"

const (
	// TargetLatency is the latency of acquires, beyond network time, that a Limit keeps at its node.
	TargetLatency = 200 * time.Millisecond
	// BaseLimit is the part of a Limit that does not depend on that latency. It makes the limits of all gateways
	// converge to the same value, and keeps the batches of a slow disk large.
	BaseLimit = 64
	// MaxLimit bounds what a gateway can queue at a node before the first slow response.
	MaxLimit = 4096

	// A slow CPU or many gateways can make even BaseLimit too much for a node. Renewals show that, because they do not
	// wait for the disk. After a renewal that is slower than renewalLatency, the base starts again from minBase, and
	// grows by baseGrowth per second (TestScalePatientClientsKeepTheirLocks).
	renewalLatency = 700 * time.Millisecond
	minBase        = 8
	baseGrowth     = 4
)

// Limit is the number of requests that a gateway may have in flight at one node. The zero value allows MaxLimit.
type Limit struct {
	reduction int  // from MaxLimit
	baseAt    Time // when the base will have recovered
}

// Size returns the limit.
func (l *Limit) Size() int { return MaxLimit - l.reduction }

// ObserveAcquire adjusts the limit to the latency of an acquire that was sent behind so many other requests. By
// Little's law, a slow response shows how many requests would have caused TargetLatency. Otherwise the limit grows.
func (l *Limit) ObserveAcquire(ahead int, latency time.Duration, now Time) {
	size := min(l.Size()+1, MaxLimit)
	if latency > TargetLatency {
		base := BaseLimit - int(max(l.baseAt-now, 0)*baseGrowth/time.Second)
		size = min(size, base+int(time.Duration(ahead)*TargetLatency/latency))
	}
	l.reduction = MaxLimit - size
}

// ObserveRenewal records the latency of a renewal.
func (l *Limit) ObserveRenewal(latency time.Duration, now Time) {
	if latency > renewalLatency {
		l.baseAt = now + (BaseLimit-minBase)*time.Second/baseGrowth
	}
}
