package httpjson

import lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"

// This file defines the JSON shapes of responses. A field is omitted only if it belongs to an option that the request,
// or the acquire of a reported hold, did not use.

func openSessionOut(_ *lockv1.OpenSessionRequest, a *lockv1.OpenSessionResponse) object {
	return object{{"session_id", a.SessionId}}
}

func keepAliveOut(q *lockv1.KeepAliveRequest, a *lockv1.KeepAliveResponse) object {
	changed := each(a.ChangedTags, func(c *lockv1.ChangedTag) object {
		return object{{"tag", c.Tag}, {"next_tag", c.NextTag}, {"affected", append([]uint64{}, c.Affected...)}}
	})
	orphans := each(a.Orphans, func(o *lockv1.Orphan) object { return object{{"name", o.Name}, {"seq", o.Seq}} })
	tags, search := len(q.Tags) > 0, len(q.Tags)+len(q.Holds) == 0
	return object{
		{"lease_for_ms", a.LeaseForMs},
		{"renewed_tags", onlyIf(tags, append([]string{}, a.RenewedTags...))},
		{"changed_tags", onlyIf(tags, changed)}, {"orphans", onlyIf(tags, orphans)},
		{"holds", onlyIf(search || len(q.Holds) > 0, each(a.Holds, holdStatusOut))},
		{"unreachable_shards", onlyIf(search, append([]uint32{}, a.UnreachableShards...))},
		{"truncated", nonzero(a.Truncated)}, {"session_id", nonzero(a.SessionId)},
	}
}

func holdStatusOut(h *lockv1.HoldStatus) object {
	lost := h.State == lockv1.HoldState_HOLD_STATE_LOST
	return object{
		{"name", h.Name}, {"token", h.Token}, {"state", enumName(h.State, "HOLD_STATE_")}, {"tag", nonzero(h.Tag)},
		{"reason", onlyIf(lost, enumName(h.Reason, "LOST_REASON_"))},
		{"actor", onlyIf(lost, h.Actor)}, {"comment", onlyIf(lost, h.Comment)},
	}
}

func lostOut(l *lockv1.LostHold) object {
	return object{
		{"name", l.Name}, {"token", l.Token},
		{"reason", enumName(l.Reason, "LOST_REASON_")}, {"actor", l.Actor}, {"comment", l.Comment},
	}
}

func acquireOut(q *lockv1.AcquireRequest, a *lockv1.AcquireResponse) object {
	queued := member{"queued", onlyIf(q.Poll, a.Queued)}
	tag, reservation := member{"tag", nonzero(a.Tag)}, reservationOut(a.Reservation)
	if h := first(a.Holders); !a.Granted {
		return object{
			{"granted", false}, {"holder", h.GetClient()}, valueOut(h), queued, tag, reservation,
			{"paused", nonzero(a.Paused)},
		}
	}
	var handle any
	if o := q.Options; o.GetReservationKey() != 0 && o.MinHoldMs != 0 {
		handle = lockv1.FormatHandle(q.Name, a.Token, o.ReservationKey)
	}
	return object{
		{"granted", true}, {"token", a.Token}, {"lease_until_ms", a.LeaseUntilUnixMs}, {"lease_for_ms", a.LeaseForMs},
		queued, tag, {"fenced", onlyIf(q.Tier == lockv1.Tier_TIER_FAST, a.Fenced)}, {"handle", handle}, reservation,
	}
}

func extendOut(_ *lockv1.ExtendRequest, a *lockv1.ExtendResponse) object {
	return object{{"lease_for_ms", a.LeaseForMs}}
}

func checkTokenOut(_ *lockv1.CheckTokenRequest, a *lockv1.CheckTokenResponse) object {
	return object{{"current", a.Current}}
}

func findFreeOut(_ *lockv1.FindFreeRequest, a *lockv1.FindFreeResponse) object {
	return object{{"free", append([]string{}, a.Free...)}, {"contended", nonzero(a.Contended)}}
}

func poolOut(p *lockv1.Pool) object {
	return object{{"turn", p.Turn}, {"size", p.Size}, {"count", p.Count}}
}

func describeOut(_ *lockv1.DescribeRequest, a *lockv1.DescribeResponse) object {
	h := first(a.Holders)
	return object{
		{"holder", h.GetClient()}, {"token", h.GetToken()}, {"waiters", a.Waiters}, {"held_for_ms", h.GetHeldForMs()},
		{"mode", a.Mode.Name()}, {"holders", each(a.Holders, holderOut)}, {"limit", a.Limit},
		{"delayed_ms", a.DelayedMs}, {"queue", each(a.Queue, waiterOut)}, {"version", a.Version},
		valueOut(h), {"min_hold_token", nonzero(a.MinHoldToken)}, reservationOut(a.Reservation),
		{"min_hold_owner", nonzero(a.MinHoldOwner)}, {"pools", onlyIf(len(a.Pools) > 0, each(a.Pools, poolOut))},
		{"permits_held", onlyIf(a.Mode == lockv1.Mode_MODE_COUNTED, a.PermitsHeld)},
		limitAs("limit_setting", a.LimitSetting), {"overridden_limit", nonzero(a.OverriddenLimit)},
		{"holders_omitted", nonzero(a.HoldersOmitted)}, {"pools_truncated", nonzero(a.PoolsTruncated)},
	}
}

