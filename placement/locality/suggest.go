package locality

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Picture is what suggestions rest on.
type Picture struct {
	// Pins are those of the map, in order of prefix.
	Pins []*placementv1.Pin
	// Regions are those where names can live.
	Regions   []string
	Traffic   []Traffic
	Distances Distances
}

// Suggestion says what the callers of a prefix would gain from another home.
type Suggestion struct {
	// Prefix is that of a pin, or of one to be set.
	Prefix   string
	From, To string
	// Faster and Slower are the acquires/s that would become so.
	Faster, Slower float64
	// Now and Then are what an acquire takes on average, and would take.
	Now, Then time.Duration
}

// What is worth a suggestion. A smaller gain can't be told from queues on the way.
const (
	suggestGain  = 2 * time.Millisecond
	suggestShare = 0.1
	// leastRate, in acquires/s, keeps single acquires from deciding.
	leastRate = 0.1
	// mostUnknown is the share of acquires of which the way may be unknown (C3).
	mostUnknown = 0.1
)

// gains says whether an acquire would become faster on average, by that much and by
// that share of what it takes.
func (s *Suggestion) gains(least time.Duration, share float64) bool {
	gain := s.Now - s.Then
	return gain >= least && float64(gain) >= share*float64(s.Now)
}

// total is what all acquires of a second gain together.
func (s *Suggestion) total() float64 { return (s.Faster + s.Slower) * float64(s.Now-s.Then) }

// compare says what would change if the names of a prefix moved; false: too little is
// known.
func (p *Picture) compare(prefix, from, to string, traffic []*Traffic) (Suggestion, bool) {
	s := Suggestion{Prefix: prefix, From: from, To: to}
	known, unknown, now, then := 0., 0., 0., 0.
	for _, t := range traffic {
		for i := range t.From {
			c := &t.From[i]
			rate := c.sure()
			was, ok := p.Distances.Between(c.Region, from)
			will, too := p.Distances.Between(c.Region, to)
			if !ok || !too {
				unknown += rate
				continue
			}
			// Only the way changes; what an acquire takes beside that stays.
			took := max(c.Took.Mean(), was)
			known, now, then = known+rate, now+rate*float64(took), then+rate*float64(took-was+will)
			if will < was {
				s.Faster += rate
			} else {
				s.Slower += rate
			}
		}
	}
	if known < leastRate || unknown > mostUnknown*(known+unknown) {
		return s, false
	}
	s.Now, s.Then = time.Duration(now/known), time.Duration(then/known)
	return s, true
}

// group are the prefixes whose names would move with a pin.
type group struct {
	prefix, home string
	traffic      []*Traffic
	best         *Suggestion
}

// choose finds the home that would gain most.
func (g *group) choose(p *Picture) {
	g.best = nil
	for _, region := range p.Regions {
		s, ok := p.compare(g.prefix, g.home, region, g.traffic)
		if ok && region != g.home && s.gains(suggestGain, suggestShare) && (g.best == nil || s.total() > g.best.total()) {
			g.best = &s
		}
	}
}

// before puts the largest gain first; of equal ones, that which moves less: the longer
// prefix.
func (g *group) before(o *group) bool {
	return cmp.Or(cmp.Compare(o.best.total(), g.best.total()), cmp.Compare(len(o.prefix), len(g.prefix)), cmp.Compare(g.prefix, o.prefix)) < 0
}

// Suggest returns the pins that would bring names closer to their callers, the
// largest gain first. Each is judged as if those before it were followed.
func Suggest(p Picture) []Suggestion {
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
			continue // they are on their way home
		}
		// They can move with their pin, or get one of their own.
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

// Text says it in words.
func (s *Suggestion) Text() string {
	what := "names that begin with " + s.Prefix
	if s.Prefix == "" {
		what = "names without a pin of their own"
	}
	return fmt.Sprintf("%s are closer to their callers in %s than in %s: %s", what, s.To, s.From, s.Effect())
}

// Effect says in words what changes for the callers.
func (s *Suggestion) Effect() string {
	text := fmt.Sprintf("an acquire would take %s ms on average instead of %s; %s/s become faster",
		number(s.Then.Seconds()*1e3), number(s.Now.Seconds()*1e3), number(s.Faster))
	if s.Slower > 0 {
		text += fmt.Sprintf(", %s/s slower", number(s.Slower))
	}
	return text
}

// number writes as many digits as tell something.
func number(x float64) string {
	if x < 9.95 {
		return fmt.Sprintf("%.1f", x)
	}
	return fmt.Sprintf("%.0f", x)
}
