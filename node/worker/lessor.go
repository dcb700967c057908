package worker

import (
	"github.com/mortise-lock/mortise/node/lease"
	"github.com/mortise-lock/mortise/shard"
)

// maxIdleRegistrations is the number of registrations in a shard from which even those without holds or waits expire,
// so that those of dead clients cannot exhaust shard.Limits.Registrations.
const maxIdleRegistrations = 150_000

// lessor renews and expires the leases of a lock shard during one term.
type lessor struct {
	*termEnv
	proposer    *proposer
	reads       *reader
	responder   *responder
	renewals    *renewalTable
	checkpoints *checkpointer
	stats       *loadStats

	table *lease.Table // nil until the leader is ready
	// deferred holds the renewals that wait for the leader to become ready (W3).
	deferred []readItem
	// checkpointAt is when the inherited leases get their checkpoints, or 0 if they have them (W7).
	checkpointAt Time
	// mismatches has the registrations whose latest tag came with a wrong checksum.
	mismatches map[shard.Registration]mismatch
}

// start builds the lease table. Every registration gets a full TTL, unless its checkpoint leaves it less (W7).
func (ls *lessor) start() {
	now := int64(ls.now)
	ls.table = lease.NewTable(int(ls.m.Stats().Registrations))
	ls.mismatches = map[shard.Registration]mismatch{}
	for v := range ls.m.Registrations {
		ls.table.Inherit(v.Registration, v.TTL, now)
		if deadline := ls.m.CheckpointOf(v.Registration); deadline != 0 {
			ls.table.Cap(v.Registration, int64(deadline-ls.leaderTime()), now)
		}
	}
	// A failover forgets up to this much time anyway. Live clients with the default TTL renew sooner.
	ls.checkpointAt = ls.now + timeEntryInterval
	// Deferred renewals count from now, which is safe because clients count from the earlier time of sending.
	for _, it := range ls.deferred {
		ls.moveDeadline(it)
		ls.reads.flush()
	}
	ls.deferred = nil
}

// advance proposes the checkpoints and queues the expiries that are due.
func (ls *lessor) advance() {
	if !ls.servesLocks() || !ls.proposer.canPropose() {
		return
	}
	if at := ls.checkpoints.nextDeadline(); at != 0 && at <= ls.now {
		ls.checkpoints.proposeClears()
	}
	if ls.checkpointAt != 0 && ls.checkpointAt <= ls.now && ls.checkpoints.record(ls.table.Inherited(int64(ls.now))) {
		ls.checkpointAt = 0
	}
	ls.expire()
}

// nextDeadline returns the next time at which [lessor.advance] has work, or 0.
func (ls *lessor) nextDeadline() Time {
	expiry, _ := ls.table.Next()
	return earliest(Time(expiry), ls.checkpointAt, ls.checkpoints.nextDeadline())
}

// extendForPause extends all deadlines by d, the length of a process pause. Checkpoints stay as they are.
func (ls *lessor) extendForPause(d int64) {
	if ls.table != nil {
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
	ls.table.Activate(reg, int64(proposed))
	ls.checkpoints.requestClear(reg)
}

// renewWaits renews a registration for an acquire that waits in it, unless it has a hold: the caller of a waiting call
// may have stalled (T9).
func (ls *lessor) renewWaits(reg shard.Registration) {
	if v, ok := ls.m.Get(reg); ok && v.Holds == 0 && ls.ready {
		ls.table.Renew(reg, int64(ls.now))
		ls.checkpoints.requestClear(reg)
	}
}

// remaining returns the lease time that a registration has left at the given time, in nanoseconds.
func (ls *lessor) remaining(reg shard.Registration, at Time) int64 {
	left, _ := ls.table.Remaining(reg, int64(at))
	return left
}

// promisable is like remaining, but returns only what every successor will honour (W6).
func (ls *lessor) promisable(reg shard.Registration, at Time) int64 {
	left := ls.remaining(reg, at)
	if deadline, ok := ls.checkpoints.limit(reg); ok {
		// This counts from now even if at is earlier. The leader may not have been ready then, and a successor may have
		// continued the leader time before this leader did.
		left = min(left, max(int64(deadline-ls.leaderTime()), 0))
	}
	return left
}

// expiryFailed handles an Expire that had no effect. It is retried if the deadline is still in the past.
func (ls *lessor) expiryFailed(reg shard.Registration) { ls.table.CancelExpiry(reg) }

// expire queues an Expire for each registration whose deadline has passed. The command has no effect in
// another term or epoch, so a deposed leader cannot expire a registration (W5).
func (ls *lessor) expire() {
	m, p := ls.m, ls.proposer
	if !p.canPropose() || p.hasInternal() {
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
			ls.suspend(reg) // until the span is activated (W15)
		case !v.NeedsLease() && ls.table.Len() < maxIdleRegistrations:
			ls.suspend(reg) // it protects no lock, and goes idle (T8)
		default:
			size += p.enqueueInternal(shard.Command{
				Kind: shard.KindExpire, Registration: reg, Epoch: v.Epoch, Term: ls.group.Term,
			}, 0)
		}
	}
}

// suspend exempts a registration from expiry. Its checkpoint would make the leader log its time indefinitely.
func (ls *lessor) suspend(reg shard.Registration) {
	ls.table.Suspend(reg)
	ls.checkpoints.requestClear(reg)
}

// prepareTransfer passes the deadlines of late sessions on to the next leader (W7), so that a transfer extends no
// lease by more than timeEntryInterval. It also logs the leader time, so that the transfer delays no timeout. It
// returns false if raft drops an entry.
func (ls *lessor) prepareTransfer() bool {
	ls.checkpoints.proposeClears()
	if ls.proposer.nextTimeEntry() != 0 && !ls.checkpoints.proposeEntry(nil) {
		return false
	}
	return ls.checkpoints.record(ls.table.Late(int64(ls.now), int64(timeEntryInterval)))
}

// checkpointApplied handles the result of this leader's oldest KindCheckpoint in flight.
func (ls *lessor) checkpointApplied(res *shard.Result) {
	if res.Status != shard.StatusOK && ls.checkpointAt == 0 {
		ls.checkpointAt = ls.now // an epoch has changed meanwhile
	}
	// The entry was proposed after these renewals had arrived, so its commit replaces their ReadIndex round (W4).
	for _, it := range ls.checkpoints.applied() {
		ls.acknowledge(&it)
		it.charge.release()
	}
}
