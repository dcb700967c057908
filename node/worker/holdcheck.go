package worker

import (
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// admitHoldCheck handles a HoldCheck, which reads a session's state in one shard. It renews the lease, if requested,
// and queues the check for the next ReadIndex round.
func (r *replica) admitHoldCheck(s StreamID, req *nodev1.Request) {
	q := req.GetHoldCheck()
	it := readItem{stream: s, req: req}
	switch {
	case len(q.SessionId) != len(shard.SessionID{}):
		r.reject(s, req.Id, invalid("session_id", "must be 16 bytes"), nil)
	case r.leader == nil:
		r.rejectNotLeader(s, req.Id)
	case !r.leader.ready:
		r.reject(s, req.Id, retryHoldCheck(), nil)
	case !r.leader.reads.reserve(&it):
		r.rejectRead(&it, ErrOverloaded)
	case !r.leader.leases.startHoldCheck(&it):
		it.charge.release()
		r.reject(s, req.Id, retryHoldCheck(), nil)
	default:
		r.leader.reads.enqueue(it)
	}
}

// startHoldCheck notes the session's live registration in the item, and renews its lease if the check asks for that.
// It returns false if a checkpoint must be cleared first (W6).
func (ls *lessor) startHoldCheck(it *readItem) bool {
	q := it.req.GetHoldCheck()
	v, live := ls.m.Lookup(shard.SessionID(q.SessionId))
	it.reg = v.Registration
	it.renewed = live && (q.Renewal == nodev1.CheckRenewal_CHECK_RENEWAL_ALWAYS ||
		q.Renewal == nodev1.CheckRenewal_CHECK_RENEWAL_UNLESS_HOLDING && v.Holds <= len(q.Holds))
	if !it.renewed {
		return true
	}
	ls.renew(it.reg, it.stream)
	return !ls.checkpoints.requestClear(it.reg)
}

// retryHoldCheck makes the gateway resend one hold check shortly, without backing off the whole shard.
func retryHoldCheck() *lockv1.Failure {
	return fail(codes.Unavailable, reason.Frozen, "a change to the session's lease is in flight; retry")
}

// serveHoldCheck responds to a hold check after its ReadIndex round.
func (ls *lessor) serveHoldCheck(it *readItem, resp *nodev1.Response) {
	q := it.req.GetHoldCheck()
	session := shard.SessionID(q.SessionId)
	v, live := ls.m.Lookup(session)
	if live && (v.Registration != it.reg || ls.table.Expiring(it.reg)) {
		resp.Failure = retryHoldCheck()
		return
	}
	left := ls.promisable(v.Registration, ls.now)
	if live && it.renewed {
		left = v.TTL
		ls.counters.Renewals++
	}
	res := &nodev1.HoldCheckResult{Registration: uint64(v.Registration), Epoch: v.Epoch, LeaseMs: uint64(left / ms)}
	resp.Result = &nodev1.Response_HoldCheck{HoldCheck: res}
	for _, h := range q.Holds {
		res.Named = append(res.Named, checkHold(ls.m, session, v.Registration, h))
	}
	if q.ListHolds {
		res.Listed, res.Truncated = listHolds(ls.m, v.Registration, ls.cfg.Limits.ListedHoldBytes)
	}
	ls.workLeft -= len(res.Named) + len(res.Listed)
	e, _ := ls.m.Ended(session)
	for _, reg := range []shard.Registration{v.Registration, e.Registration} {
		res.MovedTo = append(res.MovedTo, shardIDs(ls.m.MovedTo(reg))...)
		res.FrozenTo = append(res.FrozenTo, shardIDs(ls.m.FrozenTo(reg))...)
	}
}

// checkHold treats a frozen hold like any other, because both shards of its migration protect it (W15).
func checkHold(m *shard.Machine, s shard.SessionID, reg shard.Registration, h *lockv1.HoldRef) *nodev1.CheckedHold {
	switch place, to := m.Locate(h.Name); {
	case m.Holds(reg, h.Name, shard.Token(h.Token)):
		return &nodev1.CheckedHold{
			State: lockv1.HoldState_HOLD_STATE_HELD, Recovered: m.Recovered(h.Name, shard.Token(h.Token)),
		}
	case m.Owns(h.Name):
		cause, actor, comment := m.CauseOfLoss(s, h.Name, shard.Token(h.Token))
		return &nodev1.CheckedHold{
			State: lockv1.HoldState_HOLD_STATE_LOST, Reason: lostReason(cause), Actor: actor, Comment: comment,
		}
	case place == shard.LocationMoved:
		return &nodev1.CheckedHold{State: lockv1.HoldState_HOLD_STATE_UNKNOWN, MovedTo: uint32(to)}
	}
	return &nodev1.CheckedHold{State: lockv1.HoldState_HOLD_STATE_UNKNOWN}
}

// listedOverhead is the encoded size of a listed hold without its name, in bytes.
const listedOverhead = 24

// listHolds returns up to about maxBytes of a registration's holds, without the uncollected grants.
func listHolds(m *shard.Machine, reg shard.Registration, maxBytes int) (holds []*lockv1.HoldRef, truncated bool) {
	size := 0
	m.EachHold(reg, func(name string, token shard.Token) bool {
		truncated = size > maxBytes
		if !truncated && m.Holds(reg, name, token) {
			holds = append(holds, &lockv1.HoldRef{Name: name, Token: uint64(token)})
			size += len(name) + listedOverhead
		}
		return !truncated
	})
	return holds, truncated
}

// LeaseLeft returns the remaining lease of a session as of the last step. ok is false unless the worker leads
// the shard and the session is registered there. The simulator compares it with the lease that clients were
// promised.
func (w *Worker) LeaseLeft(id shard.ID, s shard.SessionID) (left int64, ok bool) {
	r := w.lockReplica(id)
	if r == nil || !r.readyLeader() {
		return 0, false
	}
	v, _ := r.m.Lookup(s)
	return r.leader.leases.table.Remaining(v.Registration, int64(w.now))
}
