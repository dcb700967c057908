package locality

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// ClusterState is the input for suggestions.
type ClusterState struct {
	// Pins are the map's pins, sorted by prefix.
	Pins []*placementv1.Pin
	// Regions are the candidate home regions.
	Regions []string
	Traffic []Traffic
	RTTs    RTTs
}

// Suggestion is a proposed home region for a prefix, with its expected effect on latency.
type Suggestion struct {
	// Prefix identifies an existing or proposed pin.
	Prefix   string
	From, To string
	// Faster is the rate, in acquires/s, of the acquires whose latency would decrease. Slower is the rate of
	// the rest.
	Faster, Slower float64
	// Current is the mean acquire latency now, and Projected the estimate with the new home region.
	Current, Projected time.Duration
}

// Thresholds for a suggestion. A smaller gain is indistinguishable from queueing noise.
const (
	minSuggestGain  = 2 * time.Millisecond
	minSuggestShare = 0.1
	// minSuggestRate is the lowest rate, in acquires/s, that is considered significant.
	minSuggestRate = 0.1
	// maxUnknownShare bounds the fraction of acquires with an unknown RTT (LC3).
	maxUnknownShare = 0.1
)

// gains reports whether mean latency would drop by at least the given duration and fraction.
func (s *Suggestion) gains(least time.Duration, share float64) bool {
	gain := s.Current - s.Projected
	return gain >= least && float64(gain) >= share*float64(s.Current)
}

// total returns the latency saved per second, summed over all acquires.
func (s *Suggestion) total() float64 { return (s.Faster + s.Slower) * float64(s.Current-s.Projected) }

// compare estimates the effect of moving a prefix to another region. It returns false if there is too little
// data.
func (p *ClusterState) compare(prefix, from, to string, traffic []*Traffic) (Suggestion, bool) {
	s := Suggestion{Prefix: prefix, From: from, To: to}
	known, unknown, current, projected := 0., 0., 0., 0.
	for _, t := range traffic {
		for i := range t.From {
			c := &t.From[i]
			rate := c.minRate()
			oldRTT, ok := p.RTTs.Between(c.Region, from)
			newRTT, newOK := p.RTTs.Between(c.Region, to)
			if !ok || !newOK {
				unknown += rate
				continue
			}
			// A move changes only the RTT component of the latency.
			latency := max(c.Latency.Mean(), oldRTT)
			known += rate
			current += rate * float64(latency)
			projected += rate * float64(latency-oldRTT+newRTT)
			if newRTT < oldRTT {
				s.Faster += rate
			} else {
				s.Slower += rate
			}
		}
	}
	if known < minSuggestRate || unknown > maxUnknownShare*(known+unknown) {
		return s, false
	}
	s.Current, s.Projected = time.Duration(current/known), time.Duration(projected/known)
	return s, true
}

// group is an existing or proposed pin and the traffic that would move with it.
type group struct {
	prefix, home string
	traffic      []*Traffic
	best         *Suggestion
}

// choose sets best to the region with the largest gain, if any qualifies.
func (g *group) choose(p *ClusterState) {
	g.best = nil
	for _, region := range p.Regions {
		s, ok := p.compare(g.prefix, g.home, region, g.traffic)
		if ok && region != g.home && s.gains(minSuggestGain, minSuggestShare) &&
			(g.best == nil || s.total() > g.best.total()) {
			g.best = &s
		}
	}
}

// before orders by descending gain. Ties go to the longer prefix, which moves fewer names.
func (g *group) before(o *group) bool {
	return cmp.Or(cmp.Compare(o.best.total(), g.best.total()), cmp.Compare(len(o.prefix), len(g.prefix)),
		cmp.Compare(g.prefix, o.prefix)) < 0
}

// Suggest returns pins that would reduce acquire latency, largest gain first. Each suggestion assumes that
// the earlier ones are applied.
func Suggest(p ClusterState) []Suggestion {
	pins, byPrefix := NewPins(p.Pins), make(map[string]*group)
	var groups []*group
	add := func(prefix, home string, t *Traffic) {
		g := byPrefix[prefix]
		if g == nil {
			g = &group{prefix: prefix, home: home}
			byPrefix[prefix], groups = g, append(groups, g)
		}
		g.traffic = append(g.traffic, t)
	}
	for i := range p.Traffic {
		t := &p.Traffic[i]
		pin := pins.Of(t.Prefix)
		if pin == nil || pin.Region != t.Region {
			continue // the prefix is being rehomed
		}
		// The prefix can move with its current pin or get its own.
		add(pin.Prefix, pin.Region, t)
		if t.Prefix != pin.Prefix {
			add(t.Prefix, pin.Region, t)
		}
	}
	for _, g := range groups {
		g.choose(&p)
	}
	var out []Suggestion
	for {
		var next *group
		for _, g := range groups {
			if g.best != nil && (next == nil || g.before(next)) {
				next = g
			}
		}
		if next == nil {
			return out
		}
		out = append(out, *next.best)
		for _, t := range next.traffic {
			for _, g := range []*group{byPrefix[t.Prefix], byPrefix[pins.Of(t.Prefix).Prefix]} {
				if g != nil && g != next {
					g.traffic = slices.DeleteFunc(g.traffic, func(x *Traffic) bool { return x == t })
					g.choose(&p)
				}
			}
		}
		next.best, next.traffic = nil, nil
	}
}

// Text describes the suggestion for admins.
func (s *Suggestion) Text() string {
	subject := "names that begin with " + s.Prefix
	if s.Prefix == "" {
		subject = "names without a pin of their own"
	}
	return fmt.Sprintf("%s are closer to their callers in %s than in %s: %s", subject, s.To, s.From, s.Effect())
}

// Effect describes the expected change in latency.
func (s *Suggestion) Effect() string {
	text := fmt.Sprintf("mean acquire latency would be %s ms instead of %s ms; %s acquires/s become faster",
		formatNumber(s.Projected.Seconds()*1e3), formatNumber(s.Current.Seconds()*1e3), formatNumber(s.Faster))
	if s.Slower > 0 {
		text += fmt.Sprintf(", %s/s slower", formatNumber(s.Slower))
	}
	return text
}

// formatNumber formats x with one decimal below 10 and none above.
func formatNumber(x float64) string {
	if x < 9.95 {
		return fmt.Sprintf("%.1f", x)
	}
	return fmt.Sprintf("%.0f", x)
}
