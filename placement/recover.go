package placement

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// RecoverShard restarts a shard from one surviving replica after permanent quorum loss. The survivor becomes
// the only replica, under a new ID, so remnants of the old group cannot form a quorum with it and are
// destroyed once their nodes see this map. The shard's migration is canceled, because the survivor may have
// missed spans and would reuse their numbers.
//
// The proposer must verify that the quorum is lost; the state machine cannot.
type RecoverShard struct {
	Shard uint32
	// Replica is the survivor's old ID.
	Replica uint64
}

func (c RecoverShard) apply(m *mutableMap) (bool, error) {
	s := ShardByID(m.Map, c.Shard)
	if s == nil {
		return false, ruleErrorf("shard", "must be a shard of the cluster; %d is not", c.Shard)
	}
	if len(s.Replicas) == 1 && c.Replica != 0 && s.Replicas[0].RecoveredFrom == c.Replica {
		return false, nil // already recovered
	}
	r := ReplicaByID(s, c.Replica)
	if r == nil {
		return false, ruleErrorf("replica", "must belong to shard %d; %d does not", c.Shard, c.Replica)
	}
	m.Operators = slices.DeleteFunc(m.Operators, func(o *placementv1.Operator) bool { return o.Shard == c.Shard })
	if h := MigrationOf(m.Map, c.Shard); h != nil && h.CancelReason == "" {
		m.migration(h.Id).CancelReason = CancelQuorumLost.With("shard %d was recovered from a single replica", c.Shard)
	}
	s = m.shard(c.Shard)
	s.Replicas = []*placementv1.Replica{{Id: m.NextReplicaId, Node: r.Node, RecoveredFrom: r.Id}}
	s.BootstrapReplica = 0 // the group must not be bootstrapped empty
	m.NextReplicaId++
	m.TokenLead += shard.RecoveryJump
	return true, nil
}

// The lost quorum of the meta shard may have advanced its counters beyond the newest surviving map. Recovery
// skips ahead by these margins, so that no lost map appears newer and no ID is reused.
const (
	recoveryCounterGap = 1 << 20
	recoveryIDGap      = 1 << 10
)

// RecoverMeta returns the map with which one surviving replica restarts the meta shard. Without a quorum it
// cannot be proposed: the survivor's node computes it from the newest map that any node has.
func RecoverMeta(m *placementv1.Map, replica uint64) (*placementv1.Map, error) {
	if err := CheckVersion(m); err != nil {
		return nil, err
	}
	next := edit(m)
	next.Generation += recoveryCounterGap
	next.NextNodeId += recoveryIDGap
	next.NextShardId += recoveryIDGap
	next.NextOperatorId += recoveryCounterGap
	next.NextReplicaId += recoveryCounterGap
	if _, err := (RecoverShard{Replica: replica}).apply(next); err != nil {
		return nil, err
	}
	return next.Map, Validate(next.Map)
}
