package placement

import (
	"math"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// PinOf returns the pin that speaks for a name: that with the longest prefix. nil:
// there is no map.
func PinOf(m *placementv1.Map, name string) (best *placementv1.Pin) {
	for _, p := range m.GetPins() {
		if strings.HasPrefix(name, p.Prefix) && (best == nil || len(p.Prefix) > len(best.Prefix)) {
			best = p
		}
	}
	return best
}

// HomeOf returns the region in which a name belongs. Whether it is there already is
// for the shards to say.
func HomeOf(m *placementv1.Map, name string) string { return PinOf(m, name).GetRegion() }

// Stray says that a shard has names that belong elsewhere.
type Stray struct {
	Shard uint32
	// Region is where the names belong, by Pin.
	Region string
	Names  []shard.Selector
	Pin    *placementv1.Pin
}

// Astray lists all names that are not in the region where they belong, by the map, in
// order of shard and then of prefix. It is empty exactly if every name's owner is in
// HomeOf that name.
func Astray(m *placementv1.Map) []Stray {
	var out []Stray
	x := NewStrays(m)
	for _, s := range m.GetShards() {
		out = append(out, x.Of(s, func(string) bool { return true })...)
	}
	return out
}

// Strays finds what is astray, shard by shard. It remembers what shards have in common:
// most of a region own a part of the same names.
type Strays struct {
	m      *placementv1.Map
	pinned []shard.Selector // by pin
	known  map[string][]int // pins by region and selector, whatever its hashes
}

// NewStrays looks for them in a map.
func NewStrays(m *placementv1.Map) *Strays {
	return &Strays{m, pinnedNames(m), make(map[string][]int)}
}

// Of lists what of a shard's names belongs in regions for which to holds, in order of
// prefix.
func (x *Strays) Of(s *placementv1.Shard, to func(region string) bool) []Stray {
	var out []Stray
	for _, owned := range Selectors(s) {
		for _, i := range x.pins(s.Region, &owned) {
			p := x.m.Pins[i]
			if !to(p.Region) {
				continue
			}
			names, some := owned.Common(x.pinned[i])
			if !some {
				continue
			}
			at := slices.IndexFunc(out, func(o Stray) bool { return o.Pin == p })
			if at < 0 {
				at = len(out)
				out = append(out, Stray{Shard: s.Id, Region: p.Region, Pin: p})
			}
			out[at].Names = shard.With(out[at].Names, names)
		}
	}
	slices.SortFunc(out, func(a, b Stray) int { return strings.Compare(a.Pin.Prefix, b.Pin.Prefix) })
	return out
}

// pins returns the pins of other regions that speak for something in a selector.
func (x *Strays) pins(region string, s *shard.Selector) []int {
	key := appendString(appendString(nil, region), s.Prefix)
	for _, e := range s.Excluded {
		key = appendString(key, e)
	}
	pins, ok := x.known[string(key)]
	if !ok {
		all := shard.Selector{Prefix: s.Prefix, Excluded: s.Excluded, HashLast: math.MaxUint64}
		for i, p := range x.m.Pins {
			if p.Region != region && all.Overlaps(x.pinned[i]) {
				pins = append(pins, i)
			}
		}
		x.known[string(key)] = pins
	}
	return pins
}

// AstrayAmong lists what of some names is astray.
func AstrayAmong(m *placementv1.Map, names shard.Selector) []Stray {
	out := Astray(m)
	for i := range out {
		var among []shard.Selector
		for _, s := range out[i].Names {
			if both, some := s.Common(names); some {
				among = append(among, both)
			}
		}
		out[i].Names = among
	}
	return slices.DeleteFunc(out, func(x Stray) bool { return len(x.Names) == 0 })
}

// PinnedNames returns the names for which the pin of a prefix speaks. false: there is
// no such pin.
func PinnedNames(m *placementv1.Map, prefix string) (shard.Selector, bool) {
	i := slices.IndexFunc(m.GetPins(), func(p *placementv1.Pin) bool { return p.Prefix == prefix })
	if i < 0 {
		return shard.Selector{}, false
	}
	return pinnedNames(m)[i], true
}

// pinnedNames returns for each pin the names for which it speaks.
func pinnedNames(m *placementv1.Map) []shard.Selector {
	out := make([]shard.Selector, len(m.GetPins()))
	for i, p := range m.GetPins() {
		s := shard.Selector{Prefix: p.Prefix, HashLast: math.MaxUint64}
		for _, longer := range m.Pins[i+1:] {
			if mutantGreedyPin || !strings.HasPrefix(longer.Prefix, p.Prefix) {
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

// BelongTo reports whether all the names have their home in the region, by the pins.
func BelongTo(m *placementv1.Map, region string, names []shard.Selector) bool {
	for i, pinned := range pinnedNames(m) {
		if m.Pins[i].Region != region && slices.ContainsFunc(names, pinned.Overlaps) {
			return false
		}
	}
	return true
}

// Home is a shard of a region with the hashes for which it takes names in that come
// there.
type Home struct {
	Shard               uint32
	HashFirst, HashLast uint64
}

// Homes says where names go that come to a region: its lock shards share the hashes
// evenly, in order of id. Those that were made for some names or other have their load
// from elsewhere; they are asked only where there are no others.
func Homes(m *placementv1.Map, region string) []Home {
	var first, made []uint32
	for _, s := range m.GetShards() {
		switch {
		case s.Id == 0 || s.Region != region:
		case s.BootstrapReplica == 0:
			first = append(first, s.Id)
		default:
			made = append(made, s.Id)
		}
	}
	if len(first) == 0 {
		first = made
	}
	homes := make([]Home, len(first))
	for i, id := range first {
		homes[i].Shard = id
		homes[i].HashFirst, homes[i].HashLast = hashRange(i, len(first))
	}
	return homes
}
