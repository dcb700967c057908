package placement

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// mutableMap is a map that a command may change, while others read the one that
// it was made of. Both share nodes, shards, pins, operators, migrations and settings until
// the methods below copy one: a map has many shards, and a command touches one. To
// look without changing, use NodeByID, ShardByID and the like.
type mutableMap struct{ *placementv1.Map }

func edit(m *placementv1.Map) *mutableMap {
	next := &placementv1.Map{
		ClusterId:      m.ClusterId,
		Generation:     m.Generation,
		Nodes:          slices.Clone(m.Nodes),
		Shards:         slices.Clone(m.Shards),
		Pins:           slices.Clone(m.Pins),
		NextNodeId:     m.NextNodeId,
		NextShardId:    m.NextShardId,
		NextReplicaId:  m.NextReplicaId,
		Operators:      slices.Clone(m.Operators),
		NextOperatorId: m.NextOperatorId,
		Balance:        m.Balance,
		Migrations:     slices.Clone(m.Migrations),
	}
	next.ProtoReflect().SetUnknown(m.ProtoReflect().GetUnknown())
	return &mutableMap{next}
}

// node returns the node to change it, or nil.
func (m *mutableMap) node(id uint64) *placementv1.Node {
	return own(m.Nodes, func(n *placementv1.Node) bool { return n.Id == id })
}

// shard returns the shard to change it, or nil.
func (m *mutableMap) shard(id uint32) *placementv1.Shard {
	return own(m.Shards, func(s *placementv1.Shard) bool { return s.Id == id })
}

// pin returns the pin of a prefix to change it, or nil.
func (m *mutableMap) pin(prefix string) *placementv1.Pin {
	return own(m.Pins, func(p *placementv1.Pin) bool { return p.Prefix == prefix })
}

// operator returns the operator in progress to change it, or nil.
func (m *mutableMap) operator(id uint64) *placementv1.Operator {
	return own(m.Operators, func(o *placementv1.Operator) bool { return o.Id == id })
}

// migration returns the migration in progress to change it, or nil.
func (m *mutableMap) migration(id uint64) *placementv1.Migration {
	return own(m.Migrations, func(h *placementv1.Migration) bool { return h.Id == id })
}

// balance returns the settings to change them.
func (m *mutableMap) balance() *placementv1.Balance {
	if m.Balance == nil {
		m.Balance = new(placementv1.Balance)
	} else {
		m.Balance = proto.CloneOf(m.Balance)
	}
	return m.Balance
}

// own replaces the element found by a copy and returns that.
func own[M interface {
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
