package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// This file checks that calls are prompt while nothing fails. The limit of check_progress.go allows for a failover, so
// it would accept a call that completes only through a timeout, a retry or a hedge.

// promptLimit returns the time within which a call must complete in an undisturbed cluster. It allows for a leadership
// transfer, a redirect and a search of all shards.
func (w *World) promptLimit() Time { return 500*ms + 6*(w.roundTrip()+4*w.cfg.Sync) }

// expectPrompt reports a violation if a call outlasts the wait that it has asked for by more than promptLimit, although
// nothing has failed or been delayed. Scenarios are exempt, because they overload servers and drop frames unrecorded.
// A search whose gateway may have had a stale map also gets mapDelay.
func (pc *progressChecker) expectPrompt(call *watchedCall, wait Time, search bool) {
	w, began := pc.w, pc.w.now
	if !pc.enabled() || w.cfg.Faults == nil || w.cfg.CPUCost > 1 || w.availability.disturbedAt > began-5*second {
		return
	}
	check := func() {
		from := began - separation(defaultTTL)
		if !call.pending() {
			w.stats.PromptCalls++
		} else if w.availability.classify(call.subject, from) == noFailure && w.availability.disturbedAt < began &&
			!w.availability.migrated(call.subject, began) {
			w.violate("liveness", fmt.Sprintf("%v has not completed within %v in an undisturbed cluster; %s",
				call, w.now-began, pc.explain(call.subject, from)))
		}
	}
	w.after(wait*102/100+w.promptLimit(), func() { // clocks drift
		if search && call.pending() && w.availability.hadStaleMap(call.c, began) {
			w.after(mapDelay, check)
		} else {
			check()
		}
	})
}

// migrated reports whether a shard of the subject has been in a migration since the given time. Its names are then
// unavailable for a while, which check_ownership.go bounds.
func (a *availability) migrated(s subject, from Time) bool {
	return slices.ContainsFunc(a.since(from), func(e *environment) bool {
		return slices.ContainsFunc(a.shardsOf(e, s), func(id shard.ID) bool {
			return placement.MigrationOf(e.placement, uint32(id)) != nil
		})
	})
}

// expectPrompt applies the check to a unary call.
func (u *unaryCall) expectPrompt() {
	s, wait := subject{c: u.c, session: u.c.p.name, ttl: defaultTTL}, Time(0)
	if q, ok := u.req.(interface{ GetName() string }); ok {
		s.name = q.GetName()
	}
	if q, ok := u.req.(interface{ GetWaitMs() uint64 }); ok {
		wait = Time(q.GetWaitMs()) * ms
	}
	pending := func() bool { return !u.finished && !u.c.dead && (u.session == nil || !u.session.closed) }
	u.c.w.progress.expectPrompt(&watchedCall{s, fmt.Sprintf("unary %T", u.req), pending}, wait, searches(u.req))
}

// mapDelay is the time for which a search may wait for a newer map. A gateway changes the node whose map it watches at
// most once a second, and a search repeats its request for that change every 250 ms.
const mapDelay = 1500 * ms

// searches reports whether a request makes the gateway search all shards. A search ends only if the gateway's map is as
// new as those of the nodes, because the gateway infers from the map which shards a node has searched.
func searches(request proto.Message) bool {
	switch q := request.(type) {
	case *lockv1.RevokeSessionRequest:
		return true
	case *lockv1.CloseSessionRequest:
		return len(q.Tags)+len(q.Names) == 0
	case *lockv1.KeepAliveRequest:
		return len(q.Tags)+len(q.Holds) == 0
	}
	return false
}

// hadStaleMap reports whether any gateway of a client has lacked the newest map since the given time.
func (a *availability) hadStaleMap(c *Client, from Time) bool {
	return slices.ContainsFunc(a.since(from), func(e *environment) bool {
		stale := func(g *gateway) bool { return e.generations[g.idx] < e.placement.Generation }
		return slices.ContainsFunc(c.gws, stale)
	})
}
