package placement

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// mutableMap is a copy-on-write view of a published map. It shares all elements with the original until one
// of its methods clones one, because a command touches few of many shards. For read-only access use NodeByID,
// ShardByID and the like.
type mutableMap struct {
	*placementv1.Map
	// withoutProposer selects the rules for an entry that has no proposer; see the package comment.
	withoutProposer bool
}

func edit(m *placementv1.Map) *mutableMap {
	next := shallowCopy(m)
	next.Nodes, next.Shards, next.Pins = slices.Clone(m.Nodes), slices.Clone(m.Shards), slices.Clone(m.Pins)
	next.Operators, next.Migrations = slices.Clone(m.Operators), slices.Clone(m.Migrations)
	next.AbsentNodes = slices.Clone(m.AbsentNodes)
	return &mutableMap{Map: next}
}

// shallowCopy returns a message that shares the values of all its fields with m.
func shallowCopy[M proto.Message](m M) M {
	dst := m.ProtoReflect().New()
	for field, value := range m.ProtoReflect().Range {
		dst.Set(field, value)
	}
	dst.SetUnknown(m.ProtoReflect().GetUnknown())
	return dst.Interface().(M)
}

// node returns a mutable copy of the node, or nil.
func (m *mutableMap) node(id uint64) *placementv1.Node {
	return cloneElement(m.Nodes, func(n *placementv1.Node) bool { return n.Id == id })
}

// shard returns a mutable copy of the shard, or nil.
func (m *mutableMap) shard(id uint32) *placementv1.Shard {
	return cloneElement(m.Shards, func(s *placementv1.Shard) bool { return s.Id == id })
}

// pin returns a mutable copy of the prefix's pin, or nil.
func (m *mutableMap) pin(prefix string) *placementv1.Pin {
	return cloneElement(m.Pins, func(p *placementv1.Pin) bool { return p.Prefix == prefix })
}

// operator returns a mutable copy of the operator, or nil.
func (m *mutableMap) operator(id uint64) *placementv1.Operator {
	return cloneElement(m.Operators, func(o *placementv1.Operator) bool { return o.Id == id })
}

// migration returns a mutable copy of the migration, or nil.
func (m *mutableMap) migration(id uint64) *placementv1.Migration {
	return cloneElement(m.Migrations, func(h *placementv1.Migration) bool { return h.Id == id })
}

// cloneElement replaces the first matching element with a clone and returns the clone, or nil if none matches.
func cloneElement[M interface {
	proto.Message
	comparable
}](in []M, is func(M) bool) M {
	i := slices.IndexFunc(in, is)
	if i < 0 {
		var none M
		return none
	}
	in[i] = proto.CloneOf(in[i])
	return in[i]
}
