package history

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// MinNames is the number of records that a session keeps of the holds that it has lost in one shard at once, when there
// is no room for all of them.
const MinNames = 4

// batchKey is equal for the records of the holds that a session has lost in one shard at once.
type batchKey struct {
	shard   uint32
	session string
	reason  lockv1.LostReason
	unixMS  int64
}

func batchOf(l *placementv1.Loss) batchKey {
	return batchKey{l.Shard, l.Session, l.Hold.GetReason(), l.UnixMs}
}

// dropNames removes up to n records, oldest first, but leaves MinNames of each batch.
func dropNames(losses []*placementv1.Loss, n int) []*placementv1.Loss {
	if n <= 0 {
		return losses
	}
	seen := map[batchKey]int{}
	return slices.DeleteFunc(losses, func(l *placementv1.Loss) bool {
		if n == 0 || l.Holds <= MinNames {
			return false
		}
		seen[batchOf(l)]++
		if seen[batchOf(l)] <= MinNames {
			return false
		}
		n--
		return true
	})
}

// withUnnamed returns the records that have a name, and for each batch that they do not cover, one Loss that stands for
// its other holds. The count is derived here, so it is right wherever the names were dropped.
func withUnnamed(records []*placementv1.Loss) (losses []*placementv1.Loss) {
	var firsts []*placementv1.Loss
	named := map[batchKey]uint64{}
	for _, l := range records {
		k := batchOf(l)
		count, seen := named[k]
		if !seen {
			firsts = append(firsts, l)
		}
		if l.Hold.GetName() != "" {
			losses = append(losses, l)
			count++
		}
		named[k] = count
	}
	for _, l := range firsts {
		if count := named[batchOf(l)]; count < l.Holds {
			losses = append(losses, &placementv1.Loss{
				UnixMs: l.UnixMs, Shard: l.Shard, Client: l.Client, Session: l.Session, Holds: l.Holds,
				CommonPrefix: l.CommonPrefix, Unnamed: l.Holds - count,
				Hold: &lockv1.LostHold{
					Reason: l.Hold.GetReason(), Actor: l.Hold.GetActor(), Comment: l.Hold.GetComment(),
				},
			})
		}
	}
	return losses
}
