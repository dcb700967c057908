package worker

import (
	"cmp"
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

const (
	// logTimeEvery is how often a leader logs its time while somebody waits
	// for time and nothing else is proposed: that much of a wait is repeated at
	// most when a leader is lost.
	logTimeEvery = Time(5_000_000_000)
	// duePerEntry bounds the timed commands of one entry.
	duePerEntry = 1024
	// maxIdleRegistrations is the shard size from which empty registrations expire, so
	// that those of dead clients cannot exhaust shard.Limits.Registrations.
	maxIdleRegistrations = 150_000
	// blockedRetry is when to look again at what is due but can't be proposed.
	blockedRetry = Time(10_000_000)
)

func (r *replica) pushOwn(c shard.Command) {
	r.load++
	r.loadBytes += cost(&c)
	r.own = append(r.own, own{op: op{kind: c.Kind, reg: c.Registration, acq: c.Acquire, migration: c.Migration}, cmd: c})
}

// checkLeases proposes to expire the registrations whose deadline has passed,
// each with its epoch and this term: an entry of another term has no effect, so
// a deposed leader expires nobody.
func (r *replica) checkLeases() {
	if !r.ready || r.leases == nil || r.blockAcks != 0 || !r.canPropose() || len(r.own) > 0 {
		return
	}
	r.w.expired = r.leases.Expired(int64(r.w.now), r.w.cfg.Limits.ExpirePerEntry, r.w.expired[:0])
	for _, reg := range r.w.expired {
		v, ok := r.m.Get(reg)
		if !ok {
			r.leases.Forget(reg)
			continue
		}
		// The source of a recent migration expires even if it is empty: that tells a client
		// that missed the migration that its waits may have lost their positions.
		if !v.NeedsLease() && r.leases.Len() < maxIdleRegistrations && len(r.m.MovedTo(reg)) == 0 {
			r.leases.Suspend(reg)
			continue
		}
		r.pushOwn(shard.Command{Kind: shard.KindExpire, Registration: reg, Epoch: v.Epoch, Term: r.term})
	}
}

// takeDue queues the commands whose leader time has come; one batch at a time.
func (r *replica) takeDue() {
	if !r.ready || r.dueInLog > 0 {
		return
	}
	now := r.leaderTime()
	if at, ok := r.m.NextDue(); !ok || at > now {
		return
	}
	for _, c := range r.m.Due(now, duePerEntry) {
		r.pushOwn(c)
		r.dueInLog++
	}
}

func (r *replica) timeToLog() bool {
	if r.forceTime {
		return true
	}
	return r.ready && r.w.now-r.timeLogged >= logTimeEvery && r.m.Awaited()
}

// setTimer tells the worker when this replica next has something to do of
// itself.
func (r *replica) setTimer() {
	var at Time
	by := func(t Time) {
		if at == 0 || t < at {
			at = t
		}
	}
	if r.ready && r.m != nil {
		if t, ok := r.leases.Next(); ok {
			by(Time(t))
		}
		if r.m.Awaited() {
			by(r.timeLogged + logTimeEvery)
		}
		if due, ok := r.m.NextDue(); ok && r.dueInLog == 0 {
			by(r.clock.at + Time(due-r.clock.base))
		}
		if r.reads.ctx != 0 {
			by(r.roundLate())
		}
	}
	if r.turnAt != 0 {
		by(r.turnAt)
	}
	if r.move.phase != moveNone {
		by(r.move.deadline)
	}
	if t := r.source.wake(r.w.now); t != 0 {
		by(t)
	}
	if at != 0 && at <= r.w.now {
		at = r.w.now + blockedRetry
	}
	r.w.timers.set(r, at)
}

// sortedWaiters fixes the order in which an ending leader answers.
func sortedWaiters(m map[waitKey]waiter) []waiter {
	ws := make([]waiter, 0, len(m))
	for _, w := range m {
		ws = append(ws, w)
	}
	sortWaiters(ws)
	return ws
}

func sortWaiters(ws []waiter) {
	slices.SortFunc(ws, func(a, b waiter) int {
		if c := cmp.Compare(a.stream, b.stream); c != 0 {
			return c
		}
		return cmp.Compare(a.id, b.id)
	})
}
