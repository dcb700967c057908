package locality

import (
	"sort"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Pins finds the pin that speaks for a name, and the prefix by which the name is
// counted, fast enough to do it for every acquire. Safe for concurrent use.
type Pins struct {
	pins []*placementv1.Pin
	// within is the longest other pin that each pin begins with; -1: none.
	within []int
}

// NewPins takes the pins of a map: in order of prefix, the empty one first.
func NewPins(pins []*placementv1.Pin) *Pins {
	p := &Pins{pins: pins, within: make([]int, len(pins))}
	for i := range pins {
		j := i - 1
		for j >= 0 && !strings.HasPrefix(pins[i].Prefix, pins[j].Prefix) {
			j = p.within[j]
		}
		p.within[i] = j
	}
	return p
}

// Of returns the pin with the longest prefix that the name begins with; nil: there
// are no pins.
func (p *Pins) Of(name string) *placementv1.Pin {
	// Whatever lies between a prefix of the name and the name begins with that prefix.
	// So the last pin that is not behind the name begins with the one that is looked for.
	i := sort.Search(len(p.pins), func(i int) bool { return p.pins[i].Prefix > name }) - 1
	for i >= 0 && !strings.HasPrefix(name, p.pins[i].Prefix) {
		i = p.within[i]
	}
	if i < 0 {
		return nil
	}
	return p.pins[i]
}

// Prefix returns the prefix by which a name is counted (C1): the name up to its first
// slash, or its pin if that is longer; empty for names that have neither. It may share
// the name's memory.
func (p *Pins) Prefix(name string) string {
	first := name[:strings.IndexByte(name, '/')+1]
	if pin := p.Of(name).GetPrefix(); len(pin) > len(first) {
		return pin
	}
	return first
}
