package placement

import (
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// setPin sets the home region and the survival goal of a prefix. The planner then migrates the names, even if an
// earlier attempt was blocked.
func (m *mutableMap) setPin(c *placementv1.SetPinRequest) (bool, error) {
	changed, err := m.putPin(c)
	if err != nil {
		return false, err
	}
	return changed, validatePins(m.Map, nil)
}

// putPin is setPin without the validation of the resulting pins.
func (m *mutableMap) putPin(c *placementv1.SetPinRequest) (bool, error) {
	for i, region := range append([]string{c.Region}, c.Fallbacks.GetRegions()...) {
		if field := [...]string{"region", "fallbacks"}[min(i, 1)]; !hasNodes(m.Map, region) {
			return false, ruleErrorf(field, "must be a region that has nodes; %.64q has none", region)
		}
	}
	survivesRegion := PinOf(m.Map, c.Prefix).SurvivesRegion
	if c.SurvivesRegion != nil && *c.SurvivesRegion != survivesRegion {
		survivesRegion = *c.SurvivesRegion
		if err := checkRegionCount(m.Map); err != nil && survivesRegion {
			return false, err
		}
	}
	at, known := slices.BinarySearchFunc(m.Pins, c.Prefix, func(p *placementv1.Pin, prefix string) int {
		return strings.Compare(p.Prefix, prefix)
	})
	if !known {
		m.Pins = slices.Insert(m.Pins, at, &placementv1.Pin{Prefix: c.Prefix, Region: c.Region})
	}
	old := m.Pins[at]
	if c.Actor == "" && old.Actor != "" && !old.Automatic {
		// The balancer's proposal may have raced with an admin's.
		return false, ruleErrorf("actor", "is required: %s set the pin of %.64q and did not allow automatic changes",
			old.Actor, c.Prefix)
	}
	p := m.pin(c.Prefix)
	p.SurvivesRegion = survivesRegion
	if survivesRegion {
		p.Fallbacks, p.Automatic = nil, false
	}
	if i := slices.Index(p.Fallbacks, c.Region); i >= 0 {
		p.Fallbacks[i] = p.Region
	}
	if c.Fallbacks != nil {
		p.Fallbacks = slices.Clone(c.Fallbacks.Regions)
	}
	if c.Automatic != nil {
		p.Automatic = *c.Automatic
	}
	p.Region, p.Actor, p.Reason, p.BlockedReason = c.Region, c.Actor, c.Reason, ""
	return !known || !proto.Equal(old, p), nil
}

func (m *mutableMap) removePin(c *placementv1.RemovePinRequest) (bool, error) {
	if c.Prefix == "" {
		return false, &RuleError{
			"prefix", "must not be empty: the default pin cannot be removed; set it to another region instead",
		}
	}
	if m.pin(c.Prefix) == nil {
		return false, ruleErrorf("prefix", "must match an existing pin; there is none for %.64q", c.Prefix)
	}
	m.Pins = slices.DeleteFunc(m.Pins, func(p *placementv1.Pin) bool { return p.Prefix == c.Prefix })
	return true, nil
}

// blockPins records the cancel reason of mig, which may be nil, in the pins whose names it failed to rehome.
func (m *mutableMap) blockPins(mig *placementv1.Migration) {
	if mig.GetKind() != placementv1.MigrationKind_MIGRATION_KIND_HOME {
		return
	}
	left := DecodeSelectors(mig.Names)
	to := ShardByID(m.Map, mig.ToShard)
	for _, moved := range Selectors(to) {
		left = shard.Without(left, moved)
	}
	for _, p := range m.Pins {
		names, _ := PinnedNames(m.Map, p.Prefix)
		if SameHome(p, to) && slices.ContainsFunc(left, names.Overlaps) {
			m.pin(p.Prefix).BlockedReason = mig.CancelReason
		}
	}
}

func hasNodes(m *placementv1.Map, region string) bool {
	return slices.ContainsFunc(m.Nodes, func(n *placementv1.Node) bool { return n.Region == region })
}

// validatePins checks all pins and, if regions is not nil, that their home regions are in it. Fallback
// regions are allowed to have lost their nodes.
func validatePins(m *placementv1.Map, regions map[string]bool) error {
	if len(m.Pins) == 0 || m.Pins[0].GetPrefix() != "" {
		return ruleErrorf("pins", "must begin with the empty prefix")
	}
	if len(m.Pins) > MaxPins {
		return ruleErrorf("pins", "must be at most %d, got %d: remove some, or pin a prefix that several "+
			"have in common", MaxPins, len(m.Pins))
	}
	bytes := 0
	for i, p := range m.Pins {
		if i > 0 && p.GetPrefix() <= m.Pins[i-1].GetPrefix() {
			return ruleErrorf("pins", "must be strictly sorted by prefix")
		}
		bytes += len(p.Prefix) + 1
		if bytes > MaxPinBytes {
			return ruleErrorf("pins", "must have prefixes of at most %d bytes in total: remove some pins or use "+
				"shorter prefixes", MaxPinBytes)
		}
		if i > 0 && shard.ValidateName(p.Prefix) != nil {
			return ruleErrorf("prefix", "must be empty, or at most %d bytes of UTF-8 without control characters",
				shard.MaxName)
		}
		if regions != nil && !regions[p.Region] {
			return ruleErrorf("pins", "must name a region that has nodes; %q has none but is the home of prefix %q: "+
				"pin that prefix to another region first", p.Region, p.Prefix)
		}
		if p.SurvivesRegion && (p.Automatic || len(p.Fallbacks) > 0) {
			return ruleErrorf("survive", "must be zone for a pin that is automatic or has fallback regions")
		}
		if len(p.Fallbacks) > MaxFallbacks {
			return ruleErrorf("fallbacks", "must be at most %d, not %d", MaxFallbacks, len(p.Fallbacks))
		}
		for j, region := range p.Fallbacks {
			if err := checkLabel("fallbacks", region, false); err != nil {
				return err
			}
			if region == p.Region || slices.Contains(p.Fallbacks[:j], region) {
				return ruleErrorf("fallbacks", "must be different regions and not the home region; %s appears twice",
					region)
			}
		}
		if err := CheckActor(p.Actor, p.Reason); err != nil {
			return err
		}
	}
	return nil
}
