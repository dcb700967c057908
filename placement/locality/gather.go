package locality

import (
	"cmp"
	"slices"
	"strings"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

// Source is the newest report of a node.
type Source struct {
	// Region is the reporting node's region.
	Region string
	Report *nodev1.LoadResponse
}

// Traffic is the acquire load on one prefix, by calling region.
type Traffic struct {
	Prefix string
	// Region is the region whose shards served most of the load.
	Region string
	// From holds the load from each client region, sorted by region.
	From []Caller
}

// Caller is the load from one calling region.
type Caller struct {
	Region string
	// Rate is in acquires/s. The true rate is in [Rate-Error, Rate].
	Rate, Error float64
	Latency     Histogram
}

// minRate returns the lower bound of the rate (LC2).
func (c *Caller) minRate() float64 { return max(c.Rate-c.Error, 0) }

// minRate returns the lower bound of the prefix's total rate.
func (t *Traffic) minRate() (rate float64) {
	for i := range t.From {
		rate += t.From[i].minRate()
	}
	return rate
}

// Gather sums the nodes' reports and returns up to MaxPairs prefixes, busiest first.
func Gather(sources []Source) []Traffic {
	type pair struct{ prefix, region string }
	type total struct {
		Caller
		listed float64 // the part of maxUnlisted that comes from nodes that did list this pair
	}
	pairs := make(map[pair]*total)
	served := make(map[pair]float64) // by prefix and serving region
	maxUnlisted := 0.                // upper bound on the rate of a pair that no node lists
	for _, s := range sources {
		// Dividing by a period shorter than a second would inflate the rates.
		per := 1000 / float64(max(s.Report.CallersWindowMs, 1000))
		counts, least := s.Report.Callers, 0.
		if len(counts) >= MaxPairs {
			least = float64(counts[len(counts)-1].Acquires) * per
		}
		maxUnlisted += least
		for _, c := range counts {
			p := pairs[pair{c.Prefix, c.Region}]
			if p == nil {
				p = &total{Caller: Caller{Region: c.Region}}
				pairs[pair{c.Prefix, c.Region}] = p
			}
			p.Rate += float64(c.Acquires) * per
			p.Error += float64(c.ErrorBound) * per
			p.Latency.Add(new(HistogramOf(c.LatencyBuckets, c.LatencySumUs)))
			p.listed += least
			served[pair{c.Prefix, s.Region}] += float64(c.Acquires-min(c.ErrorBound, c.Acquires)) * per
		}
	}
	byPrefix := make(map[string]*Traffic)
	for at, p := range pairs {
		t := byPrefix[at.prefix]
		if t == nil {
			t = &Traffic{Prefix: at.prefix}
			byPrefix[at.prefix] = t
		}
		// A node that did not list the pair may have seen up to its lowest listed count.
		unlisted := max(maxUnlisted-p.listed, 0)
		p.Rate, p.Error = p.Rate+unlisted, p.Error+unlisted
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
		return cmp.Or(cmp.Compare(b.minRate(), a.minRate()), strings.Compare(a.Prefix, b.Prefix))
	})
	return out[:min(len(out), MaxPairs)]
}
