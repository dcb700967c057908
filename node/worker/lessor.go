package worker

import (
	"github.com/mortise-lock/mortise/node/lease"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// maxIdleRegistrations is the number of registrations in a shard from which even those without holds or waits expire,
// so that those of dead clients cannot exhaust shard.Limits.Registrations.
const maxIdleRegistrations = 150_000

// lessor renews and expires the leases of a lock shard during one term.
type lessor struct {
	*termEnv
	proposer  *proposer
	reads     *reader
	responder *responder
	renewals  *renewalTable

	table *lease.Table // nil until the leader is ready
	// barrier is a log index, or 0. It is set when a lease checkpoint records the deadlines. Renewals are
	// blocked until an entry of this term with a greater index applies (W6).
	barrier uint64
	// deferred holds the renewals that wait for the leader to become ready (W3) or for the barrier.
	deferred []readItem
	// deferredPause is the total length of the process pauses since the barrier was set, in nanoseconds.
	deferredPause int64
	// mismatches has the registrations whose latest tag came with a wrong checksum.
	mismatches map[shard.Registration]mismatch
}

// leaseCheckpoint is an applied LeaseCheckpoint command and its log index.
type leaseCheckpoint struct {
	index     uint64
	remaining []shard.LeaseRemainder
}

// start builds the lease table. Every registration gets a full TTL, unless a lease checkpoint directly
// precedes the term's first entry and records less (W7).
func (ls *lessor) start() {
	now := int64(ls.now)
	ls.table = lease.NewTable(int(ls.m.Stats().Registrations))
	ls.mismatches = map[shard.Registration]mismatch{}
	for v := range ls.m.Registrations {
		ls.table.Grant(v.Registration, v.TTL, now)
	}
	if ls.lastCheckpoint.index == ls.raft.FirstIndex-1 {
		for _, c := range ls.lastCheckpoint.remaining {
			if v, ok := ls.m.Get(c.Registration); ok && v.Epoch == c.Epoch {
				ls.table.Cap(c.Registration, c.Remaining, now)
			}
		}
	}
	ls.resumeDeferred()
}

// blocked reports whether renewals must not move deadlines now (W3, W6).
func (ls *lessor) blocked() bool { return ls.table == nil || ls.barrier != 0 }

// maybeUnblock resumes renewals if the applied entry e is of this term and follows the barrier index (W6).
func (ls *lessor) maybeUnblock(e *raftpb.Entry) {
	if ls.barrier != 0 && e.GetTerm() == ls.group.Term && e.GetIndex() > ls.barrier {
		ls.table.Shift(ls.deferredPause)
		ls.barrier, ls.deferredPause = 0, 0
		ls.resumeDeferred()
	}
}

// resumeDeferred processes the deferred renewals as if they arrived now. That is safe because clients measure
// their leases from the earlier send time.
func (ls *lessor) resumeDeferred() {
	for _, it := range ls.deferred {
		ls.moveDeadline(it)
		ls.reads.flush()
	}
	ls.deferred = nil
}

// extendForPause extends all deadlines by d, the length of a process pause.
func (ls *lessor) extendForPause(d int64) {
	if ls.barrier != 0 {
		ls.deferredPause += d // a successor may be using the recorded deadlines (W6)
	} else if ls.table != nil {
		ls.table.Shift(d)
	}
}

// observe updates the lease table for an applied event.
func (ls *lessor) observe(ev *shard.Event) {
	switch now := int64(ls.now); ev.Kind {
	case shard.EventRegistered:
		ls.table.Grant(ev.Registration, ev.TTL, now)
		if ev.Shard != 0 { // created by a migration; a later EventImported sets the deadline
			ls.table.Cap(ev.Registration, 0, now)
		}
	case shard.EventImported:
		ls.table.Extend(ev.Registration, ev.LeaseRemaining, now)
	case shard.EventRegistrationEnded:
		ls.table.Forget(ev.Registration)
		delete(ls.mismatches, ev.Registration)
	}
}

// activate starts the lease of a registration to which an acquire gave its first hold or wait (W20).
func (ls *lessor) activate(reg shard.Registration, proposed Time) {
	ls.table.Activate(reg, int64(proposed), ls.barrier != 0)
}

// renewWaits renews a registration for an acquire that waits in it, unless it has a hold: the caller of a waiting call
// may have stalled (T9).
func (ls *lessor) renewWaits(reg shard.Registration) {
	if v, ok := ls.m.Get(reg); ok && v.Holds == 0 && !ls.blocked() {
		ls.table.Renew(reg, int64(ls.now))
	}
}

// remaining returns the lease time that a registration has left at the given time, in nanoseconds.
func (ls *lessor) remaining(reg shard.Registration, at Time) int64 {
	left, _ := ls.table.Remaining(reg, int64(at))
	return left
}

// expiryFailed handles an Expire that had no effect. It is retried if the deadline is still in the past.
func (ls *lessor) expiryFailed(reg shard.Registration) { ls.table.CancelExpiry(reg) }

// expire queues an Expire for each registration whose deadline has passed. The command has no effect in
// another term or epoch, so a deposed leader cannot expire a registration (W5).
func (ls *lessor) expire() {
	m, p := ls.m, ls.proposer
	if ls.blocked() || !p.canPropose() || p.hasInternal() {
		return
	}
	// One entry's worth at a time, so that client commands get their turn during a mass expiry.
	for n, size := 0, 0; n < ls.cfg.Limits.ExpirePerEntry && size < ls.cfg.Limits.BatchBytes; n++ {
		ls.expired = ls.table.Expired(int64(ls.now), 1, ls.expired[:0])
		if len(ls.expired) == 0 {
			return
		}
		reg := ls.expired[0]
		switch v, ok := m.Get(reg); {
		case !ok:
			ls.table.Forget(reg)
		case !v.NeedsLease() && v.Incoming > 0:
			ls.table.Suspend(reg) // until the span is activated (W15)
		case !v.NeedsLease() && ls.table.Len() < maxIdleRegistrations:
			ls.table.Suspend(reg) // it protects no lock, and goes idle (T8)
		default:
			size += p.enqueueInternal(shard.Command{
				Kind: shard.KindExpire, Registration: reg, Epoch: v.Epoch, Term: ls.group.Term,
			}, 0)
		}
	}
}

// checkpoint returns the remaining lease times of the registrations that were not renewed within a third of
// their TTL. It omits registrations that need no lease, so that an acquire in flight can still raise their deadlines.
func (ls *lessor) checkpoint() []shard.LeaseRemainder {
	left := ls.table.Checkpoint(int64(ls.now), func(reg shard.Registration) bool {
		v, ok := ls.m.Get(reg)
		return ok && v.NeedsLease()
	})
	out := make([]shard.LeaseRemainder, 0, len(left))
	for _, l := range left {
		if v, ok := ls.m.Get(l.Registration); ok {
			out = append(out, shard.LeaseRemainder{
				Registration: l.Registration, Epoch: v.Epoch, Remaining: l.Remaining,
			})
		}
	}
	return out
}

// maxCheckpointLeases bounds the size of a lease checkpoint. Above it, a transfer proceeds without a
// checkpoint and all registrations get a full TTL.
const maxCheckpointLeases = 16384

// proposeCheckpoint proposes a lease checkpoint, if one is needed, and blocks renewals (W6). It returns false
// if raft dropped the proposal.
func (ls *lessor) proposeCheckpoint() bool {
	c := shard.Command{Kind: shard.KindLeaseCheckpoint, LeaseCheckpoint: ls.checkpoint()}
	if len(c.LeaseCheckpoint) == 0 || len(c.LeaseCheckpoint) > maxCheckpointLeases {
		return true
	}
	if !ls.proposer.proposeAlone(c) {
		return false
	}
	ls.barrier = ls.raft.LastIndex
	return true
}
