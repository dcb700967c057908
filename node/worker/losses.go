package worker

import (
	"encoding/hex"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Loss is a loss in one of this worker's shards.
type Loss struct {
	Shard shard.ID
	// Counted is set if this replica leads the shard and the loss ended holds. Metrics and logs ignore other losses.
	Counted bool
	shard.Loss
}

// reportLosses counts the lost holds, and adds the losses to Output.Losses. A follower omits the expiries.
func (r *replica) reportLosses(losses []shard.Loss) {
	for _, loss := range losses {
		counted, expired := r.leader != nil && loss.Kind == shard.LossOfHolds, loss.Reason == shard.ReasonExpired
		if counted && expired {
			r.counters.HoldsExpired += uint64(loss.Holds)
		} else if counted {
			r.counters.HoldsForced += uint64(loss.Holds)
		}
		if counted || !expired {
			r.out.Losses = append(r.out.Losses, Loss{r.shard, counted, loss})
		}
	}
}

var lossKinds = map[shard.LossKind]placementv1.LossKind{
	shard.LossOfMinHold:     placementv1.LossKind_LOSS_KIND_MIN_HOLD,
	shard.LossOfReservation: placementv1.LossKind_LOSS_KIND_RESERVATION,
	shard.LossByTakeOver:    placementv1.LossKind_LOSS_KIND_TAKE_OVER,
}

// Records returns the loss's entries in the history. It names at most limit holds, which must be positive.
func (l *Loss) Records(limit int) (records []*placementv1.Loss) {
	lost := l.Listed
	if len(lost) == 0 {
		lost = []shard.LostHold{{}}
	}
	session := ""
	if l.Kind == shard.LossOfHolds {
		session = hex.EncodeToString(l.Session[:])
	}
	for _, h := range lost[:min(len(lost), limit)] {
		records = append(records, &placementv1.Loss{
			Shard: uint32(l.Shard), Client: l.Client, Session: session, Holds: uint64(l.Holds),
			UnixMs: l.WallMS, Kind: lossKinds[l.Kind], CommonPrefix: l.CommonPrefix,
			Hold: &lockv1.LostHold{
				Name: h.Name, Token: uint64(h.Token), Reason: lostReason(l.Reason), Actor: l.Actor, Comment: l.Comment,
			},
		})
	}
	return records
}
