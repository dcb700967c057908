package placement

import (
	"cmp"
	"math"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// PinOf returns the pin with the longest prefix that matches name, or nil if m is nil.
func PinOf(m *placementv1.Map, name string) (best *placementv1.Pin) {
	for _, p := range m.GetPins() {
		if strings.HasPrefix(name, p.Prefix) && (best == nil || len(p.Prefix) > len(best.Prefix)) {
			best = p
		}
	}
	return best
}

// HomeOf returns the home region of name. The shard that currently owns name may be in another region.
func HomeOf(m *placementv1.Map, name string) string { return PinOf(m, name).GetRegion() }

// Misplaced is a set of names that a shard owns although their pin has another home region or survival goal.
type Misplaced struct {
	Shard uint32
	// Region is the home region according to Pin.
	Region string
	Names  []shard.Selector
	Pin    *placementv1.Pin
}

// MisplacedNames lists all misplaced names, sorted by shard and prefix. It is empty if and only if every name's owner
// has the Home of that name's pin.
func MisplacedNames(m *placementv1.Map) []Misplaced {
	var out []Misplaced
	x := NewMisplacedFinder(m)
	for _, s := range m.GetShards() {
		out = append(out, x.Of(s, func(string) bool { return true })...)
	}
	return out
}

// MisplacedFinder finds misplaced names shard by shard. It caches pin lookups, because most shards of a region own
// different hash ranges of the same prefixes.
type MisplacedFinder struct {
	m      *placementv1.Map
	pinned []shard.Selector // the names that each pin governs, indexed like m.Pins
	cache  map[string][]int // pin indexes, keyed by a shard's Home and a selector's prefixes
}

// NewMisplacedFinder returns a finder for m.
func NewMisplacedFinder(m *placementv1.Map) *MisplacedFinder {
	return &MisplacedFinder{m, pinnedNames(m), make(map[string][]int)}
}

// Of lists the misplaced names of shard s, sorted by prefix. It skips home regions for which the filter
// returns false.
func (x *MisplacedFinder) Of(s *placementv1.Shard, to func(region string) bool) []Misplaced {
	var out []Misplaced
	for _, owned := range Selectors(s) {
		for _, i := range x.pins(s, &owned) {
			p := x.m.Pins[i]
			if !to(p.Region) {
				continue
			}
			names, some := owned.Intersect(x.pinned[i])
			if !some {
				continue
			}
			at := slices.IndexFunc(out, func(o Misplaced) bool { return o.Pin == p })
			if at < 0 {
				at = len(out)
				out = append(out, Misplaced{Shard: s.Id, Region: p.Region, Pin: p})
			}
			out[at].Names = shard.With(out[at].Names, names)
		}
	}
	slices.SortFunc(out, func(a, b Misplaced) int { return strings.Compare(a.Pin.Prefix, b.Pin.Prefix) })
	return out
}

// pins returns the indexes of the pins with another Home that overlap the prefixes of s.
func (x *MisplacedFinder) pins(home Home, s *shard.Selector) []int {
	key := GoalName(home.GetSurvivesRegion()) + home.GetRegion() + "\x00" + s.Prefix + "\x00" +
		strings.Join(s.Excluded, "\x00") // pinned prefixes contain no NUL
	pins, ok := x.cache[key]
	if !ok {
		all := shard.Selector{Prefix: s.Prefix, Excluded: s.Excluded, HashLast: math.MaxUint64}
		for i, p := range x.m.Pins {
			if !SameHome(p, home) && all.Overlaps(x.pinned[i]) {
				pins = append(pins, i)
			}
		}
		x.cache[key] = pins
	}
	return pins
}

// MisplacedAmong is like [MisplacedNames], restricted to the given selector.
func MisplacedAmong(m *placementv1.Map, names shard.Selector) []Misplaced {
	out := MisplacedNames(m)
	for i := range out {
		var among []shard.Selector
		for _, s := range out[i].Names {
			if both, some := s.Intersect(names); some {
				among = append(among, both)
			}
		}
		out[i].Names = among
	}
	return slices.DeleteFunc(out, func(x Misplaced) bool { return len(x.Names) == 0 })
}

// NewlyMisplaced is like [MisplacedNames] for next, without the names that were already due to move to the same Home
// in m.
func NewlyMisplaced(m, next *placementv1.Map) []Misplaced {
	earlier := make(map[uint32][]Misplaced)
	for _, x := range MisplacedNames(m) {
		earlier[x.Shard] = append(earlier[x.Shard], x)
	}
	out := MisplacedNames(next)
	for i, x := range out {
		for _, old := range earlier[x.Shard] {
			if SameHome(old.Pin, x.Pin) && slices.ContainsFunc(old.Names, func(s shard.Selector) bool {
				return slices.ContainsFunc(out[i].Names, s.Overlaps)
			}) {
				out[i].Names = shard.WithoutAll(out[i].Names, old.Names)
			}
		}
	}
	return slices.DeleteFunc(out, func(x Misplaced) bool { return len(x.Names) == 0 })
}

// PinnedNames returns the names that the pin of prefix governs, or false if there is no such pin.
func PinnedNames(m *placementv1.Map, prefix string) (shard.Selector, bool) {
	i := slices.IndexFunc(m.GetPins(), func(p *placementv1.Pin) bool { return p.Prefix == prefix })
	if i < 0 {
		return shard.Selector{}, false
	}
	return pinnedNames(m)[i], true
}

// pinnedNames returns, for each pin, the names that match its prefix but no longer pin's.
func pinnedNames(m *placementv1.Map) []shard.Selector {
	out := make([]shard.Selector, len(m.GetPins()))
	for i, p := range m.GetPins() {
		s := shard.Selector{Prefix: p.Prefix, HashLast: math.MaxUint64}
		for _, longer := range m.Pins[i+1:] {
			if !strings.HasPrefix(longer.Prefix, p.Prefix) {
				break
			}
			if n := len(s.Excluded); n == 0 || !strings.HasPrefix(longer.Prefix, s.Excluded[n-1]) {
				s.Excluded = append(s.Excluded, longer.Prefix)
			}
		}
		out[i] = s
	}
	return out
}

// BelongTo reports whether all the given names are pinned to home.
func BelongTo(m *placementv1.Map, home Home, names []shard.Selector) bool {
	for i, pinned := range pinnedNames(m) {
		if !SameHome(m.Pins[i], home) && slices.ContainsFunc(names, pinned.Overlaps) {
			return false
		}
	}
	return true
}

// Destination is the shard that receives one hash range of the names rehomed to its region.
type Destination struct {
	Shard               uint32
	HashFirst, HashLast uint64
}

// DestinationsOf returns the destinations for the misplaced names of a pin, or none if they need a new shard. A pin
// that survives the loss of a region gets a shard of its own, so that it can change its home independently (M23).
func DestinationsOf(m *placementv1.Map, p *placementv1.Pin) []Destination {
	if !p.SurvivesRegion {
		return Destinations(m, p.Region)
	}
	names, _ := PinnedNames(m, p.Prefix)
	own := find(m.Shards, func(s *placementv1.Shard) bool { return SameHome(s, p) && OwnsOrMigrates(m, s, names) })
	if s := cmp.Or(own, SpareOf(m, AllRegions)); s != nil {
		return []Destination{{Shard: s.Id, HashLast: math.MaxUint64}}
	}
	return nil
}

// Destinations returns the destinations for names that migrate into a region: it divides the hash space evenly among
// the region's lock shards, in order of ID. Shards created for a migration already carry their own load, so
// they are used only if the region has no others.
func Destinations(m *placementv1.Map, region string) []Destination {
	var first, made []uint32
	for _, s := range m.GetShards() {
		switch {
		case Scope(s) != region:
		case s.BootstrapReplica == 0:
			first = append(first, s.Id)
		default:
			made = append(made, s.Id)
		}
	}
	if len(first) == 0 {
		first = made
	}
	dests := make([]Destination, len(first))
	for i, id := range first {
		dests[i].Shard = id
		dests[i].HashFirst, dests[i].HashLast = hashRange(i, len(first))
	}
	return dests
}

// Unreplicated reports whether the names of a pin depend on a single node, although the cluster has others.
func Unreplicated(m *placementv1.Map, p *placementv1.Pin) bool {
	return !p.SurvivesRegion && len(m.Nodes) > 1 && len(hostsOf(m, p.Region)) < 3
}
