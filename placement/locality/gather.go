package locality

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Source is the newest report of a node.
type Source struct {
	// Region is the node's.
	Region string
	Report
}

// Traffic is who asks for the names of a prefix.
type Traffic struct {
	Prefix string
	// Region is that of the shards which answered for most of it.
	Region string
	// From is in order of region.
	From []Caller
}

// Caller is a region that asks.
type Caller struct {
	Region string
	// Rate is in acquires/s: at least the true one, and at most Error above it.
	Rate, Error float64
	Took        Took
}

// sure is the rate that there is at least (C2).
func (c *Caller) sure() float64 { return max(c.Rate-c.Error, 0) }

// sum is how busy a prefix is.
func (t *Traffic) sum() (rate float64) {
	for i := range t.From {
		rate += t.From[i].sure()
	}
	return rate
}

// Gather sums what nodes report: the busiest prefixes first, at most Most.
func Gather(sources []Source) []Traffic {
	type pair struct{ prefix, region string }
	type total struct {
		Caller
		listed float64 // in how much Gather below is sure to have counted it everywhere
	}
	pairs := make(map[pair]*total)
	served := make(map[pair]float64) // by prefix and region of the shards
	missing := 0.                    // what an unlisted pair may have, at all nodes together
	for _, s := range sources {
		// What was counted within a moment would make rates of nothing.
		per := 1 / max(s.Window, time.Second).Seconds()
		least := 0.
		if len(s.Counts) >= Most {
			least = float64(s.Counts[len(s.Counts)-1].Acquires) * per
		}
		missing += least
		for i := range s.Counts {
			c := &s.Counts[i]
			p := pairs[pair{c.Prefix, c.Region}]
			if p == nil {
				p = &total{Caller: Caller{Region: c.Region}}
				pairs[pair{c.Prefix, c.Region}] = p
			}
			p.Rate += float64(c.Acquires) * per
			p.Error += float64(c.Error) * per
			p.Took.Add(&c.Took)
			p.listed += least
			served[pair{c.Prefix, s.Region}] += float64(c.Acquires-min(c.Error, c.Acquires)) * per
		}
	}
	byPrefix := make(map[string]*Traffic)
	for at, p := range pairs {
		t := byPrefix[at.prefix]
		if t == nil {
			t = &Traffic{Prefix: at.prefix}
			byPrefix[at.prefix] = t
		}
		// Nodes that did not list it may have had it up to their least count.
		elsewhere := max(missing-p.listed, 0)
		p.Rate, p.Error = p.Rate+elsewhere, p.Error+elsewhere
		t.From = append(t.From, p.Caller)
	}
	most := make(map[string]float64)
	for at, rate := range served {
		t := byPrefix[at.prefix]
		if t.Region == "" || rate > most[at.prefix] || rate == most[at.prefix] && at.region < t.Region {
			t.Region, most[at.prefix] = at.region, rate
		}
	}
	out := make([]Traffic, 0, len(byPrefix))
	for _, t := range byPrefix {
		slices.SortFunc(t.From, func(a, b Caller) int { return strings.Compare(a.Region, b.Region) })
		out = append(out, *t)
	}
	slices.SortFunc(out, func(a, b Traffic) int {
		return cmp.Or(cmp.Compare(b.sum(), a.sum()), strings.Compare(a.Prefix, b.Prefix))
	})
	return out[:min(len(out), Most)]
}
