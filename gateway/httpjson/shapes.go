package httpjson

import (
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file defines the JSON shapes of requests (xIn) and responses (xOut). A response field is omitted only
// if it belongs to an option that the request, or the acquire of a reported hold, did not use.

type emptyJSON struct{}

func empty[Req, Resp any](*Req, *Resp) any { return emptyJSON{} }

func openSessionIn(q *lockv1.OpenSessionRequest) fields {
	return fields{"client": text(&q.Client), "ttl_ms": optU64(&q.TtlMs, ttlBounds)}
}

func openSessionOut(_ *lockv1.OpenSessionRequest, a *lockv1.OpenSessionResponse) any {
	return struct {
		SessionID string `json:"session_id"`
	}{a.SessionId}
}

func keepAliveIn(q *lockv1.KeepAliveRequest) fields {
	return fields{
		"session_id": text(&q.SessionId), "holds": holdRefs(&q.Holds), "find_orphans": boolean(&q.FindOrphans),
	}
}

type lostJSON struct {
	Name    string `json:"name"`
	Token   uint64 `json:"token"`
	Reason  string `json:"reason"`
	Actor   string `json:"actor"`
	Comment string `json:"comment"`
}

func lostOut(ls []*lockv1.LostHold) []lostJSON {
	out := []lostJSON{}
	for _, l := range ls {
		out = append(out, lostJSON{l.Name, l.Token,
			strings.ToLower(strings.TrimPrefix(l.Reason.String(), "LOST_REASON_")), l.Actor, l.Comment})
	}
	return out
}

type holdJSON struct {
	Name  string `json:"name"`
	Token uint64 `json:"token"`
	State string `json:"state"`
}

type orphanJSON struct {
	Name      string `json:"name"`
	Token     uint64 `json:"token"`
	RequestID string `json:"request_id"`
}

func keepAliveOut(q *lockv1.KeepAliveRequest, a *lockv1.KeepAliveResponse) any {
	var orphans []orphanJSON
	if q.FindOrphans {
		orphans = []orphanJSON{}
	}
	for _, o := range a.Orphans {
		orphans = append(orphans, orphanJSON{o.Name, o.Token, o.RequestId})
	}
	var holds []holdJSON
	for _, h := range a.Holds {
		state := strings.ToLower(strings.TrimPrefix(h.State.String(), "HOLD_STATE_"))
		holds = append(holds, holdJSON{h.Name, h.Token, state})
	}
	return struct {
		Renewed         bool         `json:"renewed"`
		LeaseForMS      uint64       `json:"lease_for_ms"`
		Lost            []lostJSON   `json:"lost"`
		LostUnnamed     uint64       `json:"lost_unnamed"`
		HoldCount       uint64       `json:"hold_count"`
		Checksum        uint64       `json:"checksum"`
		Holds           []holdJSON   `json:"holds,omitempty"`
		Orphans         []orphanJSON `json:"orphans,omitzero"`
		HomeUnavailable bool         `json:"home_unavailable,omitempty"`
		SessionID       string       `json:"session_id,omitempty"`
	}{
		a.Renewed, a.LeaseForMs, lostOut(a.Lost), a.LostUnnamed, a.HoldCount, a.Checksum, holds, orphans,
		a.HomeUnavailable, a.SessionId,
	}
}

func closeSessionIn(q *lockv1.CloseSessionRequest) fields {
	return fields{"session_id": text(&q.SessionId)}
}

func acquireIn(q *lockv1.AcquireRequest) fields {
	return fields{
		"session_id":    text(&q.SessionId),
		"name":          text(&q.Name),
		"mode":          mode(&q.Mode),
		"tier":          tier(&q.Tier),
		"permits":       optU32(&q.Permits, permitsBounds),
		"limit":         optU32(&q.Limit, permitsBounds),
		"wait_ms":       optU64(&q.WaitMs, waitBounds),
		"lock_delay_ms": optU64(&q.LockDelayMs, delayBounds),
		"min_hold_ms":   optU64(&q.MinHoldMs, minHoldBounds),
		"value":         text(&q.Value),
		"request_id":    text(&q.RequestId),
		"poll":          boolean(&q.Poll),
		"ttl_ms":        optU64(&q.TtlMs, fastTTLBounds),
	}
}

func acquireOut(q *lockv1.AcquireRequest, a *lockv1.AcquireResponse) any {
	var queued *bool
	if q.Poll {
		queued = &a.Queued
	}
	if !a.Granted {
		return struct {
			Granted bool   `json:"granted"`
			Holder  string `json:"holder"`
			Value   string `json:"value,omitempty"`
			Queued  *bool  `json:"queued,omitempty"`
		}{false, first(a.Holders).GetClient(), first(a.Holders).GetValue(), queued}
	}
	var fenced *bool
	if q.Tier == lockv1.Tier_TIER_FAST {
		fenced = &a.Fenced
	}
	return struct {
		Granted      bool   `json:"granted"`
		Token        uint64 `json:"token"`
		LeaseUntilMS int64  `json:"lease_until_ms"`
		LeaseForMS   uint64 `json:"lease_for_ms"`
		Queued       *bool  `json:"queued,omitempty"`
		Fenced       *bool  `json:"fenced,omitempty"`
	}{true, a.Token, a.LeaseUntilUnixMs, a.LeaseForMs, queued, fenced}
}

func extendIn(q *lockv1.ExtendRequest) fields {
	return fields{"name": text(&q.Name), "token": u64(&q.Token, tokenBounds), "ttl_ms": optU64(&q.TtlMs, fastTTLBounds)}
}

func extendOut(_ *lockv1.ExtendRequest, a *lockv1.ExtendResponse) any {
	return struct {
		LeaseForMS uint64 `json:"lease_for_ms"`
	}{a.LeaseForMs}
}

func releaseIn(q *lockv1.ReleaseRequest) fields {
	return fields{
		"name": text(&q.Name), "token": u64(&q.Token, tokenBounds), "session_id": text(&q.SessionId),
		"request_id": text(&q.RequestId), "tier": tier(&q.Tier),
	}
}

func cancelIn(q *lockv1.CancelRequest) fields {
	return fields{"session_id": text(&q.SessionId), "name": text(&q.Name), "request_id": text(&q.RequestId)}
}

func checkTokenIn(q *lockv1.CheckTokenRequest) fields {
	return fields{"name": text(&q.Name), "token": u64(&q.Token, tokenBounds), "tier": tier(&q.Tier)}
}

func checkTokenOut(_ *lockv1.CheckTokenRequest, a *lockv1.CheckTokenResponse) any {
	return struct {
		Current bool `json:"current"`
	}{a.Current}
}

func describeIn(q *lockv1.DescribeRequest) fields {
	return fields{
		"name": text(&q.Name), "tier": tier(&q.Tier), "version": text(&q.Version),
		"wait_ms": optU64(&q.WaitMs, describeBounds),
	}
}

type holderJSON struct {
	Holder    string `json:"holder"`
	Token     uint64 `json:"token"`
	Mode      string `json:"mode"`
	Permits   uint32 `json:"permits"`
	HeldForMS uint64 `json:"held_for_ms"`
	Session   string `json:"session"`
	Value     string `json:"value,omitempty"`
}

func holdersOut(hs []*lockv1.Holder) []holderJSON {
	out := []holderJSON{}
	for _, h := range hs {
		out = append(out, holderJSON{h.Client, h.Token, modeName(h.Mode), h.Permits, h.HeldForMs, h.Session, h.Value})
	}
	return out
}

func first(hs []*lockv1.Holder) *lockv1.Holder {
	if len(hs) == 0 {
		return nil
	}
	return hs[0]
}

func describeOut(_ *lockv1.DescribeRequest, a *lockv1.DescribeResponse) any {
	h := first(a.Holders)
	return struct {
		Holder       string       `json:"holder"`
		Token        uint64       `json:"token"`
		Waiters      uint64       `json:"waiters"`
		HeldForMS    uint64       `json:"held_for_ms"`
		Mode         string       `json:"mode"`
		Holders      []holderJSON `json:"holders"`
		Limit        uint32       `json:"limit"`
		DelayedMS    uint64       `json:"delayed_ms"`
		Queue        []waiterJSON `json:"queue"`
		Version      string       `json:"version"`
		Value        string       `json:"value,omitempty"`
		MinHoldToken uint64       `json:"min_hold_token,omitempty"`
	}{
		h.GetClient(), h.GetToken(), a.Waiters, h.GetHeldForMs(), modeName(a.Mode), holdersOut(a.Holders), a.Limit,
		a.DelayedMs, queueOut(a.Queue), a.Version, h.GetValue(), a.MinHoldToken,
	}
}

type waiterJSON struct {
	Client    string `json:"client"`
	Mode      string `json:"mode"`
	Permits   uint32 `json:"permits"`
	WaitingMS uint64 `json:"waiting_ms"`
	Session   string `json:"session"`
}

func queueOut(ws []*lockv1.Waiter) []waiterJSON {
	out := []waiterJSON{}
	for _, w := range ws {
		out = append(out, waiterJSON{w.Client, modeName(w.Mode), w.Permits, w.WaitingMs, w.Session})
	}
	return out
}

func listIn(q *lockv1.ListRequest) fields {
	return fields{
		"prefix": text(&q.Prefix), "page_token": text(&q.PageToken), "page_size": optU32(&q.PageSize, pageBounds),
	}
}

type listedJSON struct {
	Name      string `json:"name"`
	Mode      string `json:"mode"`
	Holder    string `json:"holder"`
	Token     uint64 `json:"token"`
	Waiters   uint64 `json:"waiters"`
	HeldForMS uint64 `json:"held_for_ms"`
}

func listOut(_ *lockv1.ListRequest, a *lockv1.ListResponse) any {
	out := struct {
		Locks         []listedJSON `json:"locks"`
		NextPageToken string       `json:"next_page_token"`
		Unreachable   []uint32     `json:"unreachable_shards"`
	}{[]listedJSON{}, a.NextPageToken, append([]uint32{}, a.UnreachableShards...)}
	for _, l := range a.Locks {
		h := first(l.Holders)
		out.Locks = append(out.Locks, listedJSON{
			l.Name, modeName(l.Mode), h.GetClient(), h.GetToken(), l.Waiters, h.GetHeldForMs(),
		})
	}
	return out
}

func forceReleaseIn(q *lockv1.ForceReleaseRequest) fields {
	return fields{"name": text(&q.Name), "token": optU64(&q.Token, tokenBounds), "reason": text(&q.Reason)}
}

func forceReleaseOut(_ *lockv1.ForceReleaseRequest, a *lockv1.ForceReleaseResponse) any {
	return struct {
		Released      []holderJSON `json:"released"`
		HoldsReleased uint64       `json:"holds_released"`
		MinHoldEnded  bool         `json:"min_hold_ended,omitempty"`
	}{holdersOut(a.Released), a.HoldsReleased, a.MinHoldEnded}
}

func setLimitIn(q *lockv1.SetLimitRequest) fields {
	return fields{"name": text(&q.Name), "limit": u32(&q.Limit, permitsBounds), "reason": text(&q.Reason)}
}

func setLimitOut(_ *lockv1.SetLimitRequest, a *lockv1.SetLimitResponse) any {
	return struct {
		PreviousLimit uint32 `json:"previous_limit"`
		PermitsHeld   uint32 `json:"permits_held"`
	}{a.PreviousLimit, a.PermitsHeld}
}

func listSessionsIn(q *lockv1.ListSessionsRequest) fields {
	return fields{"client_prefix": text(&q.ClientPrefix), "max_sessions": optU32(&q.MaxSessions, sessionsBounds)}
}

type sessionJSON struct {
	ID     string `json:"id"`
	Client string `json:"client"`
	TTLMS  uint64 `json:"ttl_ms"`
	Holds  uint64 `json:"holds"`
	Waits  uint64 `json:"waits"`
	Shards uint32 `json:"shards"`
}

func listSessionsOut(_ *lockv1.ListSessionsRequest, a *lockv1.ListSessionsResponse) any {
	out := struct {
		Sessions    []sessionJSON `json:"sessions"`
		Truncated   bool          `json:"truncated"`
		Unreachable []uint32      `json:"unreachable_shards"`
	}{[]sessionJSON{}, a.Truncated, append([]uint32{}, a.UnreachableShards...)}
	for _, s := range a.Sessions {
		out.Sessions = append(out.Sessions, sessionJSON{s.Id, s.Client, s.TtlMs, s.Holds, s.Waits, s.Shards})
	}
	return out
}

func revokeSessionIn(q *lockv1.RevokeSessionRequest) fields {
	return fields{"id": text(&q.Id), "reason": text(&q.Reason)}
}

func revokeSessionOut(_ *lockv1.RevokeSessionRequest, a *lockv1.RevokeSessionResponse) any {
	return struct {
		HoldsReleased uint64     `json:"holds_released"`
		Client        string     `json:"client"`
		WaitsEnded    uint64     `json:"waits_ended"`
		Shards        uint32     `json:"shards"`
		Released      []lostJSON `json:"released"`
		Unreachable   []uint32   `json:"unreachable_shards"`
	}{
		a.HoldsReleased, a.Client, a.WaitsEnded, a.Shards, lostOut(a.Released),
		append([]uint32{}, a.UnreachableShards...),
	}
}
