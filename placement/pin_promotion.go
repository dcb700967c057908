package placement

import (
	"cmp"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// OwnsOrMigrates reports whether shard s owns, or takes part in a migration of, any of the given names.
func OwnsOrMigrates(m *placementv1.Map, s *placementv1.Shard, names shard.Selector) bool {
	mig := MigrationOf(m, s.Id)
	return slices.ContainsFunc(Selectors(s), names.Overlaps) ||
		mig != nil && slices.ContainsFunc(DecodeSelectors(mig.Names), names.Overlaps)
}

func (m *mutableMap) addFirstShard(c *placementv1.AddFirstShardCommand) (bool, error) {
	if n := NodeByID(m.Map, c.Node); n != nil && len(Destinations(m.Map, n.Region)) > 0 {
		return false, nil
	}
	_, err := m.addShard(c.Node, false)
	return err == nil, err
}

// ReadyForPromotion reports whether the region has a shard that owns names, or that has enough voters to receive some.
func ReadyForPromotion(m *placementv1.Map, region string) bool {
	return slices.ContainsFunc(m.Shards[1:], func(s *placementv1.Shard) bool {
		return Scope(s) == region && (len(s.Owns) > 0 || voters(s) >= min(3, RegionSpread(m, region).Replicas))
	})
}

// promotePin reassigns a pin's names to another region after their shards were permanently lost. The lost
// shards are not consulted, and their holds and waits on these names are discarded. Each affected shard gets
// an Assignment, which it must apply before it serves requests again.
func (m *mutableMap) promotePin(c *placementv1.PromotePinCommand) (bool, error) {
	q := cmp.Or(c.Request, new(placementv1.PromotePinRequest))
	names, known := PinnedNames(m.Map, q.Prefix)
	if !known {
		return false, ruleErrorf("prefix", "must match an existing pin; there is none for %.64q", q.Prefix)
	}
	for _, id := range c.FromShards {
		if s := ShardByID(m.Map, id); Scope(s) == AllRegions || s.Region == q.Region {
			return false, ruleErrorf("from", "must be lock shards of other regions than %.64q; %d is not", q.Region, id)
		}
	}
	pin := &placementv1.SetPinRequest{Prefix: q.Prefix, Region: q.Region, Actor: q.Actor, Reason: q.Reason}
	if _, err := m.setPin(pin); err != nil {
		return false, err
	}
	id := max(1, m.NextOperatorId)
	m.NextOperatorId = id + 1
	m.raiseTokenMark(c.Bound, c.UnixUs, blindJump)
	assign := func(s, peer uint32) {
		m.shard(s).Assignment = &placementv1.Assignment{Id: id, Peer: peer}
		m.shard(s).Generation++
	}
	// A migration to or from a lost shard cannot finish, so it is dropped and ownership stays as the map
	// records it. A surviving destination, however, receives all names of the migration: it may have imported
	// more than the map shows, and still be renewing the leases of their holders.
	for _, mig := range slices.Clone(m.Migrations) {
		if !slices.Contains(c.FromShards, mig.FromShard) && !slices.Contains(c.FromShards, mig.ToShard) {
			continue
		}
		if ShardByID(m.Map, mig.ToShard).SurvivesRegion && m.dropUnusedDestination(mig) {
			m.endMigration(mig) // no name has moved, and the only voter may have been in the lost region
			continue
		}
		if !slices.Contains(c.FromShards, mig.ToShard) {
			if _, err := m.reassign(mig.FromShard, mig.ToShard, DecodeSelectors(mig.Names)); err != nil {
				return false, err
			}
		}
		assign(mig.FromShard, mig.ToShard)
		assign(mig.ToShard, mig.FromShard)
		m.endMigration(mig)
	}
	dests := slices.DeleteFunc(Destinations(m.Map, q.Region), func(h Destination) bool {
		return MigrationOf(m.Map, h.Shard) != nil
	})
	if len(dests) == 0 {
		return false, ruleErrorf("region", "must have a shard that takes part in no migration; %s has none: wait "+
			"for a migration to finish, or cancel one", q.Region)
	}
	// A map that was recovered after the loss can lack migrations within the region. Any of its shards may then have
	// the names, and must drop them if it returns.
	for _, s := range m.Shards[1:] {
		inLostRegion := func(id uint32) bool { return ShardByID(m.Map, id).Region == Scope(s) }
		if slices.ContainsFunc(c.FromShards, inLostRegion) && MigrationOf(m.Map, s.Id) == nil {
			assign(s.Id, dests[0].Shard)
		}
	}
	for _, lost := range c.FromShards {
		for i, dest := range dests {
			first, last := hashRange(i, len(dests))
			given, err := m.reassign(lost, dest.Shard, SelectBetween([]shard.Selector{names}, first, last))
			if err != nil {
				return false, err
			}
			if given {
				assign(dest.Shard, lost)
			}
		}
	}
	return true, nil
}

// reassign gives the destination shard those of the names that the source shard owns, and reports whether
// there were any.
func (m *mutableMap) reassign(from, to uint32, names []shard.Selector) (bool, error) {
	left, owns := Selectors(m.shard(from)), Selectors(m.shard(to))
	var gone []shard.Selector
	for _, has := range left {
		for _, s := range names {
			if part, some := has.Intersect(s); some {
				gone = append(gone, part)
			}
		}
	}
	for _, s := range gone {
		left, owns = shard.Without(left, s), shard.With(owns, s)
	}
	if len(owns) > MaxSelectors {
		return false, ruleErrorf("region", "cannot take the names: shard %d would own more than %d selectors",
			to, MaxSelectors)
	}
	m.shard(from).Owns, m.shard(to).Owns = EncodeSelectors(left), EncodeSelectors(owns)
	return len(gone) > 0, nil
}

func (m *mutableMap) endAssignment(c *placementv1.EndAssignmentCommand) (bool, error) {
	s := m.shard(c.Shard)
	if s == nil {
		return false, ruleErrorf("shard", "must be a shard of the cluster; %d is not", c.Shard)
	}
	if s.Assignment.GetId() != c.Assignment {
		return false, nil // superseded or already ended
	}
	s.Assignment = nil
	return true, nil
}
