package locality

import "time"

// When the cluster may choose another home by itself (C4).
const (
	// Held is how long the new home must have been better.
	Held = 10 * time.Minute
	// Rest is how long a home stays at least, whoever chose it.
	Rest = time.Hour
	// MinGain and MinShare are what an acquire must gain on average, and by which share
	// of what it takes.
	MinGain  = 10 * time.Millisecond
	MinShare = 1. / 3
)

// Chooser decides where the names of pins live that the cluster may move by itself.
// The zero value has just begun. Not safe for concurrent use.
type Chooser struct {
	pins map[string]*watched
}

// watched is a pin.
type watched struct {
	home string
	// since is when that was first seen.
	since time.Duration
	// better has the regions that would have been better at every look since then.
	better map[string]time.Duration
}

// Choose looks at the picture of time now and returns the moves that are due. One that
// is not carried out is due again no sooner than after Held.
func (c *Chooser) Choose(now time.Duration, p Picture) (due []Suggestion) {
	pins, known := NewPins(p.Pins), c.pins
	c.pins = make(map[string]*watched, len(p.Pins))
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
			w = &watched{home: pin.Region, since: now, better: make(map[string]time.Duration)}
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
			if now-since >= Held && now-w.since >= Rest && (best == nil || s.total() > best.total()) {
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
