package load

import (
	"math"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

// Time constants of the moving averages: a sample of that age has 1/e of the weight of a new one.
const (
	Fast = 10 * time.Second
	Slow = 60 * time.Second
	Long = 5 * time.Minute
)

// Rates holds the per-second rates of nodev1.LoadCounters, and the capacity that those rates use.
type Rates struct {
	Commands, Acquires, Waits, Bytes, Unlogged float64
	// For a node, CPU is the fraction of its cores that its process uses, and Worker is the fraction of the time for
	// which its busiest worker runs. Utilization is the higher of the two.
	//
	// For a shard, Utilization is its part of its leader's Utilization, and Worker is its part of its worker's time.
	// CPU is 0. See LD4.
	CPU, Worker, Utilization float64
}

// bytesPerCommand is the number of log bytes that cost as much as one command.
const bytesPerCommand = 4096

// Cost returns the load as one number, in commands/s, with log bytes converted to commands.
func (r Rates) Cost() float64 { return r.Commands + r.Bytes/bytesPerCommand }

// average is an exponentially weighted moving average. Dividing by the accumulated weight removes the initial
// bias towards zero.
type average struct {
	sum    Rates
	weight float64
}

func (a *average) add(r Rates, interval, scale time.Duration) {
	keep := math.Exp(-float64(interval) / float64(scale))
	mix := func(old, new float64) float64 { return old*keep + new*(1-keep) }
	a.sum = Rates{
		mix(a.sum.Commands, r.Commands), mix(a.sum.Acquires, r.Acquires),
		mix(a.sum.Waits, r.Waits), mix(a.sum.Bytes, r.Bytes), mix(a.sum.Unlogged, r.Unlogged),
		mix(a.sum.CPU, r.CPU), mix(a.sum.Worker, r.Worker), mix(a.sum.Utilization, r.Utilization),
	}
	a.weight = mix(a.weight, 1)
}

func (a *average) value() Rates {
	if a.weight == 0 {
		return Rates{}
	}
	s, w := &a.sum, a.weight
	return Rates{
		s.Commands / w, s.Acquires / w, s.Waits / w, s.Bytes / w, s.Unlogged / w,
		s.CPU / w, s.Worker / w, s.Utilization / w,
	}
}

// averages holds one moving average per time constant.
type averages struct {
	fast, slow, long average
	seen             time.Duration
}

func (a *averages) add(r Rates, interval time.Duration) {
	a.fast.add(r, interval, Fast)
	a.slow.add(r, interval, Slow)
	a.long.add(r, interval, Long)
	a.seen += interval
}

func (a *averages) values() (fast, slow, long Rates) {
	return a.fast.value(), a.slow.value(), a.long.value()
}

// ratesBetween returns the rates between two samples, or false if a counter was reset or no time has passed.
func ratesBetween(old, new *nodev1.LoadCounters, interval time.Duration) (Rates, bool) {
	ok := interval > 0
	rate := func(counter func(*nodev1.LoadCounters) uint64) float64 {
		ok = ok && counter(new) >= counter(old)
		return float64(counter(new)-counter(old)) * (1 / interval.Seconds())
	}
	r := Rates{
		Commands: rate((*nodev1.LoadCounters).GetCommands), Acquires: rate((*nodev1.LoadCounters).GetAcquires),
		Waits: rate((*nodev1.LoadCounters).GetWaits), Bytes: rate((*nodev1.LoadCounters).GetBytes),
		Unlogged: rate((*nodev1.LoadCounters).GetUnlogged),
	}
	return r, ok
}
