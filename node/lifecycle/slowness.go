package lifecycle

import "time"

const (
	// longWait is the length from which a wait for the disk, or between two ticks, counts as lost time.
	longWait = 200 * time.Millisecond
	// slownessWindow is the time constant of the moving average.
	slownessWindow = 4 * time.Second
	// maxWeight bounds the weight of one observation, so that a single pause of any length makes no node slow.
	maxWeight = time.Second
	// A slow node hands over its leaders, but not to a strained one. The distance between the two limits keeps leaders
	// in place among nodes that are affected about equally.
	slowShare, strainedShare = 0.5, 0.2
)

// Slowness has the parts of its recent time that a node has lost, each between 0 and 1.
type Slowness struct {
	// Paused is the part in which the process did not run, and Disk the part in which it waited for syncs.
	Paused, Disk float64
}

// Total returns the part that was lost for either reason.
func (s Slowness) Total() float64 { return s.Paused + s.Disk }

// MostlyDisk reports whether the disk accounts for the greater part.
func (s Slowness) MostlyDisk() bool { return s.Disk > s.Paused }

// Slow reports whether the node should hand over its leaders.
func (s Slowness) Slow() bool { return s.Total() >= slowShare }

// Strained reports whether the node is too close to being slow to take over the leaders of a slow one.
func (s Slowness) Strained() bool { return s.Total() >= strainedShare }

// SlownessMeter measures the time in which a node makes requests wait without working. Time in which the process uses
// its CPUs is not lost: that is overload, which a handover would only move. The zero value is ready to use. It is not
// safe for concurrent use.
type SlownessMeter struct {
	last, busy time.Duration
	average    Slowness
}

// Observe must be called on every tick. busy is the total CPU time of the process divided by its number of CPUs, and
// syncLatency the time that a sync currently takes.
func (m *SlownessMeter) Observe(now, busy, syncLatency time.Duration) Slowness {
	elapsed, used, first := now-m.last, busy-m.busy, m.last == 0
	m.last, m.busy = now, busy
	if first || elapsed <= 0 {
		return m.average
	}
	var sample Slowness
	switch idle := 1 - min(max(float64(used)/float64(elapsed), 0), 1); {
	case elapsed >= longWait:
		sample.Paused = idle
	case syncLatency >= longWait:
		sample.Disk = idle
	}
	weight := float64(min(elapsed, maxWeight)) / float64(slownessWindow)
	m.average.Paused += weight * (sample.Paused - m.average.Paused)
	m.average.Disk += weight * (sample.Disk - m.average.Disk)
	return m.average
}
