package worker

import (
	"encoding/hex"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// maxLossesPerEvent bounds the records for one ended registration, so that one session cannot displace all others from
// the history.
const maxLossesPerEvent = 4

// reportLosses counts the holds that an event took from their session, and adds them to Output.Losses.
func (l *leader) reportLosses(ev *shard.Event) {
	var holds int
	var lost []shard.LostHold
	switch {
	case ev.Kind == shard.EventLost && ev.Reason == shard.ReasonForced:
		holds, lost = 1, []shard.LostHold{{Name: ev.Name, Token: ev.Token}}
	case ev.Kind == shard.EventRegistrationEnded &&
		(ev.Reason == shard.ReasonExpired || ev.Reason == shard.ReasonRevoked):
		ended, _ := l.r.m.Ended(ev.Session)
		holds, lost = ended.Holds, ended.Lost
	}
	if holds == 0 {
		return
	}
	if ev.Reason == shard.ReasonExpired {
		l.w.counters.HoldsExpired += uint64(holds)
	} else {
		l.w.counters.HoldsForced += uint64(holds)
	}
	if len(lost) == 0 {
		lost = []shard.LostHold{{}} // the shard does not list more than shard.MaxLostListed holds
	}
	for _, h := range lost[:min(len(lost), maxLossesPerEvent)] {
		l.w.out.Losses = append(l.w.out.Losses, &placementv1.Loss{
			Shard: uint32(l.r.shard), Client: ev.Client, Session: hex.EncodeToString(ev.Session[:]),
			Holds: uint64(holds), Hold: &lockv1.LostHold{
				Name: h.Name, Token: uint64(h.Token), Reason: lostReason(ev.Reason),
				Actor: ev.Actor, Comment: ev.Comment,
			},
		})
	}
}
