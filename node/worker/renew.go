package worker

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// renewals takes a batch of heartbeats. In each shard that is led here the deadline
// moves and an acknowledgement waits for the next ReadIndex round; for the other
// shards the gateway gets a leader hint.
func (w *Worker) renewals(b *Renewals) {
	for _, n := range b.Batch.GetRenewals() {
		x := w.renewing.begin(b.Stream, n)
		if x == nil {
			continue
		}
		w.missedEnds(x)
		for i, k := range x.known {
			if r := w.byShard[shard.ID(k.Shard)]; r != nil && r.m != nil {
				r.renew(x, i)
			}
		}
		x.flush(w.out) // leader hints
	}
}

// missedEnds tells a caller of the registrations that it believes in and that
// have ended: the news went to the stream that spoke for them at the leader of
// then, and both may be gone. A number that was given out and is not live has
// ended for good, so that what is applied here decides it.
func (w *Worker) missedEnds(x *renewal) {
	for _, k := range x.known {
		r := w.byShard[shard.ID(k.Shard)]
		if r == nil || !r.leading || r.m == nil || !r.m.Over(shard.Registration(k.Registration)) {
			continue
		}
		e := &lockv1.RegistrationEndedEvent{Shard: k.Shard, Registration: k.Registration,
			MovedToShards: shardIDs(r.m.Elsewhere(shard.Registration(k.Registration)))}
		if v, ok := r.m.Ended(x.session); ok && uint64(v.Registration) == k.Registration {
			e.Reason, e.Actor, e.Comment = lostReason(v.Reason), v.By, v.Why
		}
		w.out.Replies = append(w.out.Replies, Reply{Stream: x.stream, Push: &nodev1.Push{SessionId: x.req.SessionId,
			Event: &nodev1.Push_RegistrationEnded{RegistrationEnded: e}}})
	}
}

// renew renews the session's registration in this shard. entry is the shard's
// index in x.known.
func (r *replica) renew(x *renewal, entry int) {
	if !r.leading {
		if h := r.hint(); h.Node != 0 && h.Node != uint64(r.w.cfg.Node) {
			reply := x.response()
			reply.LeaderHints = append(reply.LeaderHints, h)
		}
		return
	}
	// Reads are rejected at Limits.Reads, so they cannot crowd out renewals.
	v, ok := r.m.Lookup(x.session)
	if !ok || superseded(x.req, &v) || r.reads.size() >= 2*r.w.cfg.Limits.Reads {
		return // silence never renews
	}
	r.speaks(v.Registration, x.stream)
	x.pending++
	it := readItem{renew: x, entry: entry, reg: v.Registration}
	if mutantEarlyAck && !r.ready {
		r.acknowledge(&it)
		return
	}
	if !r.ready || r.blockAcks != 0 {
		r.reads.held = append(r.reads.held, it)
		return
	}
	r.leases.Renew(v.Registration, int64(r.w.now))
	if mutantUnconfirmedAck {
		r.acknowledge(&it)
		return
	}
	r.reads.next = append(r.reads.next, it)
}

// superseded: the session was resumed by a newer stream than the one that this
// renewal came by.
func superseded(n *nodev1.Renew, v *shard.RegistrationView) bool {
	return n.StreamGen < v.StreamGen
}

// releaseHeld lets the renewals in that had to wait. They count from now: the
// callers' own leases count from when they sent.
func (r *replica) releaseHeld() {
	held := r.reads.held
	r.reads.held = nil
	for _, it := range held {
		r.leases.Renew(it.reg, int64(r.w.now))
		r.reads.next, r.reads.prompt = append(r.reads.next, it), true
	}
}

// acknowledge tells that a renewal took effect. The order that makes it true
// (W4): the first entry of this term applied; the deadline moved; a
// confirmation begun after that succeeded and its index has applied; the office
// has not changed since, or the round would be gone; the registration is live
// and no expiry of it is proposed; no handover is out.
func (r *replica) acknowledge(it *readItem) {
	if r.blockAcks != 0 {
		r.reads.held = append(r.reads.held, *it)
		return
	}
	x := it.renew
	defer r.w.renewing.done(x, r.w.out)
	v, ok := r.m.Get(it.reg)
	if !ok || superseded(x.req, &v) || !(mutantEarlyAck && r.leases == nil) && r.leases.Expiring(it.reg) {
		return
	}
	r.w.counters.Renewals++
	since, diff := uint64(0), v.Checksum
	if x.known[it.entry].Registration == uint64(it.reg) {
		since, diff = x.known[it.entry].Epoch, v.Checksum-x.known[it.entry].Checksum
		if x.abbreviated() && (since == v.Epoch && diff == 0 || mutantUnchangedEpoch) {
			x.markUnchanged(it.entry)
			return
		}
	}
	epoch, events, dropped, _ := r.m.Events(it.reg, since)
	c := &lockv1.RenewAck{Shard: uint32(r.shard), Registration: uint64(it.reg), Epoch: epoch, EventsDropped: dropped,
		ChecksumDiff: int64(diff)}
	for _, e := range events {
		if e.Change != shard.ChangeLost {
			// Something is on its way, or came: only an inventory says what this covers.
			c.EventsDropped = c.EventsDropped || !mutantAckInTransit
			continue
		}
		c.Events = append(c.Events, &lockv1.EpochEvent{Epoch: e.Epoch, Kind: &lockv1.EpochEvent_Lost{Lost: &lockv1.LostHold{
			Name: e.Name, Token: uint64(e.Token), Seq: e.Acquire.Seq, Reason: lostReason(e.Reason), Actor: e.By, Comment: e.Why}}})
	}
	reply := x.response()
	reply.Acks = append(reply.Acks, c)
}
