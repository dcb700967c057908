package worker

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// renew handles a batch of session renewals. Each local leader extends the deadline and acknowledges after
// the next ReadIndex round. Followers return a leader hint.
func (w *Worker) renew(b *Renewals) {
	for _, req := range b.Batch.GetRenewals() {
		x := w.renewals.begin(b.Stream, req)
		if x == nil {
			continue
		}
		if !x.abbreviated() && !x.hasTags() {
			w.renewals.cache(x)
		}
		for i, k := range x.known {
			switch r := w.lockReplica(shard.ID(k.Shard)); {
			case r == nil:
			case r.leader != nil && x.hasTags():
				r.leader.leases.admit(readItem{renew: x, entry: i})
			case r.leader != nil:
				if reg := r.leader.leases.renew(x, i); reg != 0 {
					r.leader.responder.bindStream(reg, x.stream)
				}
			case r.remoteLeader() != 0:
				reply := x.response()
				reply.LeaderHints = append(reply.LeaderHints, r.leaderHint())
			}
		}
		x.flush(w.out) // send the leader hints now; acks follow after the ReadIndex round
	}
}

// notifyIfEnded repeats the RegistrationEnded push for a registration that the client still renews; the first
// may have been lost with a stream or a leader. It needs no ReadIndex, because an ended registration never
// becomes live again.
func (ls *lessor) notifyIfEnded(x *renewal, k *nodev1.ListedTag) {
	m, reg := ls.m, shard.Registration(k.Registration)
	if !m.HasEnded(reg) {
		return
	}
	e := &lockv1.RegistrationEndedEvent{
		Shard: k.Shard, Registration: k.Registration, MovedToShards: ls.successors(x.session, reg),
	}
	if v, ok := m.Ended(x.session); ok && v.Registration == reg {
		e.Reason, e.Actor, e.Comment = lostReason(v.Reason), v.Actor, v.Comment
	}
	ls.out.Replies = append(ls.out.Replies, Reply{Stream: x.stream, Push: &nodev1.Push{SessionId: x.req.SessionId,
		Event: &nodev1.Push_RegistrationEnded{RegistrationEnded: e}}})
}

// successors returns the shards in which holds or waits of a session's ended registration may live on. That includes
// this shard if the expiry spared incoming ones.
func (r *shardEnv) successors(session shard.SessionID, ended shard.Registration) []uint32 {
	ids := r.m.MigrationTargets(ended)
	if v, _ := r.m.Lookup(session); v.Incoming > 0 {
		ids = append(ids, r.shard)
	}
	return shardIDs(ids)
}

// renew renews the session's registration in this shard and returns it, or 0. entry is the shard's index in x.known.
func (ls *lessor) renew(x *renewal, entry int) shard.Registration {
	// The listed number is almost always current, which saves a lookup by session and its cache misses.
	v, ok := ls.m.Get(shard.Registration(x.known[entry].Registration))
	if !ok || v.Session != x.session {
		ls.notifyIfEnded(x, x.known[entry])
		v, ok = ls.m.Lookup(x.session)
	}
	if !ok || superseded(x.req, &v) || !ls.admit(readItem{renew: x, entry: entry, reg: v.Registration}) {
		return 0 // safe: without an ack the client does not extend its lease
	}
	return v.Registration
}

// admit starts the renewal of one entry, or defers it. It returns false if the account has used its share of the queue.
func (ls *lessor) admit(it readItem) bool {
	if !ls.reads.reserveRenewal(&it, len(ls.deferred)) {
		return false
	}
	it.renew.pending++
	if ls.blocked() {
		ls.deferred = append(ls.deferred, it)
	} else {
		ls.moveDeadline(it)
	}
	return true
}

