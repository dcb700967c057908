package placement

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// PromotePin reassigns a pin's names to another region after their shards were permanently lost. The lost
// shards are not consulted, and their holds and waits on these names are discarded. Each affected shard gets
// an Assignment, which it must apply before it serves requests again.
//
// The proposer must verify that the shards are lost; the state machine cannot.
type PromotePin struct {
	// Prefix identifies an existing pin.
	Prefix string
	// Region is the new home region. At least one of its shards must be free to receive the names: in no
	// migration, or only in one with a lost shard.
	Region string
	// From lists the lost shards, which must be outside Region.
	From []uint32
	// Actor and Reason are as in SetPin.
	Actor, Reason string
}

// OwnsOrMigrates reports whether shard s owns, or takes part in a migration of, any of the given names.
func OwnsOrMigrates(m *placementv1.Map, s *placementv1.Shard, names shard.Selector) bool {
	mig := MigrationOf(m, s.Id)
	return slices.ContainsFunc(Selectors(s), names.Overlaps) ||
		mig != nil && slices.ContainsFunc(DecodeSelectors(mig.Names), names.Overlaps)
}

// EndAssignment records that a shard has applied its assignment.
type EndAssignment struct {
	Shard      uint32
	Assignment uint64
}

func (c PromotePin) apply(m *mutableMap) (bool, error) {
	names, known := PinnedNames(m.Map, c.Prefix)
	if !known {
		return false, ruleErrorf("prefix", "must match an existing pin; there is none for %.64q", c.Prefix)
	}
	for _, id := range c.From {
		if s := ShardByID(m.Map, id); s == nil || id == 0 || s.Region == c.Region {
			return false, ruleErrorf("from", "must be lock shards of other regions than %.64q; %d is not", c.Region, id)
		}
	}
	if _, err := (SetPin{Prefix: c.Prefix, Region: c.Region, Actor: c.Actor, Reason: c.Reason}).apply(m); err != nil {
		return false, err
	}
	id := max(1, m.NextOperatorId)
	m.NextOperatorId = id + 1
	m.TokenLead += shard.AssignTokenJump
	assign := func(s, peer uint32) {
		m.shard(s).Assignment = &placementv1.Assignment{Id: id, Peer: peer}
		m.shard(s).Generation++
	}
	// A migration to or from a lost shard cannot finish, so it is dropped and ownership stays as the map
	// records it. A surviving destination, however, receives all names of the migration: it may have imported
	// more than the map shows, and still be renewing the leases of their holders.
	for _, mig := range slices.Clone(m.Migrations) {
		if !slices.Contains(c.From, mig.FromShard) && !slices.Contains(c.From, mig.ToShard) {
			continue
		}
		if !slices.Contains(c.From, mig.ToShard) {
			if _, err := m.reassign(mig.FromShard, mig.ToShard, DecodeSelectors(mig.Names)); err != nil {
				return false, err
			}
		}
		assign(mig.FromShard, mig.ToShard)
		assign(mig.ToShard, mig.FromShard)
		m.endMigration(mig)
	}
	homes := slices.DeleteFunc(Homes(m.Map, c.Region), func(h Home) bool { return MigrationOf(m.Map, h.Shard) != nil })
	if len(homes) == 0 {
		return false, ruleErrorf("region", "must have a shard that takes part in no migration; %s has none: wait "+
			"for a migration to finish, or pin other names there first", c.Region)
	}
	// A map that was recovered after the loss can lack migrations within the region. Any of its shards may then have
	// the names, and must drop them if it returns.
	for _, s := range m.Shards[1:] {
		inLostRegion := func(id uint32) bool { return ShardByID(m.Map, id).Region == s.Region }
		if slices.ContainsFunc(c.From, inLostRegion) && MigrationOf(m.Map, s.Id) == nil {
			assign(s.Id, homes[0].Shard)
		}
	}
	for _, lost := range c.From {
		for i, home := range homes {
			first, last := hashRange(i, len(homes))
			given, err := m.reassign(lost, home.Shard, SelectBetween([]shard.Selector{names}, first, last))
			if err != nil {
				return false, err
			}
			if given {
				assign(home.Shard, lost)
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

func (c EndAssignment) apply(m *mutableMap) (bool, error) {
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
