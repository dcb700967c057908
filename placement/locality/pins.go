package locality

import (
	"sort"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// Pins is a longest-prefix index of pins, fast enough to query on every acquire. It is safe for concurrent
// use.
type Pins struct {
	pins []*placementv1.Pin
	// parent holds, for each pin, the index of the longest pin that is a proper prefix of it, or -1.
	parent []int
}

// NewPins indexes the pins of a map, which must be sorted by prefix.
func NewPins(pins []*placementv1.Pin) *Pins {
	p := &Pins{pins: pins, parent: make([]int, len(pins))}
	for i := range pins {
		j := i - 1
		for j >= 0 && !strings.HasPrefix(pins[i].Prefix, pins[j].Prefix) {
			j = p.parent[j]
		}
		p.parent[i] = j
	}
	return p
}

// Of returns the pin with the longest prefix that matches name, or nil if there is none.
func (p *Pins) Of(name string) *placementv1.Pin {
	// Every string that sorts between a prefix of name and name itself starts with that prefix. The match is
	// therefore the last pin <= name or one of its ancestors.
	i := sort.Search(len(p.pins), func(i int) bool { return p.pins[i].Prefix > name }) - 1
	for i >= 0 && !strings.HasPrefix(name, p.pins[i].Prefix) {
		i = p.parent[i]
	}
	if i < 0 {
		return nil
	}
	return p.pins[i]
}

// Prefix returns the prefix under which name is counted (LC1): name through its first slash, or its pin's
// prefix if that is longer. The result may be empty and may alias name.
func (p *Pins) Prefix(name string) string {
	first := name[:strings.IndexByte(name, '/')+1]
	if pin := p.Of(name).GetPrefix(); len(pin) > len(first) {
		return pin
	}
	return first
}
