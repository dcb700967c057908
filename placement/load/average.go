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

// Rates holds the per-second rates of nodev1.LoadCounters.
type Rates struct {
	Commands, Acquires, Waits, Bytes float64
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
		mix(a.sum.Waits, r.Waits), mix(a.sum.Bytes, r.Bytes),
	}
	a.weight = mix(a.weight, 1)
}

func (a *average) value() Rates {
	if a.weight == 0 {
		return Rates{}
	}
	return Rates{a.sum.Commands / a.weight, a.sum.Acquires / a.weight, a.sum.Waits / a.weight, a.sum.Bytes / a.weight}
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

// ratesBetween returns the rates between two samples, or false if a counter was reset or no time has passed.
func ratesBetween(old, new *nodev1.LoadCounters, interval time.Duration) (Rates, bool) {
	ok := interval > 0
	rate := func(counter func(*nodev1.LoadCounters) uint64) float64 {
		ok = ok && counter(new) >= counter(old)
		return float64(counter(new)-counter(old)) * (1 / interval.Seconds())
	}
	r := Rates{
		rate((*nodev1.LoadCounters).GetCommands), rate((*nodev1.LoadCounters).GetAcquires),
		rate((*nodev1.LoadCounters).GetWaits), rate((*nodev1.LoadCounters).GetBytes),
	}
	return r, ok
}
