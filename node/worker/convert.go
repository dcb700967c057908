package worker

import (
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// lostHolds converts the holds that ended with their registration to their wire form.
func lostHolds(hs []shard.LostHold, reason shard.Reason, actor, comment string) []*lockv1.LostHold {
	out := make([]*lockv1.LostHold, len(hs))
	for i, h := range hs {
		out[i] = &lockv1.LostHold{
			Name: h.Name, Token: uint64(h.Token), Reason: lostReason(reason), Actor: actor, Comment: comment,
		}
	}
	return out
}

func shardIDs(ids []shard.ID) []uint32 {
	var out []uint32
	for _, id := range ids {
		out = append(out, uint32(id))
	}
	return out
}

func holders(hs []shard.HolderView) []*lockv1.Holder {
	if len(hs) == 0 {
		return nil
	}
	out := make([]*lockv1.Holder, len(hs))
	for i, h := range hs {
		out[i] = &lockv1.Holder{Client: h.Client, Token: uint64(h.Token), Mode: lockv1.Mode(h.Mode), Permits: h.Permits,
			HeldForMs: uint64(max(h.HeldFor, 0) / ms), GrantedUnixMs: h.GrantedMS, Options: holdOptions(h.Options)}
	}
	return out
}

// holdOptions returns nil for options that a gateway should have rejected, such as a value that is not UTF-8.
func holdOptions(encoded shard.Options) *lockv1.HoldOptions {
	if encoded == "" {
		return nil
	}
	o := new(lockv1.HoldOptions)
	if proto.Unmarshal([]byte(encoded), o) != nil {
		return nil
	}
	return o
}

func endReason(x shard.Reason) nodev1.EndReason {
	switch x {
	case shard.ReasonBusy:
		return nodev1.EndReason_END_REASON_BUSY
	case shard.ReasonWaitTimeout:
		return nodev1.EndReason_END_REASON_WAIT_TIMEOUT
	case shard.ReasonCancelled:
		return nodev1.EndReason_END_REASON_CANCELLED
	case shard.ReasonRegistrationEnded:
		return nodev1.EndReason_END_REASON_REGISTRATION_ENDED
	}
	// All other reasons apply to an acquire that had been granted.
	return nodev1.EndReason_END_REASON_HOLD_ENDED
}

func lostReason(x shard.Reason) lockv1.LostReason {
	switch x {
	case shard.ReasonExpired:
		return lockv1.LostReason_LOST_REASON_EXPIRED
	case shard.ReasonForced:
		return lockv1.LostReason_LOST_REASON_FORCED
	case shard.ReasonRevoked:
		return lockv1.LostReason_LOST_REASON_REVOKED
	case shard.ReasonReleasedByToken:
		return lockv1.LostReason_LOST_REASON_RELEASED_BY_TOKEN
	case shard.ReasonClosed:
		return lockv1.LostReason_LOST_REASON_CLOSED
	}
	return lockv1.LostReason_LOST_REASON_UNSPECIFIED
}
