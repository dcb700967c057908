package worker

import (
	"encoding/hex"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// maxRecordsPerLoss bounds the records for one ended registration, so that one session cannot displace all others from
// the history.
const maxRecordsPerLoss = 4

// Loss is a loss in a shard that this worker leads.
type Loss struct {
	Shard shard.ID
	shard.Loss
}

// reportLosses counts the lost holds, and adds them to Output.Losses.
func (l *leader) reportLosses(losses []shard.Loss) {
	for _, loss := range losses {
		if loss.Reason == shard.ReasonExpired {
			l.counters.HoldsExpired += uint64(loss.Holds)
		} else {
			l.counters.HoldsForced += uint64(loss.Holds)
		}
		l.out.Losses = append(l.out.Losses, Loss{l.shard, loss})
	}
}

// Records returns the loss's entries in the history. Their time is not set.
func (l *Loss) Records() (records []*placementv1.Loss) {
	lost := l.Listed
	if len(lost) == 0 {
		lost = []shard.LostHold{{}}
	}
	for _, h := range lost[:min(len(lost), maxRecordsPerLoss)] {
		records = append(records, &placementv1.Loss{
			Shard: uint32(l.Shard), Client: l.Client, Session: hex.EncodeToString(l.Session[:]), Holds: uint64(l.Holds),
			Hold: &lockv1.LostHold{
				Name: h.Name, Token: uint64(h.Token), Reason: lostReason(l.Reason), Actor: l.Actor, Comment: l.Comment,
			},
		})
	}
	return records
}
