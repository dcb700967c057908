package load

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

// IdleCost is added to the cost of every shard, in commands/s, so that idle shards count too.
const IdleCost = 10

// LeaderCost is like [Rates.Cost], but for the leader of a shard. It includes renewals, and is never 0.
func (r Rates) LeaderCost() float64 { return IdleCost + r.Cost() + r.Unlogged }

// usage is the capacity that a node has used between two reports, in fractions from 0 to 1.
type usage struct {
	cpu     float64
	workers []float64
}

// usageBetween compares two reports of one process.
func usageBetween(old, new *nodev1.LoadResponse) (u usage) {
	fraction := func(fromUS, toUS uint64, capacity float64) float64 {
		if toUS <= fromUS || capacity <= 0 {
			return 0
		}
		return min(float64(toUS-fromUS)/float64(new.ClockUs-old.ClockUs)/capacity, 1)
	}
	u.cpu = fraction(old.CpuUs, new.CpuUs, new.Cores)
	for i := range min(len(old.WorkerBusyUs), len(new.WorkerBusyUs)) {
		u.workers = append(u.workers, fraction(old.WorkerBusyUs[i], new.WorkerBusyUs[i], 1))
	}
	return u
}

func (u usage) busiestWorker() (highest float64) {
	for _, busy := range u.workers {
		highest = max(highest, busy)
	}
	return highest
}

func (u usage) utilization() float64 { return max(u.cpu, u.busiestWorker()) }

// sample is a shard's load between two reports of its leader.
type sample struct {
	shard    *shard
	interval time.Duration
	Rates
}

// divide attributes the usage to the lock shards that the node leads, in proportion to their cost (LD4).
func (u usage) divide(samples []sample) {
	total, byWorker := 0.0, make([]float64, len(u.workers))
	counts := func(s *sample) bool { return s.shard.Report.Shard != 0 && int(s.shard.Report.Worker) < len(u.workers) }
	for i := range samples {
		if s := &samples[i]; counts(s) {
			total += s.LeaderCost()
			byWorker[s.shard.Report.Worker] += s.LeaderCost()
		}
	}
	for i := range samples {
		if s := &samples[i]; counts(s) {
			worker, cost := s.shard.Report.Worker, s.LeaderCost()
			s.Utilization, s.Worker = u.utilization()*cost/total, u.workers[worker]*cost/byWorker[worker]
		}
	}
}

// PeakWindow is the longest time for which a peak of a node's utilization is remembered.
const PeakWindow = 10 * time.Minute

// peak has the highest values of the current and the previous half of PeakWindow.
type peak struct {
	current, previous float64
	age               time.Duration // of the current half
}

// add records the value at the end of an interval, and returns the highest value that is remembered.
func (p *peak) add(value float64, interval time.Duration) float64 {
	p.age += interval
	if p.age >= PeakWindow/2 {
		*p = peak{previous: p.current}
	}
	p.current = max(p.current, value)
	return max(p.current, p.previous)
}
