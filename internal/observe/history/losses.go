package history

import (
	"cmp"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// MaxLosses bounds the retained expiries, and separately the retained losses that admins caused.
const MaxLosses = 1000

// lossQueue has the last losses of one class.
type lossQueue struct {
	losses []*placementv1.Loss // after settle: oldest first, and without duplicates
	// sinceMS is the time before which losses may be missing. It is 0 before the first sample or merge.
	sinceMS int64
	gaps    int // counts the reports that lacked losses
}

// lossKey is equal for the reports of one loss by several replicas.
type lossKey struct {
	kind          placementv1.LossKind
	shard         uint32
	session, name string
	token         uint64
	unixMS        int64 // only for a loss without a token
}

func keyOf(l *placementv1.Loss) lossKey {
	k := lossKey{kind: l.Kind, shard: l.Shard, session: l.Session, name: l.Hold.GetName(), token: l.Hold.GetToken()}
	if k.token == 0 {
		k.unixMS = l.UnixMs
	}
	return k
}

// fresh returns the last count of a node's recent losses. If the node has discarded some of them, it notes the gap.
func (q *lossQueue) fresh(nowMS int64, count uint64, recent []*placementv1.Loss) []*placementv1.Loss {
	if count <= uint64(len(recent)) {
		return recent[len(recent)-int(count):]
	}
	if len(recent) > 0 {
		nowMS = recent[0].UnixMs + 1
	}
	q.sinceMS, q.gaps = max(q.sinceMS, nowMS), q.gaps+1
	return recent
}

// settle removes the duplicates, then the names of large batches, and then the oldest losses. A queue without a start
// gets startMS.
func (q *lossQueue) settle(startMS int64) {
	seen := make(map[lossKey]bool, len(q.losses))
	q.losses = slices.DeleteFunc(q.losses, func(l *placementv1.Loss) bool {
		k := keyOf(l)
		duplicate := seen[k]
		seen[k] = true
		return duplicate
	})
	slices.SortStableFunc(q.losses, compareTimes)
	q.sinceMS = cmp.Or(q.sinceMS, startMS)
	q.losses = dropNames(q.losses, len(q.losses)-MaxLosses+1) // a full queue counts as truncated
	if excess := len(q.losses) - MaxLosses; excess >= 0 {
		q.losses = slices.Delete(q.losses, 0, excess)
		q.sinceMS = max(q.sinceMS, q.losses[0].UnixMs+1)
	}
}

// merge settles the queue after it has received the losses of another queue, whose sinceMS is given.
func (q *lossQueue) merge(sinceMS int64) {
	if sinceMS != 0 {
		q.sinceMS = min(q.sinceMS, sinceMS)
	}
	q.settle(sinceMS)
}

func compareTimes(a, b *placementv1.Loss) int { return cmp.Compare(a.UnixMs, b.UnixMs) }

func (r *Ring) enqueue(losses []*placementv1.Loss) {
	for _, l := range losses {
		if l.Unnamed > 0 && l.Unnamed < l.Holds { // withUnnamed derives it from the records with a name
			continue
		}
		q := &r.byAdmins
		if l.Hold.GetReason() == lockv1.LostReason_LOST_REASON_EXPIRED {
			q = &r.expiries
		}
		q.losses = append(q.losses, l)
	}
}

// addLosses adds the losses that a node has recorded between two reports. before may be nil.
func (r *Ring) addLosses(nowMS int64, before, after *placementv1.NodeActivity) {
	r.enqueue(r.expiries.fresh(nowMS, increase(before.GetLosses(), after.Losses), after.RecentLosses))
	r.enqueue(r.byAdmins.fresh(nowMS, increase(before.GetAdminLosses(), after.AdminLosses), after.RecentAdminLosses))
}

// Gaps increases whenever the ring misses losses, which the ring of another node may have.
func (r *Ring) Gaps() int { return r.expiries.gaps + r.byAdmins.gaps }

// MergeLosses adds the result of Losses("") of another node's ring. It retains the losses, which must not be modified.
func (r *Ring) MergeLosses(other *placementv1.ListLossesResponse) {
	r.enqueue(other.Losses)
	r.expiries.merge(other.ExpiriesSinceUnixMs)
	r.byAdmins.merge(other.AdminSinceUnixMs)
}

// Losses returns the retained losses that may concern the given prefix. The caller must not modify the records.
func (r *Ring) Losses(prefix string) *placementv1.ListLossesResponse {
	losses := withUnnamed(slices.Concat(r.expiries.losses, r.byAdmins.losses))
	losses = slices.DeleteFunc(losses, func(l *placementv1.Loss) bool {
		if l.Unnamed > 0 {
			return !strings.HasPrefix(l.CommonPrefix, prefix) && !strings.HasPrefix(prefix, l.CommonPrefix)
		}
		return !strings.HasPrefix(l.Hold.GetName(), prefix)
	})
	slices.SortStableFunc(losses, compareTimes)
	slices.Reverse(losses)
	return &placementv1.ListLossesResponse{
		Losses: losses, ExpiriesSinceUnixMs: r.expiries.sinceMS, AdminSinceUnixMs: r.byAdmins.sinceMS,
	}
}
