package placement

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// PromotePin lets the names of a pin go on in another region, after shards that had them
// were lost for good with their region. The lost ones are not asked: the map alone
// decides, and each shard concerned gets an Assignment, by which it owns what the map
// says before it serves anybody again. What the lost shards knew of the names is gone.
//
// Nothing here can tell whether a shard is lost; whoever proposes it has looked.
type PromotePin struct {
	// Prefix is that of a pin.
	Prefix string
	// Region has nodes and a shard that takes part in no migration with a living one.
	Region string
	// From are the lost shards, of other regions.
	From []uint32
	// By and Reason are as in SetPin.
	By, Reason string
}

// Concerns reports whether a shard has some of the names, or a migration brings it some or
// takes some from it.
func Concerns(m *placementv1.Map, s *placementv1.Shard, names shard.Selector) bool {
	h := MigrationOf(m, s.Id)
	return slices.ContainsFunc(Selectors(s), names.Overlaps) || h != nil && slices.ContainsFunc(DecodeSelectors(h.Names), names.Overlaps)
}

// EndAssignment says that a shard goes by its assignment.
type EndAssignment struct {
	Shard      uint32
	Assignment uint64
}

func (PromotePin) kind() Kind    { return KindPromotePin }
func (EndAssignment) kind() Kind { return KindEndAssignment }

func (c PromotePin) appendTo(dst []byte) []byte {
	dst = binary.AppendUvarint(appendString(appendString(dst, c.Prefix), c.Region), uint64(len(c.From)))
	for _, id := range c.From {
		dst = binary.AppendUvarint(dst, uint64(id))
	}
	return appendString(appendString(dst, c.By), c.Reason)
}

func (c EndAssignment) appendTo(dst []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, uint64(c.Shard)), c.Assignment)
}

func (c PromotePin) apply(m *mutableMap) (bool, error) {
	names, known := PinnedNames(m.Map, c.Prefix)
	if !known {
		return false, &RuleError{"prefix", fmt.Sprintf("must be that of a pin; there is none for %.64q", c.Prefix)}
	}
	for _, id := range c.From {
		if s := ShardByID(m.Map, id); s == nil || id == 0 || s.Region == c.Region {
			return false, &RuleError{"from", fmt.Sprintf("must be lock shards of other regions than %.64q; %d is not", c.Region, id)}
		}
	}
	if _, err := (SetPin{Prefix: c.Prefix, Region: c.Region, By: c.By, Reason: c.Reason}).apply(m); err != nil {
		return false, err
	}
	id := max(1, m.NextOperatorId)
	m.NextOperatorId = id + 1
	assign := func(s, peer uint32) {
		m.shard(s).Assignment = &placementv1.Assignment{Id: id, Peer: peer}
		m.shard(s).Generation++
	}
	// What was on its way from or to a lost shard can't be settled: it is where the map
	// has it. But a living destination may have taken names in that the map does not know
	// of, and has renewed their holders until now. So it gets all that was meant for it.
	var full error
	m.Migrations = slices.DeleteFunc(m.Migrations, func(h *placementv1.Migration) bool {
		lost := slices.Contains(c.From, h.FromShard) || slices.Contains(c.From, h.ToShard)
		if lost {
			if !slices.Contains(c.From, h.ToShard) {
				_, err := m.give(h.FromShard, h.ToShard, DecodeSelectors(h.Names))
				full = cmp.Or(full, err)
			}
			assign(h.FromShard, h.ToShard)
			assign(h.ToShard, h.FromShard)
		}
		return lost
	})
	if full != nil {
		return false, full
	}
	homes := slices.DeleteFunc(Homes(m.Map, c.Region), func(h Home) bool { return MigrationOf(m.Map, h.Shard) != nil })
	if len(homes) == 0 {
		return false, &RuleError{"region", fmt.Sprintf("must have a shard that takes part in no migration; %s has none: wait, or pin other names there first", c.Region)}
	}
	for _, lost := range c.From {
		assign(lost, homes[0].Shard)
		for i, home := range homes {
			first, last := hashRange(i, len(homes))
			given, err := m.give(lost, home.Shard, SelectBetween([]shard.Selector{names}, first, last))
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

// give lets a shard own what another one has of the names, and tells whether that is
// anything.
func (m *mutableMap) give(from, to uint32, names []shard.Selector) (bool, error) {
	left, owns := Selectors(m.shard(from)), Selectors(m.shard(to))
	var gone []shard.Selector
	for _, has := range left {
		for _, s := range names {
			if part, some := has.Common(s); some {
				gone = append(gone, part)
			}
		}
	}
	for _, s := range gone {
		left, owns = shard.Without(left, s), shard.With(owns, s)
	}
	if len(owns) > MaxSelectors {
		return false, &RuleError{"region", fmt.Sprintf("must have room for the names; shard %d would own them in more than %d parts", to, MaxSelectors)}
	}
	m.shard(from).Owns, m.shard(to).Owns = EncodeSelectors(left), EncodeSelectors(owns)
	return len(gone) > 0, nil
}

func (c EndAssignment) apply(m *mutableMap) (bool, error) {
	s := m.shard(c.Shard)
	if s == nil {
		return false, &RuleError{"shard", fmt.Sprintf("must be a shard of the cluster; %d is not", c.Shard)}
	}
	if s.Assignment.GetId() != c.Assignment {
		return false, nil // it has another one since, or none
	}
	s.Assignment = nil
	return true, nil
}
