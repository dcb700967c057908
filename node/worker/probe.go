package worker

import (
	"encoding/hex"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// maxOrphans bounds the orphans in a ProbeResult, and thereby the holds that a probe visits beyond those that it names.
const maxOrphans = 64

// admitProbe handles a Probe, which reads a unary session's state in one shard. It renews the lease, if requested, and
// queues the probe for the next ReadIndex round.
func (r *replica) admitProbe(s StreamID, req *nodev1.Request) {
	q := req.GetProbe()
	it := readItem{stream: s, req: req}
	switch {
	case len(q.SessionId) != len(shard.SessionID{}):
		r.reject(s, req.Id, invalid("session_id", "must be 16 bytes"), nil)
	case r.leader == nil:
		r.rejectNotLeader(s, req.Id)
	case r.leader.leases.blocked():
		r.reject(s, req.Id, retryProbe(), nil)
	case !r.leader.reads.reserve(&it):
		r.rejectRead(&it, ErrOverloaded)
	default:
		it.reg = r.leader.leases.startProbe(q)
		r.leader.reads.enqueue(it)
	}
}

// startProbe renews the lease, if requested, and returns the session's live registration or 0.
func (ls *lessor) startProbe(q *nodev1.Probe) shard.Registration {
	v, live := ls.m.Lookup(shard.SessionID(q.SessionId))
	if live && q.Renew {
		ls.table.Renew(v.Registration, int64(ls.now)-probeAge(q, v.TTL))
	}
	return v.Registration
}

func probeAge(q *nodev1.Probe, ttl int64) int64 { return int64(min(q.AgeMs, uint64(ttl/ms))) * ms }

// retryProbe makes the gateway resend one probe shortly, without backing off the whole shard.
func retryProbe() *lockv1.Failure {
	return fail(codes.Unavailable, reason.Frozen, "a change to the session's lease is in flight; retry")
}

// serveProbe responds to a probe after its ReadIndex round. regAtArrival is the registration that was live when the
// probe arrived, or 0.
func (ls *lessor) serveProbe(q *nodev1.Probe, regAtArrival shard.Registration, resp *nodev1.Response) {
	session := shard.SessionID(q.SessionId)
	v, live := ls.m.Lookup(session)
	if live && (v.Registration != regAtArrival || ls.table.Expiring(regAtArrival)) {
		resp.Failure = retryProbe()
		return
	}
	left := ls.remaining(v.Registration, ls.now)
	if live && q.Renew {
		left = v.TTL - probeAge(q, v.TTL)
		ls.counters.Renewals++
	}
	res := &nodev1.ProbeResult{Registration: uint64(v.Registration), Epoch: v.Epoch, LeaseMs: uint64(left / ms),
		Holds: uint64(v.Holds), Waits: uint64(v.Waits)}
	resp.Result = &nodev1.Response_Probe{Probe: res}
	ls.workLeft -= len(q.Holds)
	for _, h := range q.Holds {
		res.Named = append(res.Named, probeHold(ls.m, v.Registration, h))
	}
	for _, s := range ls.m.HoldSums(v.Registration) {
		res.Sums = append(res.Sums, &nodev1.HoldSum{Count: s.Count, Checksum: s.Checksum})
	}
	if q.FindOrphans {
		res.Orphans = findOrphans(ls.m, v.Registration, q.Holds)
	}
	e, ended := ls.m.Ended(session)
	if ended {
		res.Ended = &nodev1.EndedRegistration{Registration: uint64(e.Registration), Reason: lostReason(e.Reason),
			Actor: e.Actor, Comment: e.Comment}
		if q.LossesAfter != nil && (e.Reason == shard.ReasonExpired || e.Reason == shard.ReasonRevoked) {
			res.Ended.Holds, res.Ended.Lost = uint64(e.Holds), lostHolds(e.Lost, e.Reason, e.Actor, e.Comment)
		}
	}
	for _, reg := range []shard.Registration{v.Registration, e.Registration} {
		res.MovedTo = append(res.MovedTo, shardIDs(ls.m.MovedTo(reg))...)
		res.FrozenTo = append(res.FrozenTo, shardIDs(ls.m.FrozenTo(reg))...)
	}
	for _, l := range ls.m.Links(session) {
		res.Links = append(res.Links, &nodev1.Link{Shard: uint32(l.Shard), Version: l.Version, Active: l.Active,
			Old: int64(ls.leaderTime())-l.Version >= int64(ls.m.Limits().Retention.Idle)})
	}
	if q.LossesAfter != nil {
		res.Losses = lossesAfter(ls.m, v.Registration, q.LossesAfter)
		res.UnnamedLossEpoch = ls.m.UnlistedLossEpoch(v.Registration)
	}
}

// probeHold treats a frozen hold like any other, because both shards of its migration protect it (W15).
func probeHold(m *shard.Machine, reg shard.Registration, h *lockv1.HoldRef) *nodev1.ProbedHold {
	switch place, to := m.Locate(h.Name); {
	case m.Holds(reg, h.Name, shard.Token(h.Token)):
		return &nodev1.ProbedHold{State: lockv1.HoldState_HOLD_STATE_HELD}
	case m.Owns(h.Name):
		return &nodev1.ProbedHold{State: lockv1.HoldState_HOLD_STATE_LOST}
	case place == shard.LocationMoved:
		return &nodev1.ProbedHold{State: lockv1.HoldState_HOLD_STATE_UNKNOWN, MovedTo: uint32(to)}
	}
	return &nodev1.ProbedHold{State: lockv1.HoldState_HOLD_STATE_UNKNOWN}
}

// findOrphans returns up to maxOrphans holds of a registration that are not named.
func findOrphans(m *shard.Machine, reg shard.Registration, named []*lockv1.HoldRef) (orphans []*lockv1.Orphan) {
	known := make(map[shard.InventoryHold]bool, len(named))
	for _, h := range named {
		known[shard.InventoryHold{Name: h.Name, Token: shard.Token(h.Token)}] = true
	}
	m.EachHold(reg, func(h shard.InventoryHold) bool {
		if !known[shard.InventoryHold{Name: h.Name, Token: h.Token}] {
			orphans = append(orphans, &lockv1.Orphan{
				Name: h.Name, Token: uint64(h.Token), RequestId: hex.EncodeToString(h.Acquire.RequestID[:]),
			})
		}
		return len(orphans) < maxOrphans
	})
	return orphans
}

func lossesAfter(m *shard.Machine, reg shard.Registration, known *lockv1.KnownEpoch) (losses []*lockv1.EpochEvent) {
	var since uint64
	if known.Registration == uint64(reg) {
		since = known.Epoch
	}
	_, events, _, _ := m.Events(reg, since)
	for _, e := range events {
		if e.Change == shard.ChangeLost {
			hold := &lockv1.LostHold{Name: e.Name, Token: uint64(e.Token), Reason: lostReason(e.Reason),
				Actor: e.Actor, Comment: e.Comment}
			losses = append(losses, &lockv1.EpochEvent{Epoch: e.Epoch, Kind: &lockv1.EpochEvent_Lost{Lost: hold}})
		}
	}
	return losses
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
