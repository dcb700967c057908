package shard

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"slices"
	"sort"
)

// Selector is the set of lock names that start with Prefix, start with none of Excluded, and have a HashName
// in [HashFirst, HashLast].
type Selector struct {
	Prefix    string
	Excluded  []string
	HashFirst uint64
	HashLast  uint64
}

// Contains reports whether the selector contains name.
func (s Selector) Contains(name string) bool { return s.contains(name, HashName(name)) }

func (s *Selector) contains(name string, hash uint64) bool {
	return hash >= s.HashFirst && hash <= s.HashLast && matchesPrefixes(s, name)
}

// Route assigns a selector to a shard. A shard may have several routes.
type Route struct {
	Selector Selector
	Shard    ID
}

// Router finds the shard of a name. It is immutable and safe for concurrent use.
type Router struct {
	generation uint64
	// rangesByPrefix maps each prefix and excluded prefix of any route to its sorted hash ranges. A name is
	// routed by its longest matching prefix.
	rangesByPrefix map[string][]hashRange
	lengths        []int // distinct key lengths of rangesByPrefix, longest first
}

// hashRange is an inclusive range of hashes that one shard owns.
type hashRange struct {
	first, last uint64
	shard       ID
}

// routeGroup holds the routes whose selectors differ only in their hash range. Most shards share a group.
type routeGroup struct {
	names  Selector // the hash range is ignored
	ranges []hashRange
}

// NewRouter returns a router for a placement map generation. Every name must be in exactly one route;
// otherwise the error identifies the prefix and hashes of the gap or overlap.
func NewRouter(generation uint64, routes []Route) (*Router, error) {
	groups, prefixes, err := groupRoutes(routes)
	if err != nil {
		return nil, err
	}
	r := &Router{generation: generation, rangesByPrefix: make(map[string][]hashRange, len(prefixes))}
	shared := make(map[string][]hashRange) // prefixes that match the same groups share one slice
	var key []byte
	for _, p := range prefixes {
		var ranges []hashRange
		key = key[:0]
		for i := range groups {
			if matchesPrefixes(&groups[i].names, p) {
				key = binary.AppendUvarint(key, uint64(i))
				ranges = append(ranges, groups[i].ranges...)
			}
		}
		if known, ok := shared[string(key)]; ok {
			ranges = known
		} else {
			slices.SortFunc(ranges, func(a, b hashRange) int { return cmp.Compare(a.first, b.first) })
			if err := checkRanges(ranges); err != nil {
				return nil, fmt.Errorf("routes: names that begin with %q: %w", p, err)
			}
			shared[string(key)] = ranges
		}
		r.rangesByPrefix[p] = ranges
		if !slices.Contains(r.lengths, len(p)) {
			r.lengths = append(r.lengths, len(p))
		}
	}
	slices.Sort(r.lengths)
	slices.Reverse(r.lengths)
	return r, nil
}

// groupRoutes validates and groups the routes. It also returns their sorted prefixes and excluded prefixes,
// always including "".
func groupRoutes(routes []Route) (groups []routeGroup, prefixes []string, err error) {
	cuts, known := map[string]bool{"": true}, make(map[string]int)
	var key []byte
	for i := range routes {
		s := &routes[i].Selector
		if err := s.wellFormed(); err != nil {
			return nil, nil, fmt.Errorf("routes: shard %d: %w", routes[i].Shard, err)
		}
		key = append(binary.AppendUvarint(key[:0], uint64(len(s.Prefix))), s.Prefix...)
		for _, x := range s.Excluded {
			key = append(binary.AppendUvarint(key, uint64(len(x))), x...)
		}
		g, ok := known[string(key)]
		if !ok {
			g = len(groups)
			known[string(key)] = g
			groups = append(groups, routeGroup{names: *s})
			cuts[s.Prefix] = true
			for _, x := range s.Excluded {
				cuts[x] = true
			}
		}
		groups[g].ranges = append(groups[g].ranges, hashRange{s.HashFirst, s.HashLast, routes[i].Shard})
	}
	return groups, slices.Sorted(maps.Keys(cuts)), nil
}

func checkRanges(ranges []hashRange) error {
	next, full := uint64(0), false
	for i, s := range ranges {
		if full || s.first < next {
			return fmt.Errorf("shards %d and %d both own hash %#x", ranges[i-1].shard, s.shard, s.first)
		}
		if s.first > next {
			return fmt.Errorf("no shard owns the hashes from %#x to %#x", next, s.first-1)
		}
		next, full = s.last+1, s.last == math.MaxUint64
	}
	if !full {
		return fmt.Errorf("no shard owns the hashes from %#x on", next)
	}
	return nil
}

// Generation returns the placement map generation passed to NewRouter.
func (r *Router) Generation() uint64 { return r.generation }

// Route returns the shard that owns the name. The second result is false only for a nil router.
func (r *Router) Route(name string) (ID, bool) {
	if r == nil {
		return 0, false
	}
	for _, n := range r.lengths {
		if n > len(name) {
			continue
		}
		ranges, ok := r.rangesByPrefix[name[:n]]
		if !ok {
			continue
		}
		h := HashName(name)
		i := sort.Search(len(ranges), func(i int) bool { return ranges[i].last >= h })
		return ranges[i].shard, true
	}
	return 0, false
}
