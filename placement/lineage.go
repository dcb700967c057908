package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// A history of the map forks if the meta shard is recovered while it has a quorum elsewhere, or if restored data
// directories form a second quorum. Both histories then issue the same generations and IDs. See
// docs/internals/recovery.md.

// The bounds of a lineage, which accompanies every call between servers.
const maxSegments, maxRecoveries = 64, 16

// MinLeaderless is how long a shard must have had no leader before it may count as without a quorum. It spans several
// election timeouts.
const MinLeaderless = 5 * time.Second

// Relation says whether two maps belong to one history.
type Relation int

const (
	// SameHistory means that the maps are equal, or that the meta shard's log leads from one to the other.
	SameHistory Relation = iota
	// TooFarApart means that the newer map's lineage does not reach back to the older map.
	TooFarApart
	// Forked means that no log leads from one map to the other. A recovered map has forked from all earlier maps.
	Forked
)

// Relate compares the lineages of two maps of one cluster, in either order.
func Relate(a, b *placementv1.Lineage) Relation {
	older, newer := LastSegment(a), b
	if LastSegment(b).GetLastGeneration() < older.GetLastGeneration() {
		older, newer = LastSegment(b), a
	}
	switch {
	case LastRecovery(a).GetId() != LastRecovery(b).GetId():
		return Forked
	case Includes(newer, older.GetId(), older.GetLastGeneration()):
		return SameHistory
	case len(newer.GetSegments()) > 0 && older.GetLastGeneration() < newer.Segments[0].GetFirstGeneration():
		return TooFarApart
	}
	return Forked
}

// Includes reports whether l has the generation in the given segment. Segment 0 stands for the cluster's first map.
func Includes(l *placementv1.Lineage, segment, generation uint64) bool {
	if segment == 0 {
		return LastRecovery(l) == nil
	}
	return slices.ContainsFunc(l.GetSegments(), func(s *placementv1.Segment) bool {
		return s.GetId() == segment && s.FirstGeneration <= generation && generation <= s.LastGeneration
	})
}

// LastSegment returns the segment of the map itself, or nil for the cluster's first map.
func LastSegment(l *placementv1.Lineage) *placementv1.Segment { return last(l.GetSegments()) }

// LastRecovery returns the last recovery of the meta shard, or nil.
func LastRecovery(l *placementv1.Lineage) *placementv1.Recovery { return last(l.GetRecoveries()) }

func last[T any](all []*T) *T {
	if len(all) == 0 {
		return nil
	}
	return all[len(all)-1]
}

// appendBounded returns a new slice that ends with x, and has at most limit elements.
func appendBounded[T any](all []T, x T, limit int) []T {
	return append(slices.Clone(all[max(len(all)+1-limit, 0):]), x)
}

// extendLineage returns l with one more generation, which belongs to the given segment. It does not modify l.
func extendLineage(l *placementv1.Lineage, segment, generation uint64) *placementv1.Lineage {
	earlier := l.GetSegments()
	s := &placementv1.Segment{Id: segment, FirstGeneration: generation, LastGeneration: generation}
	if current := last(earlier); current != nil && current.Id == segment {
		earlier, s.FirstGeneration = earlier[:len(earlier)-1], current.FirstGeneration
	}
	return &placementv1.Lineage{Segments: appendBounded(earlier, s, maxSegments), Recoveries: l.GetRecoveries()}
}

// recoverLineage returns the lineage of the map that r creates. It does not modify l.
func recoverLineage(l *placementv1.Lineage, r *placementv1.Recovery, generation uint64) *placementv1.Lineage {
	recovered := &placementv1.Lineage{Recoveries: appendBounded(l.GetRecoveries(), r, maxRecoveries)}
	return extendLineage(recovered, r.Id, generation)
}

// ErrForked means that a map belongs to another history, which the server must not join.
var ErrForked = errors.New("its placement map belongs to another history of this cluster")

// CheckHistory decides whether a server whose map is own may follow the history of another map of its cluster. It may
// then replace its map by the other one, if that has a higher generation. Otherwise the error wraps ErrForked (M25).
//
// keptQuorum is called at most once, for a recovery that own lacks. It reports whether the server's side has had a
// leader of the meta shard since; see [KeptQuorum].
func CheckHistory(own, other *placementv1.Map, keptQuorum func(*placementv1.Recovery) bool) error {
	recoveries, known := other.Lineage.GetRecoveries(), LastRecovery(own.Lineage)
	i := slices.IndexFunc(recoveries, func(r *placementv1.Recovery) bool { return r.Id == known.GetId() })
	if known != nil && i < 0 {
		return fmt.Errorf("%w, which lacks the recovery from node %s", ErrForked, known.Node)
	}
	if shareNodeID(own, other) {
		return ErrForked
	}
	if i+1 == len(recoveries) {
		if Relate(own.Lineage, other.Lineage) == Forked {
			return ErrForked
		}
		return nil
	}
	r := recoveries[i+1]
	// The first condition also protects a cluster that was down during the recovery of a node that it has replaced.
	if r.Survivor < own.NextReplicaId && ReplicaByID(own.Shards[0], r.Survivor) == nil {
		return fmt.Errorf("%w, which was recovered from a replica on node %s that this side has replaced",
			ErrForked, r.Node)
	}
	if keptQuorum(r) {
		return fmt.Errorf("%w, which was recovered from node %s although this side has a quorum", ErrForked, r.Node)
	}
	return nil
}

// KeptQuorum reports whether a side whose meta shard has had no leader for the given time has outlived a recovery of
// the given age. Each duration can come from one clock, so offsets between clocks do not matter.
func KeptQuorum(leaderless, recoveryAge time.Duration) bool {
	return leaderless < max(recoveryAge, MinLeaderless)
}

// shareNodeID reports whether the maps give one ID to two data directories (M19). That shows a fork which the lineage
// no longer has, because it is old or precedes a recovery.
func shareNodeID(a, b *placementv1.Map) bool {
	return slices.ContainsFunc(a.Nodes, func(n *placementv1.Node) bool {
		return cmp.Or(KnownNode(b, n.Id), n).JoinNonce != n.JoinNonce
	})
}
