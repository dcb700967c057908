package lifecycle

import (
	"cmp"
	"slices"
	"time"
)

const (
	// A period ends with the first sample after periodLength. A pause of any length therefore affects only one.
	periodLength = time.Second
	// recentPeriods is the number of periods that a Reading covers.
	recentPeriods = 7
	// syncSamples is the number of earlier samples whose median stands for the latency of an idle disk.
	syncSamples = 32
	// longWait is the wait for the process and the disk from which a node is slow without a comparison.
	longWait = 200 * time.Millisecond
)

// Delay is the time that a node adds to a request, by the resource for which the request waits. It omits the RTT to
// other regions and the queues of the workers, which depend on the shards that the node leads.
type Delay struct {
	// Process is the time by which a timer fires late, Disk the latency of a sync or 0 if the disk is idle, and
	// Network the RTT to the nearest node of the same region.
	Process, Disk, Network time.Duration
}

// Total returns the sum of the parts.
func (d Delay) Total() time.Duration { return d.Process + d.Disk + d.Network }

func (d Delay) long() bool { return d.Process+d.Disk >= longWait }

// Paused reports whether the process accounts for the delay. Its pauses also lengthen its syncs and probes, often by
// several times their own length, so a small part of the delay suffices.
func (d Delay) Paused() bool { return d.Process >= max(d.Total()/10, slowMargin/4) }

// Reading summarizes the recent periods of a node.
type Reading struct {
	// Typical is the delay of the median period.
	Typical Delay
	// High is the total delay of the second worst period. A node compares its typical delay with the high delays of
	// its peers, so a fault that reaches all nodes at once appears in their reports before it can make any node slow.
	High time.Duration
	// UsedCores is the CPU use of the second busiest period.
	UsedCores float64
	// Paused is set if the process accounts for the delay of any period. The samples of a single period can miss short
	// pauses, which then seem to be delays of the disk or the network.
	Paused bool
	// PausedCores is the highest CPU use of a period whose delay the process accounts for, or 0 if there is none. The
	// use and the pause come from the same period, so a stop does not combine with the CPU use that preceded it.
	PausedCores float64
	// LongWaits is set if the node has had long waits in two periods, whatever the state of its peers.
	LongWaits bool
}

// DelayMeter turns samples of a node's delay into readings. The zero value is ready to use. It is not safe for
// concurrent use.
type DelayMeter struct {
	start, cpuAtStart time.Duration // of the current period
	sum               Delay
	samples           time.Duration
	syncs             []time.Duration       // the last samples in which the disk was in use
	periods           [recentPeriods]period // the newest is last
}

type period struct {
	mean      Delay
	usedCores float64
}

// Observe records a sample, and returns a reading if the sample ends a period. cpu is the total CPU time of the
// process.
func (m *DelayMeter) Observe(now, cpu time.Duration, sample Delay) (r Reading, ok bool) {
	if m.start == 0 {
		m.start, m.cpuAtStart = now, cpu
	}
	m.sum = Delay{m.sum.Process + sample.Process, m.sum.Disk + sample.Disk, m.sum.Network + sample.Network}
	m.samples++
	if sample.Disk > 0 {
		m.syncs = append(m.syncs[max(len(m.syncs)+1-syncSamples, 0):], sample.Disk)
	}
	if now-m.start < periodLength {
		return Reading{}, false
	}
	copy(m.periods[:], m.periods[1:])
	m.periods[recentPeriods-1] = period{
		mean:      Delay{m.sum.Process / m.samples, m.sum.Disk / m.samples, m.sum.Network / m.samples},
		usedCores: float64(cpu-m.cpuAtStart) / float64(now-m.start),
	}
	m.start, m.cpuAtStart, m.sum, m.samples = now, cpu, Delay{}, 0

	const median, secondHighest = recentPeriods / 2, recentPeriods - 2
	byDelay := sortedBy(m.periods, func(p period) time.Duration { return p.mean.Total() })
	byUse := sortedBy(m.periods, func(p period) float64 { return p.usedCores })
	high := byDelay[secondHighest].mean
	r = Reading{
		Typical: byDelay[median].mean, UsedCores: byUse[secondHighest].usedCores,
		LongWaits: high.long(),
	}
	for _, p := range m.periods {
		if p.mean.Paused() {
			r.Paused, r.PausedCores = true, max(r.PausedCores, p.usedCores)
		}
	}
	if sample.Disk == 0 && len(m.syncs) > 0 { // a disk must not seem better than others only because it is idle
		high.Disk = max(high.Disk, slices.Sorted(slices.Values(m.syncs))[len(m.syncs)/2])
	}
	r.High = high.Total()
	return r, true
}

func sortedBy[K cmp.Ordered](periods [recentPeriods]period, key func(period) K) [recentPeriods]period {
	slices.SortStableFunc(periods[:], func(a, b period) int { return cmp.Compare(key(a), key(b)) })
	return periods
}