// moveDeadline takes the first steps of W4: it raises the deadline, and then queues the item for a ReadIndex round.
func (ls *lessor) moveDeadline(it readItem) {
	from := int64(ls.now)
	if x := it.renew; x.hasTags() {
		// A tag is not signed. A leader that is not ready may lack its registration, so it is looked up only now.
		it.reg = 0
		if v, ok := ls.m.Get(shard.Registration(x.known[it.entry].Registration)); ok && v.Session == x.session {
			it.reg = v.Registration
			from -= renewalAge(x.req.AgeMs, v.TTL)
		}
	}
	ls.table.Renew(it.reg, from)
	ls.reads.add(it)
}

// superseded reports whether the session has resumed on a newer stream than the one that sent the renewal.
func superseded(n *nodev1.Renew, v *shard.RegistrationView) bool {
	return n.StreamGen < v.StreamGen
}

// acknowledge acks a renewal whose ReadIndex round, started after the deadline moved, has completed in this
// term. It checks the rest of W4: no lease checkpoint is in flight, the registration is live, and no expiry of it is in
// flight.
func (ls *lessor) acknowledge(it *readItem) {
	if ls.barrier != 0 {
		ls.deferred, it.charge = append(ls.deferred, *it), charge{}
		return
	}
	x := it.renew
	defer ls.renewals.done(x)
	v, ok := ls.m.Get(it.reg)
	if !ok && x.hasTags() {
		x.addTagResult(&nodev1.TagResult{Entry: uint32(it.entry)})
	}
	if !ok || superseded(x.req, &v) || ls.table.Expiring(it.reg) {
		return
	}
	ls.counters.Renewals++
	if x.hasTags() {
		ls.acknowledgeTag(x, it.entry, &v)
		return
	}
	since, diff := uint64(0), v.Checksum
	if x.known[it.entry].Registration == uint64(it.reg) {
		since, diff = x.known[it.entry].Epoch, v.Checksum-x.known[it.entry].Checksum
		if v.Incoming > 0 && diff == ls.m.IncomingChecksum(it.reg) {
			diff = 0 // the client still renews these at the source
		}
		if x.abbreviated() && since == v.Epoch && diff == 0 {
			x.markUnchanged(it.entry)
			return
		}
	}
	c := &lockv1.RenewAck{Shard: uint32(ls.shard), Registration: uint64(it.reg), Epoch: v.Epoch,
		ChecksumDiff: int64(diff)}
	if since < v.Epoch {
		ls.addDetails(x, c, since)
	}
	reply := x.response()
	reply.Acks = append(reply.Acks, c)
}

// addDetails adds the changes after an epoch to an ack. If the account has used its share of this tick, the ack only
// tells the client to read its inventory, which takes turns with other reads.
func (ls *lessor) addDetails(x *renewal, c *lockv1.RenewAck, since uint64) {
	reg, pool := shard.Registration(c.Registration), ls.renewals.ackBudget()
	if !pool.Take(x.req.Account, 1) {
		c.EventsDropped = true
		return
	}
	var events []shard.EpochEvent
	_, events, c.EventsDropped, _ = ls.m.Events(reg, since)
	for _, e := range events {
		if e.Change != shard.ChangeLost {
			// A migration changed the registration. The client must resync to learn which of its holds this shard still
			// renews (W18).
			c.EventsDropped = true
			continue
		}
		c.Events = append(c.Events,
			&lockv1.EpochEvent{Epoch: e.Epoch, Kind: &lockv1.EpochEvent_Lost{Lost: &lockv1.LostHold{
				Name: e.Name, Token: uint64(e.Token), Seq: e.Acquire.Seq, Reason: lostReason(e.Reason), Actor: e.Actor,
				Comment: e.Comment}}})
	}
	if c.EventsDropped {
		// This saves the client a round trip to each shard of a migration, which a loaded cluster may not complete
		// within the lease.
		c.Inventory = ls.ackInventory(reg, since)
	}
	if len(events) > 0 || c.Inventory != nil {
		pool.Charge(x.req.Account, int64(proto.Size(c)+ackEventBytes*len(events)))
	}
}
