package placement

import (
	"cmp"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
)

// QuorumLostAfter is how long a shard's replicas must have had no leader to count as without a quorum although a
// majority of the map's voters is reachable. During a replica move, the Raft group has other voters than the map.
const QuorumLostAfter = 30 * time.Second

// Recovered reports whether the shard has been restarted from the given survivor.
func Recovered(m *placementv1.Map, shard uint32, survivor uint64) bool {
	return survivor != 0 && slices.ContainsFunc(ShardByID(m, shard).GetReplicas(), func(r *placementv1.Replica) bool {
		return r.RecoveredFrom == survivor
	})
}

// recoverShard restarts a shard from one surviving replica after permanent quorum loss. The survivor becomes
// the only replica, under a new ID, so remnants of the old group cannot form a quorum with it and are
// destroyed once their nodes see this map.
//
// If the shard is in a migration, neither the survivor nor the map knows which names have moved. The restart then waits
// until the other shard has ended the migration and reported the names that it owns (M17). If that shard is recovered
// too, it restarts at once and reports what its survivor owned.
func (m *mutableMap) recoverShard(c *placementv1.RecoverShardCommand) (bool, error) {
	s, mig := ShardByID(m.Map, c.Shard), MigrationOf(m.Map, c.Shard)
	if s == nil {
		return false, ruleErrorf("shard", "must be a shard of the cluster; %d is not", c.Shard)
	}
	r := ReplicaByID(s, c.Replica)
	switch {
	case Recovered(m.Map, c.Shard, c.Replica):
		return false, nil
	case r == nil:
		return false, ruleErrorf("replica", "must belong to shard %d; %d does not", c.Shard, c.Replica)
	case mig != nil && mig.RecoveringShard == c.Shard:
		return false, nil // already waiting
	case mig != nil && mig.FromShard == c.Shard && m.dropUnusedDestination(mig):
		// No name has moved, and the destination's only voter may be among the lost nodes.
		m.endMigration(mig)
		mig = nil
	}
	m.raiseTokenMark(c.Bound, c.UnixUs, blindRecoveryJump)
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
// cannot be proposed: the survivor's node computes it from the newest map that any node has. id must be a random number
// other than 0, which distinguishes this recovery from any other of the same map.
func RecoverMeta(m *placementv1.Map, replica, id uint64, now time.Time) (*placementv1.Map, error) {
	if err := CheckVersion(m); err != nil {
		return nil, err
	}
	next := edit(m)
	next.Generation += recoveryCounterGap
	if VersionOf(m) >= limit.Version { // a shard may have applied a change that the recovery loses
		next.LimitsGeneration = next.Generation
	}
	next.NextNodeId += recoveryIDGap
	next.NextShardId += recoveryIDGap
	next.NextOperatorId += recoveryCounterGap
	next.NextReplicaId += recoveryCounterGap
	c := &placementv1.RecoverShardCommand{Replica: replica, UnixUs: now.UnixMicro()}
	if TokensFollowClock(m) { // the meta shard has no counter, so one node's clock need not set the mark
		c.Bound = new(placementv1.TokenBound)
	}
	if _, err := next.recoverShard(c); err != nil {
		return nil, err
	}
	next.Lineage = recoverLineage(m.Lineage, &placementv1.Recovery{
		Id: id, Survivor: replica, Node: NodeName(m, next.Shards[0].Replicas[0].Node), UnixMs: now.UnixMilli(),
	}, next.Generation)
	return next.Map, Validate(next.Map)
}
