package sim

import (
	"errors"
	"slices"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// This file has the admin who changes the limits of counted locks. It is the counterpart of
// gateway/internal/policy/await_limits.go.

// NoLimit removes a setting if it is passed to SetLimit.
const NoLimit = -1

// confirmTimeout bounds both rounds of a confirmation.
const confirmTimeout = 5 * second

// limitPatterns overlap each other and the names of the workload.
var limitPatterns = []string{"job*", namePrefix + "*", namePrefix + "1*"}

// LimitChange tracks one change of a setting.
type LimitChange struct {
	Done    bool
	Outcome history.Outcome // OK, Unconfirmed, Rejected or OutcomeUnknown
}

// changesLimits reports whether the workload has an admin who changes limits.
func (w *World) changesLimits() bool { return w.cfg.Load != nil && w.cfg.Load.SetLimit > 0 }

// hasLimitSettings reports whether the cluster's version has limits as settings.
func (w *World) hasLimitSettings() bool { return placement.VersionOf(w.maps.newest) >= limit.Version }

// allNodesHaveLimits reports whether every node knows of that version. The others refuse an acquire without a limit.
func (w *World) allNodesHaveLimits() bool {
	return !slices.ContainsFunc(w.nodes, func(n *node) bool {
		return !n.dead && n.storedMap != nil && placement.VersionOf(n.storedMap) < limit.Version
	})
}

// changeRandomLimit sets, pauses or removes the limit of a name or a pattern. Below cluster version 3, it overrides the
// limit of a lock instead.
func (c *Client) changeRandomLimit() {
	w := c.w
	if !w.hasLimitSettings() {
		c.overrideRandomLimit()
		return
	}
	pattern := pick(w, limitPatterns)
	if n := w.randomName(); n.limit > 0 && w.rng.IntN(2) == 0 {
		pattern = n.name
	}
	c.SetLimit(pattern, pick(w, []int{NoLimit, NoLimit, NoLimit, NoLimit, 0, 1, 1, 2, 3, 4, 6}))
}

// changeLimitDuringFreeze often makes a change coincide with the migration of a span, which is otherwise too brief.
func (w *World) changeLimitDuringFreeze() {
	if w.changesLimits() && w.hasLimitSettings() && !w.workloadStopped && w.rng.IntN(4) == 0 {
		w.after(0, pick(w, w.Clients).changeRandomLimit)
	}
}

// overrideRandomLimit fails unless it picks a counted lock in use. The history does not record an override, so the new
// limit is not higher than that of the acquires.
func (c *Client) overrideRandomLimit() {
	n := c.w.randomName()
	permits := max(n.limit, 2) // at least the permits of one acquire
	permits = max(min(n.limit, 2+c.w.rng.Uint32N(permits-1)), 1)
	req := &lockv1.SetLimitRequest{Name: n.name, Limit: &permits, Reason: "injected by simulator"}
	c.unary(c.randomGateway(), req, 3*second, func(any, *lockv1.Failure) {})
}

// SetLimit stores a setting in the meta shard, and then asks a gateway of the client to confirm it.
func (c *Client) SetLimit(pattern string, permits int) *LimitChange {
	w, g, change, began := c.w, c.randomGateway(), new(LimitChange), c.w.now
	if w.leader(0) == nil {
		return &LimitChange{true, history.Rejected}
	}
	e := history.Event{
		Kind: history.Invoke, Client: c.Index, Node: -1, Op: history.SetLimit, Call: w.newCall(), Name: pattern,
		Limit: uint32(max(permits, 0)), Remove: permits == NoLimit,
	}
	w.record(e)
	finish := func(o history.Outcome) {
		change.Done, change.Outcome, e.Kind, e.Outcome = true, o, history.Return, o
		w.record(e)
	}
	setting := placement.SettingOf(&placementv1.Limit{Pattern: pattern, Permits: e.Limit})
	if e.Remove {
		setting.Value = nil
	}
	q := &placementv1.ChangeSettingsRequest{Edits: []*placementv1.SettingEdit{{Setting: setting}}, Actor: "simadmin"}
	w.propose(q, func(r worker.CallResult) {
		if _, rejected := errors.AsType[*placement.RuleError](r.Err); rejected {
			finish(history.Rejected)
		} else if r.Err != nil {
			finish(history.OutcomeUnknown)
		} else {
			g.confirmLimits(r.Map, began, finish)
		}
	})
	return change
}

// confirmLimits runs the two rounds for a map that was stored after the time began. It calls done once, with OK or
// Unconfirmed.
func (g *gateway) confirmLimits(m *placementv1.Map, began Time, done func(history.Outcome)) {
	w, finished, deadline := g.w, false, g.w.now+confirmTimeout
	finish := func(confirmed bool) {
		switch {
		case finished:
		case confirmed:
			w.limits.confirm(m.LimitsGeneration, began)
			done(history.OK)
		default:
			w.cover(pathLimitUnconfirmed)
			done(history.Unconfirmed)
		}
		finished = true
	}
	w.after(confirmTimeout+second, func() { finish(false) }) // the gateway has crashed or is paused
	g.awaitLimits(m.Generation, deadline, func(confirmed bool) {
		if !confirmed || w.leader(0) == nil {
			finish(false)
			return
		}
		g.awaitLimits(w.maps.newest.Generation, deadline, finish)
	})
}

// limitsRound is the transport of an AwaitLimitsRequest, whose response is not a message of the lock service.
type limitsRound struct{ done func(confirmed bool) }

func (limitsRound) send(*lockv1.StreamResponse) {}
func (limitsRound) end(*lockv1.Failure)         {}

// awaitLimits runs one round, unless the gateway is down. The deadline is in world time.
func (g *gateway) awaitLimits(generation uint64, deadline Time, done func(confirmed bool)) {
	if g.core == nil {
		return
	}
	g.p.later(0, func() {
		call := &gwcore.Call{Request: &placementv1.AwaitLimitsRequest{Generation: generation}}
		call.Deadline = g.now() + max(deadline-g.w.now, 1)
		g.newStream(g.p, limitsRound{done}).post([]*gwcore.Call{call}, true)
	})
}

func (r limitsRound) receive(reply *gwcore.Reply) {
	resp, ok := reply.Response.(*placementv1.AwaitLimitsResponse)
	r.done(ok && reply.Failure == nil && len(resp.PendingShards) == 0)
}

// isLimitRejection reports whether an acquire has failed because its lock has no limit or too low a limit.
func isLimitRejection(f *lockv1.Failure) bool {
	return reason.Of(f) == reason.NoLimit || reason.Of(f) == reason.LimitMismatch
}

// coverLimitRejection counts a wait that a change of its limit has rejected. P12 then judges the session's holds.
func (g *Grant) coverLimitRejection() {
	g.s.w.cover(pathWaitRejected)
	for _, other := range g.s.list {
		if other.Protected() {
			g.s.w.cover(pathWaitRejectedBesideHold)
			return
		}
	}
}
