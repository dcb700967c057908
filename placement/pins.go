package placement

import (
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// SetPin says in which region the names of a prefix belong. Those that exist move
// there by migrations, which planners begin.
type SetPin struct {
	// Prefix is empty, or as a lock's name.
	Prefix string
	// Region has nodes.
	Region string
	// Fallbacks are other regions with nodes, at most MaxFallbacks; nil: those of an
	// existing pin stay, and where its home changes, the old one takes the place of the
	// new one among them.
	Fallbacks []string
	// Automatic: the cluster may choose another home by itself; nil: as it was.
	Automatic *bool
	// By is who asks, up to MaxLabelBytes; empty: the cluster itself. Reason is for
	// people, up to MaxReasonBytes.
	By, Reason string
}

// RemovePin lets the next shorter pin speak for the names of a prefix.
type RemovePin struct {
	Prefix string
}

func (SetPin) kind() Kind    { return KindSetPin }
func (RemovePin) kind() Kind { return KindRemovePin }

func (c SetPin) appendTo(dst []byte) []byte {
	dst = appendString(appendString(dst, c.Prefix), c.Region)
	dst = appendOptionalBool(appendOptionalStrings(dst, c.Fallbacks), c.Automatic)
	return appendString(appendString(dst, c.By), c.Reason)
}

func (c RemovePin) appendTo(dst []byte) []byte { return appendString(dst, c.Prefix) }

func (c SetPin) apply(m *mutableMap) (bool, error) {
	for i, region := range append([]string{c.Region}, c.Fallbacks...) {
		if field := [...]string{"region", "fallbacks"}[min(i, 1)]; !hasNodes(m.Map, region) {
			return false, &RuleError{field, fmt.Sprintf("must be a region that has nodes; %.64q has none", region)}
		}
	}
	at, known := slices.BinarySearchFunc(m.Pins, c.Prefix, func(p *placementv1.Pin, prefix string) int { return strings.Compare(p.Prefix, prefix) })
	if !known {
		m.Pins = slices.Insert(m.Pins, at, &placementv1.Pin{Prefix: c.Prefix, Region: c.Region})
	}
	was := m.Pins[at]
	if c.By == "" && was.Actor != "" && !was.Automatic {
		// The cluster may have decided before somebody set it.
		return false, &RuleError{"by", fmt.Sprintf("must say who asks: %s set the pin of %.64q, and did not let the cluster choose", was.Actor, c.Prefix)}
	}
	p := m.pin(c.Prefix)
	if i := slices.Index(p.Fallbacks, c.Region); i >= 0 {
		p.Fallbacks[i] = p.Region
	}
	if c.Fallbacks != nil {
		p.Fallbacks = slices.Clone(c.Fallbacks)
	}
	if c.Automatic != nil {
		p.Automatic = *c.Automatic
	}
	p.Region, p.Actor, p.Reason = c.Region, c.By, c.Reason
	return !known || !proto.Equal(was, p), validatePins(m.Map, nil)
}

func (c RemovePin) apply(m *mutableMap) (bool, error) {
	if c.Prefix == "" {
		return false, &RuleError{"prefix", "must not be empty: that pin says where all other names belong; set it to another region instead"}
	}
	if m.pin(c.Prefix) == nil {
		return false, &RuleError{"prefix", fmt.Sprintf("must be that of a pin; there is none for %.64q", c.Prefix)}
	}
	m.Pins = slices.DeleteFunc(m.Pins, func(p *placementv1.Pin) bool { return p.Prefix == c.Prefix })
	return true, nil
}

func hasNodes(m *placementv1.Map, region string) bool {
	return slices.ContainsFunc(m.Nodes, func(n *placementv1.Node) bool { return n.Region == region })
}

// validatePins checks all pins; with regions set, also that the homes are among them.
// Fall-backs may have lost their nodes since they were named.
func validatePins(m *placementv1.Map, regions map[string]bool) error {
	bad := func(field, format string, args ...any) error { return &RuleError{field, fmt.Sprintf(format, args...)} }
	if len(m.Pins) == 0 || m.Pins[0].GetPrefix() != "" {
		return bad("pins", "must begin with the empty prefix")
	}
	if len(m.Pins) > MaxPins {
		return bad("pins", "must be at most %d, they are %d: remove some, or pin a prefix that several have in common", MaxPins, len(m.Pins))
	}
	bytes := 0
	for i, p := range m.Pins {
		if i > 0 && p.GetPrefix() <= m.Pins[i-1].GetPrefix() {
			return bad("pins", "must be in strictly rising order of prefix")
		}
		if bytes += len(p.Prefix) + 1; bytes > MaxPinBytes {
			return bad("pins", "must have prefixes of at most %d bytes together: remove some, or pin shorter ones", MaxPinBytes)
		}
		if i > 0 && shard.ValidateName(p.Prefix) != nil {
			return bad("prefix", "must be empty, or at most %d bytes of UTF-8 without control characters, as names are", shard.MaxName)
		}
		if regions != nil && !regions[p.Region] {
			return bad("pins", "must name a region that has nodes; %q has none, and is the home of %q: set that pin to another one first", p.Region, p.Prefix)
		}
		if len(p.Fallbacks) > MaxFallbacks {
			return bad("fallbacks", "must be at most %d, not %d", MaxFallbacks, len(p.Fallbacks))
		}
		for j, region := range p.Fallbacks {
			if err := checkLabel("fallbacks", region, false); err != nil {
				return err
			}
			if region == p.Region || slices.Contains(p.Fallbacks[:j], region) {
				return bad("fallbacks", "must be different regions, and not the home of the names; %s is there twice", region)
			}
		}
		if err := CheckAuthor(p.Actor, p.Reason); err != nil {
			return err
		}
	}
	return nil
}
