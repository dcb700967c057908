package placement

import (
	"cmp"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// QuorumLostAfter is how long a shard's replicas must have had no leader to count as without a quorum although a
// majority of the map's voters is reachable. During a replica move, the Raft group has other voters than the map.
const QuorumLostAfter = 30 * time.Second

// RecoverShard restarts a shard from one surviving replica after permanent quorum loss. The survivor becomes
// the only replica, under a new ID, so remnants of the old group cannot form a quorum with it and are
// destroyed once their nodes see this map.
//
// If the shard is in a migration, neither the survivor nor the map knows which names have moved. The restart then waits
// until the other shard has ended the migration and reported the names that it owns (M17). If that shard is recovered
// too, it restarts at once and reports what its survivor owned.
//
// The proposer must verify that the quorum is lost; the state machine cannot.
type RecoverShard struct {
	Shard uint32
	// Replica is the survivor's old ID.
	Replica uint64
}

func (c RecoverShard) apply(m *mutableMap) (bool, error) {
	s, mig := ShardByID(m.Map, c.Shard), MigrationOf(m.Map, c.Shard)
	if s == nil {
		return false, ruleErrorf("shard", "must be a shard of the cluster; %d is not", c.Shard)
	}
	r := ReplicaByID(s, c.Replica)
	switch {
	case len(s.Replicas) == 1 && c.Replica != 0 && s.Replicas[0].RecoveredFrom == c.Replica:
		return false, nil // already recovered
	case r == nil:
		return false, ruleErrorf("replica", "must belong to shard %d; %d does not", c.Shard, c.Replica)
	case mig != nil && mig.RecoveringShard == c.Shard:
		return false, nil // already waiting
	case mig != nil && mig.FromShard == c.Shard && m.dropUnusedDestination(mig):
		// No name has moved, and the destination's only voter may be among the lost nodes.
		m.endMigration(mig)
		mig = nil
	}
	s = m.shard(c.Shard)
	s.Replicas = []*placementv1.Replica{r}
	s.BootstrapReplica = 0 // the group must not be bootstrapped empty
	m.dropOperatorOf(c.Shard)
	if mig == nil || mig.RecoveringShard != 0 {
		m.restart(c.Shard)
	}
	if mig != nil {
		// A new ID voids the reports in flight, which may come from the lost replicas.
		mig = m.migration(mig.Id)
		mig.Id, mig.RecoveringShard = m.NextOperatorId, cmp.Or(mig.RecoveringShard, c.Shard)
		mig.CancelReason = CancelQuorumLost.With("shard %d is recovered from a single replica", mig.RecoveringShard)
		m.NextOperatorId++
		slices.SortFunc(m.Migrations, func(a, b *placementv1.Migration) int { return cmp.Compare(a.Id, b.Id) })
	}
	return true, nil
}

// restart replaces a shard's replicas by one that its node builds from the first of them, the survivor.
func (m *mutableMap) restart(id uint32) {
	s := m.shard(id)
	survivor := s.Replicas[0]
	s.Replicas = []*placementv1.Replica{{Id: m.NextReplicaId, Node: survivor.Node, RecoveredFrom: survivor.Id}}
	m.NextReplicaId++
	m.TokenLead += shard.RecoveryJump
	m.dropOperatorOf(id)
}

func (m *mutableMap) dropOperatorOf(id uint32) {
	m.Operators = slices.DeleteFunc(m.Operators, func(o *placementv1.Operator) bool { return o.Shard == id })
}

// LeadingShard returns the shard that advances a migration and reports its progress, and the other shard. The former
// is the source, unless the source is being recovered.
func LeadingShard(mig *placementv1.Migration) (leading, other uint32) {
	if mig.GetRecoveringShard() == mig.GetFromShard() {
		return mig.GetToShard(), mig.GetFromShard()
	}
	return mig.GetFromShard(), mig.GetToShard()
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
