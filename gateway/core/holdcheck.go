package core

import (
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// holdChecker renews a session with hold checks, on behalf of one call (T7). Its owner must call stop or
// sendNoMore within renewalTimeout.
type holdChecker struct {
	*env
	account string
	session shard.SessionID
	renewal nodev1.CheckRenewal
	started Time
	// onResponse is called after each response has been handled, and any further hold check has been sent.
	onResponse func()

	rpcs   []*route.RPC
	failed []shard.ID
	final  bool // see sendNoMore
}

// namedHold is a hold to renew by name.
type namedHold struct {
	*lockv1.HoldRef
	owner  shard.ID            // in the map by which a KeepAlive last routed the hold
	result *nodev1.CheckedHold // nil until a shard has responded
	// These are valid if the hold is held.
	tag      tag
	leaseEnd Time
}

// decided reports whether a shard has found the hold to be held or lost.
func (h *namedHold) decided() bool {
	state := h.result.GetState()
	return state == lockv1.HoldState_HOLD_STATE_HELD || state == lockv1.HoldState_HOLD_STATE_LOST
}

func newHoldChecker(cl *call, session shard.SessionID) *holdChecker {
	return &holdChecker{env: cl.env, account: cl.account, session: session, started: cl.now(),
		renewal: nodev1.CheckRenewal_CHECK_RENEWAL_ALWAYS}
}

func holdCheckRequest(q *nodev1.HoldCheck) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_HoldCheck{HoldCheck: q}}
}

// send completes q and sends it to a shard. The callback runs only if the hold check succeeds.
func (p *holdChecker) send(to shard.ID, q *nodev1.HoldCheck, done func(*nodev1.HoldCheckResult)) {
	if p.routes.Removed(to) {
		return
	}
	if p.final {
		p.failed = append(p.failed, to)
		return
	}
	q.SessionId, q.Renewal = p.session[:], p.renewal
	msg := holdCheckRequest(q)
	msg.Account = p.account
	p.rpcs = append(p.rpcs, p.routes.Call(to, msg, func(resp *nodev1.Response) {
		if result := resp.GetHoldCheck(); result != nil {
			done(result)
		} else {
			p.failed = append(p.failed, to)
		}
		p.onResponse()
	}))
}

// name checks holds in a shard, and follows those whose locks have migrated. They have followed the given number of
// redirects already.
func (p *holdChecker) name(to shard.ID, holds []*namedHold, redirects int) {
	q := &nodev1.HoldCheck{Holds: make([]*lockv1.HoldRef, len(holds))}
	for i, h := range holds {
		q.Holds[i] = h.HoldRef
	}
	p.send(to, q, func(r *nodev1.HoldCheckResult) {
		moved := map[shard.ID][]*namedHold{}
		for i, result := range r.Named[:min(len(r.Named), len(holds))] {
			h := holds[i]
			if h.decided() { // after a change of the map, two shards may respond
				continue
			}
			h.result, h.tag, h.leaseEnd = result, tag{to, r.Registration, r.Epoch}, p.started+fromMillis(r.LeaseMs)
			if result.State == lockv1.HoldState_HOLD_STATE_UNKNOWN {
				p.out.WantMap = true
			}
			if next := shard.ID(result.MovedTo); next != 0 && redirects < route.MaxRedirects {
				moved[next] = append(moved[next], h)
			}
		}
		for _, next := range slices.Sorted(maps.Keys(moved)) {
			p.name(next, moved[next], redirects+1)
		}
	})
}

// awaited returns the shard of each hold check that has no response yet.
func (p *holdChecker) awaited() (shards []shard.ID) {
	p.rpcs = slices.DeleteFunc(p.rpcs, func(r *route.RPC) bool { return !r.Pending() })
	for _, r := range p.rpcs {
		shards = append(shards, r.Target)
	}
	return shards
}

// allAtLeaders reports whether each hold check without a response is in flight at its shard's present leader.
func (p *holdChecker) allAtLeaders() bool {
	return !slices.ContainsFunc(p.rpcs, func(r *route.RPC) bool { return r.Pending() && !r.AtLeader() })
}

// sendNoMore lets the hold checks in flight complete, but fails every retry and every further hold check.
func (p *holdChecker) sendNoMore() {
	p.final = true
	for _, r := range p.rpcs {
		r.NoRetry = true
	}
}

// stop abandons the hold checks. p may be nil.
func (p *holdChecker) stop() {
	if p == nil {
		return
	}
	for _, r := range p.rpcs {
		r.Stop()
	}
	p.rpcs = nil
}
