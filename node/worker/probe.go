package worker

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// admitProbe handles a Probe, which reads a unary session's state in one shard. It renews the lease, if requested, and
// queues the probe for the next ReadIndex round.
func (r *replica) admitProbe(s StreamID, req *nodev1.Request) {
	q := req.GetProbe()
	// A probe without a lock name may renew the lease, so it gets a higher limit. Plain reads and probes of single
	// holds, of which one KeepAlive sends many, then cannot crowd out renewals.
	limit := r.w.cfg.Limits.Reads
	if q.Name == "" {
		limit *= 2
	}
	switch {
	case len(q.SessionId) != len(shard.SessionID{}):
		r.w.reject(s, req.Id, invalid("session_id", "must be 16 bytes"), nil)
	case r.leader == nil:
		r.rejectNotLeader(s, req.Id)
	case r.leader.reads.pending() >= limit:
		r.rejectOverloaded(s, req.Id, "pending_reads", limit)
	case r.leader.leases.blocked():
		r.w.reject(s, req.Id, retryProbe(), nil)
	default:
		v, live := r.m.Lookup(shard.SessionID(q.SessionId))
		if live && q.Renew {
			r.leader.leases.table.Renew(v.Registration, int64(r.w.now))
		}
		r.leader.reads.enqueue(readItem{stream: s, req: req, reg: v.Registration})
	}
}

// retryProbe makes the gateway resend one probe shortly, without backing off the whole shard.
func retryProbe() *lockv1.Failure {
	return fail(codes.Unavailable, reason.Frozen, "a change to the session's lease is in flight; retry")
}

// serveProbe responds to a probe after its ReadIndex round. regAtArrival is the registration that was live when the
// probe arrived, or 0.
func (ls *lessor) serveProbe(q *nodev1.Probe, regAtArrival shard.Registration, resp *nodev1.Response) {
	// Both shards of a migration protect a frozen hold (W15).
	if q.Name != "" && !ls.r.m.Owns(q.Name) && ls.r.failUnlessServed(q.Name, resp) {
		return
	}
	session := shard.SessionID(q.SessionId)
	v, live := ls.r.m.Lookup(session)
	if live && (v.Registration != regAtArrival || ls.table.Expiring(regAtArrival)) {
		resp.Failure = retryProbe()
		return
	}
	left, _ := ls.table.Remaining(v.Registration, int64(ls.w.now))
	if live && q.Renew {
		left = v.TTL
		ls.w.counters.Renewals++
	}
	res := &nodev1.ProbeResult{Registration: uint64(v.Registration), Epoch: v.Epoch, LeaseMs: uint64(left / ms),
		Holds: uint64(v.Holds), Waits: uint64(v.Waits)}
	resp.Result = &nodev1.Response_Probe{Probe: res}
	if q.Name != "" {
		res.Held = ls.r.m.Holds(v.Registration, q.Name, shard.Token(q.Token))
		return
	}
	e, ended := ls.r.m.Ended(session)
	if ended {
		res.Ended = &nodev1.EndedRegistration{Registration: uint64(e.Registration), Reason: lostReason(e.Reason),
			Actor: e.Actor, Comment: e.Comment}
		if q.LossesAfter != nil && (e.Reason == shard.ReasonExpired || e.Reason == shard.ReasonRevoked) {
			res.Ended.Holds, res.Ended.Lost = uint64(e.Holds), lostHolds(e.Lost, e.Reason, e.Actor, e.Comment)
		}
	}
	for _, reg := range []shard.Registration{v.Registration, e.Registration} {
		moved, frozen := ls.r.m.Destinations(reg)
		res.MovedTo, res.FrozenTo = append(res.MovedTo, shardIDs(moved)...), append(res.FrozenTo, shardIDs(frozen)...)
	}
	for _, l := range ls.r.m.Links(session) {
		res.Links = append(res.Links, &nodev1.Link{Shard: uint32(l.Shard), Version: l.Version, Active: l.Active,
			Old: int64(ls.l.leaderTime())-l.Version >= int64(ls.r.m.Limits().Retention.Idle)})
	}
	if q.LossesAfter != nil {
		res.Losses = lossesAfter(ls.r.m, v.Registration, q.LossesAfter)
		res.UnnamedLossEpoch = ls.r.m.UnlistedLossEpoch(v.Registration)
	}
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