func limitAs(key string, l *lockv1.LimitSetting) member {
	if l == nil {
		return member{key, nil}
	}
	return member{key, object{{"pattern", l.Pattern}, {"limit", l.Limit}, {"team", nonzero(l.Team)}}}
}

func reservationOut(r *lockv1.Reservation) member { return reservationAs("reservation", r) }

func reservationAs(key string, r *lockv1.Reservation) member {
	if r == nil {
		return member{key, nil}
	}
	return member{key, object{
		{"handle", r.Handle}, {"client", r.Client}, {"remaining_ms", r.RemainingMs}, {"token", r.Token},
		{"value", nonzero(r.Value)}, {"reserved_unix_ms", nonzero(r.ReservedUnixMs)},
	}}
}

func holderOut(h *lockv1.Holder) object {
	return object{
		{"holder", h.Client}, {"token", h.Token}, {"mode", h.Mode.Name()}, {"permits", h.Permits},
		{"held_for_ms", h.HeldForMs}, {"session", h.Session}, valueOut(h),
	}
}

func valueOut(h *lockv1.Holder) member { return member{"value", nonzero(h.GetOptions().GetValue())} }

func waiterOut(w *lockv1.Waiter) object {
	return object{
		{"client", w.Client}, {"mode", w.Mode.Name()}, {"permits", w.Permits},
		{"waiting_ms", w.WaitingMs}, {"session", w.Session},
	}
}

func first(hs []*lockv1.Holder) *lockv1.Holder {
	if len(hs) == 0 {
		return nil
	}
	return hs[0]
}

func listOut(_ *lockv1.ListRequest, a *lockv1.ListResponse) object {
	locks := each(a.Locks, func(l *lockv1.DescribeResponse) object {
		h := first(l.Holders)
		return object{
			{"name", l.Name}, {"mode", l.Mode.Name()}, {"holder", h.GetClient()}, {"token", h.GetToken()},
			{"waiters", l.Waiters}, {"held_for_ms", h.GetHeldForMs()}, reservationOut(l.Reservation),
		}
	})
	return object{
		{"locks", locks}, {"next_page_token", a.NextPageToken}, unreachable(a.UnreachableShards),
		{"restricted", nonzero(a.Restricted)},
	}
}

func unreachable(shards []uint32) member {
	return member{"unreachable_shards", append([]uint32{}, shards...)}
}

func forceReleaseOut(_ *lockv1.ForceReleaseRequest, a *lockv1.ForceReleaseResponse) object {
	return object{
		{"released", each(a.Released, holderOut)}, {"holds_released", a.HoldsReleased},
		{"min_hold_ended", nonzero(a.MinHoldEnded)},
	}
}

func takeOverOut(_ *lockv1.TakeOverRequest, a *lockv1.TakeOverResponse) object {
	var released any
	if a.Released != nil {
		released = holderOut(a.Released)
	}
	return object{reservationOut(a.Reservation), reservationAs("replaced", a.Replaced), {"released", released}}
}

func setLimitOut(_ *lockv1.SetLimitRequest, a *lockv1.SetLimitResponse) object {
	return object{
		{"previous_limit", a.PreviousLimit}, {"permits_held", a.PermitsHeld},
		limitAs("previous", a.Previous), limitAs("current", a.Current),
	}
}

func listSessionsOut(_ *lockv1.ListSessionsRequest, a *lockv1.ListSessionsResponse) object {
	sessions := each(a.Sessions, func(s *lockv1.SessionInfo) object {
		return object{
			{"id", s.Id}, {"client", s.Client}, {"ttl_ms", s.TtlMs},
			{"holds", s.Holds}, {"waits", s.Waits}, {"shards", s.Shards},
		}
	})
	return object{{"sessions", sessions}, {"truncated", a.Truncated}, unreachable(a.UnreachableShards)}
}

func revokeSessionOut(_ *lockv1.RevokeSessionRequest, a *lockv1.RevokeSessionResponse) object {
	return object{
		{"holds_released", a.HoldsReleased}, {"client", a.Client}, {"waits_ended", a.WaitsEnded}, {"shards", a.Shards},
		{"released", each(a.Released, lostOut)}, unreachable(a.UnreachableShards),
	}
}
