package placement

import (
	"encoding/binary"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// RecoverShard lets one replica of a shard go on alone, after a majority of them was
// lost for good. It does so under a new id, as the shard's only replica: whatever is
// left of the old group has no member in common with the new one, can't vote with it,
// and is destroyed by the nodes that come to see this map. A migration of the shard is
// called off: it may have forgotten slices, whose numbers must not come again.
//
// Nothing here can tell whether a majority is lost; whoever proposes it has looked.
type RecoverShard struct {
	Shard uint32
	// Replica is the one that goes on, by its old id.
	Replica uint64
}

func (RecoverShard) kind() Kind { return KindRecoverShard }

func (c RecoverShard) appendTo(dst []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, uint64(c.Shard)), c.Replica)
}

func (c RecoverShard) apply(m *mutableMap) (bool, error) {
	s := ShardByID(m.Map, c.Shard)
	if s == nil {
		return false, &RuleError{"shard", fmt.Sprintf("must be a shard of the cluster; %d is not", c.Shard)}
	}
	if len(s.Replicas) == 1 && c.Replica != 0 && s.Replicas[0].RecoveredFrom == c.Replica {
		return false, nil // as was asked
	}
	r := ReplicaByID(s, c.Replica)
	if r == nil {
		return false, &RuleError{"replica", fmt.Sprintf("must be one of shard %d; %d is not", c.Shard, c.Replica)}
	}
	m.Operators = slices.DeleteFunc(m.Operators, func(o *placementv1.Operator) bool { return o.Shard == c.Shard })
	if h := MigrationOf(m.Map, c.Shard); h != nil && h.CancelReason == "" {
		m.migration(h.Id).CancelReason = fmt.Sprintf("shard %d lost its majority", c.Shard)
	}
	s = m.shard(c.Shard)
	s.Replicas = []*placementv1.Replica{{Id: m.NextReplicaId, Node: r.Node, RecoveredFrom: r.Id}}
	s.BootstrapReplica = 0 // it does not begin empty
	m.NextReplicaId++
	return true, nil
}

// What a lost majority of the meta shard may have counted beyond the newest map that
// is left. Maps of that time must never count as newer, and no id may be given twice.
const (
	lostSteps = 1 << 20
	lostIDs   = 1 << 10
)

// RecoverMeta returns the map with which one replica of the meta shard goes on alone.
// There is nobody to agree on it: it is made on that replica's node, from the newest
// map that any node has.
func RecoverMeta(m *placementv1.Map, replica uint64) (*placementv1.Map, error) {
	next := edit(m)
	next.Generation += lostSteps
	next.NextNodeId += lostIDs
	next.NextShardId += lostIDs
	next.NextOperatorId += lostSteps
	next.NextReplicaId += lostSteps
	if _, err := (RecoverShard{Replica: replica}).apply(next); err != nil {
		return nil, err
	}
	return next.Map, Validate(next.Map)
}
