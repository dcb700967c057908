package worker

import (
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// renew handles a batch of session renewals. Each local leader extends the deadline and acknowledges after
// the next ReadIndex round. Followers return a leader hint.
func (w *Worker) renew(b *Renewals) {
	for _, req := range b.Batch.GetRenewals() {
		x := w.renewals.begin(b.Stream, req)
		if x == nil {
			continue
		}
		for i, tag := range req.Tags {
			switch r := w.lockReplica(shard.ID(tag.Shard)); {
			case r == nil:
			case r.leader != nil:
				r.leader.leases.admit(readItem{renew: x, entry: i})
			case r.remoteLeader() != 0:
				reply := x.response()
				reply.LeaderHints = append(reply.LeaderHints, r.leaderHint())
			}
		}
		x.flush(w.out) // send the leader hints now; acks follow after the ReadIndex round
	}
}

// admit starts the renewal of one tag, or defers it. It drops the tag if the account has used its share of the queue,
// which is safe: without an ack the client does not extend its lease.
func (ls *lessor) admit(it readItem) {
	if !ls.reads.reserveRenewal(&it, len(ls.deferred)+ls.checkpoints.waiting()) {
		return
	}
	it.renew.pending++
	if !ls.ready {
		ls.deferred = append(ls.deferred, it)
	} else {
		ls.moveDeadline(it)
	}
}

// moveDeadline takes the first steps of W4: it raises the deadline, and then queues the item for a ReadIndex round,
// or for the entry that clears its checkpoint (W6).
func (ls *lessor) moveDeadline(it readItem) {
	// A tag is not signed. A leader that is not ready may lack its registration, so it is looked up only now.
	x := it.renew
	it.reg = 0
	if v, ok := ls.m.Get(shard.Registration(x.req.Tags[it.entry].Registration)); ok && v.Session == x.session {
		it.reg = v.Registration
		ls.renew(it.reg, x.stream)
	}
	if ls.checkpoints.requestClear(it.reg) {
		ls.checkpoints.await(it)
		return
	}
	ls.reads.add(it)
}

// renew raises a registration's deadline to one TTL from now, and directs its loss hints to the stream.
func (ls *lessor) renew(reg shard.Registration, s StreamID) {
	ls.table.Renew(reg, int64(ls.now))
	ls.responder.bindStream(reg, s)
}

// acknowledge acks a renewal for which a quorum has confirmed the leadership after the deadline moved. It checks the
// rest of W4: the registration is live, and no expiry of it is in flight. A checkpoint that was proposed meanwhile has
// the moved deadline.
func (ls *lessor) acknowledge(it *readItem) {
	x := it.renew
	defer ls.renewals.done(x)
	v, ok := ls.m.Get(it.reg)
	if !ok {
		x.addTagResult(&nodev1.TagResult{Entry: uint32(it.entry)})
		return
	}
	if ls.table.Expiring(it.reg) {
		return
	}
	ls.counters.Renewals++
	ls.stats.recordUnlogged()
	ls.acknowledgeTag(x, it.entry, &v)
}
