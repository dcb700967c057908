package locality

import "time"

// Thresholds for changing a pin's home region automatically (LC4).
const (
	// MinBetterDuration is how long a region must continuously promise lower latency than the current home.
	MinBetterDuration = 10 * time.Minute
	// MoveCooldown is the minimum time between any change of a pin's home and an automatic one.
	MoveCooldown = time.Hour
	// MinGain and MinShare are the required absolute and relative reductions in mean acquire latency.
	MinGain  = 10 * time.Millisecond
	MinShare = 1. / 3
)

// Chooser selects the home regions of automatic pins. The zero value is ready for use. It is not safe for
// concurrent use.
type Chooser struct {
	pins map[string]*pinState
}

// pinState is the Chooser's record of one pin.
type pinState struct {
	home string
	// since is when the current home was first observed.
	since time.Duration
	// better maps each region that beats the current home to the time since when it has continuously done so.
	better map[string]time.Duration
}

// Choose returns the pin changes that are due. If the caller does not apply a change, it is returned again
// only after another MinBetterDuration.
func (c *Chooser) Choose(now time.Duration, p ClusterState) (due []Suggestion) {
	pins, known := NewPins(p.Pins), c.pins
	c.pins = make(map[string]*pinState, len(p.Pins))
	traffic := make(map[string][]*Traffic)
	for i := range p.Traffic {
		t := &p.Traffic[i]
		if pin := pins.Of(t.Prefix); pin.GetAutomatic() && pin.Region == t.Region {
			traffic[pin.Prefix] = append(traffic[pin.Prefix], t)
		}
	}
	for _, pin := range p.Pins {
		w := known[pin.Prefix]
		if w == nil || w.home != pin.Region {
			w = &pinState{home: pin.Region, since: now, better: make(map[string]time.Duration)}
		}
		c.pins[pin.Prefix] = w
		var best *Suggestion
		for _, region := range p.Regions {
			s, ok := p.compare(pin.Prefix, pin.Region, region, traffic[pin.Prefix])
			if !ok || !s.gains(MinGain, MinShare) {
				delete(w.better, region)
				continue
			}
			since, before := w.better[region]
			if !before {
				since, w.better[region] = now, now
			}
			if now-since >= MinBetterDuration && now-w.since >= MoveCooldown &&
				(best == nil || s.total() > best.total()) {
				best = &s
			}
		}
		if best != nil {
			due = append(due, *best)
			clear(w.better)
		}
	}
	return due
}
