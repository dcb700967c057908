package sim

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// GrantState is the client-side state of an acquire.
type GrantState uint8

// States of a Grant.
const (
	Pending GrantState = iota
	Held
	Releasing
	Done
)

// Request is like core.Request, but the application cancels the acquire after Wait. With 0, it does not queue.
type Request struct {
	Name, Value                       string
	Mode                              lockv1.Mode
	Permits, Limit                    uint32
	Wait, LockDelay, MaxHold, MinHold Time
	MaxSuspend                        Time
	// Key makes MinHold a reservation. With Claim, which is a token, it identifies the reservation to claim.
	Key, Claim uint64
	// Options, if set, is sent instead of Value, LockDelay and MinHold. The history records only those.
	Options *lockv1.HoldOptions
}

func (r Request) options() *lockv1.HoldOptions {
	if r.Options != nil || r.Value == "" && r.LockDelay == 0 && r.MinHold == 0 && r.Key == 0 {
		return r.Options
	}
	ceil := func(d Time) uint64 { return uint64((d + ms - 1) / ms) }
	return &lockv1.HoldOptions{Value: r.Value, LockDelayMs: ceil(r.LockDelay), MinHoldMs: ceil(r.MinHold),
		ReservationKey: r.Key, Claim: r.Claim}
}

// Grant tracks one acquire and the resulting hold.
type Grant struct {
	s             *Session
	acquire       *core.Acquire
	call          uint64
	Req           Request
	State         GrantState
	Queued        bool // the service reported the acquire as waiting
	Token         uint64
	Outcome       history.Outcome
	Lost          core.LostReason // 0 unless the hold was lost
	queuedIn      registrationID  // the one that has its wait
	waitExpired   bool            // since the latest report that it is waiting
	relCall       uint64
	seq           uint64
	firstDeadline Time // when it was granted or resumed
	taggedAt      Time // when it last got a tag within its lease, in world time
	grantedUntil  Time
	maxHoldAt     Time
	lease         *renewedLease
	endedBy       Time // when the hold was first seen to have ended in its shard, on the client's clock; or 0
	// actsAsHolder is set while the application considers itself the lock's holder.
	actsAsHolder bool
	// suspended is set while the SDK reports a suspension. The state is Held meanwhile.
	suspended bool
	// overLimit is set once a limit of the shard has rejected the acquire, which the SDK then retries.
	overLimit bool
	// onGranted, if set, is called when the application receives the grant.
	onGranted func(*Grant)
	// onEnded, if set, is called when the state becomes Done.
	onEnded func(*Grant)
}

func modeOf(m lockv1.Mode) history.Mode { return history.Mode(m) }

// Acquire starts an acquire and returns the Grant that tracks it. The default mode is exclusive.
func (s *Session) Acquire(req Request) *Grant {
	if req.Mode == 0 {
		req.Mode = lockv1.Mode_MODE_EXCLUSIVE
	}
	w := s.w
	g := &Grant{s: s, Req: req, call: w.newCall()}
	e := history.Event{
		Kind: history.Invoke, Client: s.c.Index, Node: -1, Op: history.Acquire,
		Call: g.call, Session: s.Name, Name: req.Name, Mode: modeOf(req.Mode),
		Permits: req.Permits, Limit: req.Limit,
		MinHold: history.Time(req.MinHold), Value: req.Value, Key: req.Key, Reservation: req.Claim,
	}
	if req.Wait > 0 {
		e.WaitFor = history.Time(Wait) // the service does not know of the timeout
	}
	w.record(e)
	w.stats.Ops++
	s.list = append(s.list, g)
	s.do(func(now core.Time) {
		g.acquire = s.core.Acquire(now, core.Request{
			Owner: g, Name: req.Name, Options: req.options(), Mode: req.Mode, Permits: req.Permits, Limit: req.Limit,
			Wait: req.Wait > 0, MaxHold: req.MaxHold, MaxSuspend: req.MaxSuspend, Warn: len(s.list)%4 == 0,
		}, &s.out)
	})
	invokedAt := w.now
	w.progress.watchCall(s.subject(req.Name), "acquire", func() bool {
		return g.pending() && !g.Queued && s.shedAt <= invokedAt // a rejection by overload is a response
	})
	if req.Wait > 0 && req.Wait < Wait {
		s.c.p.later(req.Wait, g.Cancel)
	}
	return g
}

func (g *Grant) pending() bool { return g.State == Pending && !g.s.closed && !g.overLimit }

// handleResult applies a result from the SDK core to its Grant and records it in the history.
func (s *Session) handleResult(r *core.Result) {
	if h, ok := r.Owner.(*fastHold); ok {
		h.handleResult(r)
		return
	}
	if done, ok := r.Owner.(func(ok bool)); ok {
		if r.Kind == core.ResultFast && r.Failure == nil {
			done(r.Fast.OK)
		}
		return
	}
	if u, ok := r.Owner.(*unaryCall); ok {
		if r.Kind == core.ResultReply {
			s.w.cover(pathSDKRead)
			resp, f := r.Reply.Message(), r.Failure
			s.c.p.later(0, func() { u.finish(resp, f) }) // the callback may call the core again
		}
		return
	}
	g, _ := r.Owner.(*Grant)
	if g == nil || g.State == Done {
		return
	}
	switch r.Kind {
	case core.ResultGranted:
		if g.State != Pending {
			s.w.violate("sdk", fmt.Sprintf("client %d: acquire %d of %s was granted in state %d",
				s.c.Index, g.call, g.Req.Name, g.State))
			return
		}
		if g.Queued && g.Req.Claim == 0 {
			g.observeRegistration()
		}
		if g.waitExpired {
			g.recordWaiting(0)
		}
		g.seq, g.taggedAt = r.Seq, s.w.now
		g.State, g.Token, g.grantedUntil, g.maxHoldAt = Held, r.Token, r.Deadline, r.MaxHoldAt
		g.lease = leaseOf(r.Lease)
		s.received[heldToken{g.Req.Name, r.Token}] = true
		g.finish(history.OK)
		s.w.stats.Grants++
		g.beginBelief()
		if g.onGranted != nil {
			s.c.p.later(s.w.upTo(ms), func() {
				if g.State == Held {
					g.onGranted(g)
				}
			})
		}
	case core.ResultMoved:
		g.grantedUntil, g.lease, g.taggedAt = r.Deadline, leaseOf(r.Lease), s.w.now
		if len(s.list) <= maxCheckedGrants {
			g.checkLease()
		}
	case core.ResultSuspended:
		g.suspended = true
		g.lapse()
		g.watchSuspension()
	case core.ResultResumed:
		g.grantedUntil, g.lease, g.suspended = r.Deadline, leaseOf(r.Lease), false
		s.w.cover(pathResumption)
		g.checkResumption()
		g.beginBelief()
	case core.ResultBusy, core.ResultFailed:
		o := history.Rejected
		switch {
		case r.Kind == core.ResultBusy:
			o = history.Busy
		case reason.Of(r.Failure) == reason.ReservationEnded:
			o = history.Ended
			s.w.cover(pathClaimEnded)
		case s.closeCall != 0 || s.out.Closed:
			o = history.Lost
		case g.Queued && isLimitRejection(r.Failure):
			g.coverLimitRejection()
		}
		s.w.stats.Failed[o]++
		g.finish(o)
		g.markDone()
	case core.ResultRetrying:
		g.overLimit = g.overLimit || isShardLimit(r.Failure)
		if g.Queued && isShardLimit(r.Failure) {
			g.recordWaiting(0) // the wait has ended, and the limit prevents another
		}
	case core.ResultQueued:
		if g.Req.Claim != 0 { // the SDK retries a busy claim, which has no wait
			g.Queued = true
			return
		}
		if !g.Queued {
			g.watchWait()
			g.watchRegistration()
		}
		g.Queued, g.queuedIn, g.waitExpired = true, g.registration(), false
		s.w.stats.Queued++
		g.recordWaiting(r.Seq)
	case core.ResultLost:
		g.Lost = r.Loss.Reason
		s.w.stats.LostBy[g.Lost]++
		if g.Lost == core.LostUnconfirmed {
			s.w.cover(pathUnconfirmed)
		}
		if g.Lost == core.LostExpired {
			s.w.progress.checkExpired(s, heldToken{g.Req.Name, g.Token})
		}
		// A loss record does not migrate with its lock, and a loss without a reason is reported as an expiry.
		expired := g.Lost == core.LostExpired && !s.w.releasedByToken[heldToken{g.Req.Name, g.Token}]
		if g.Lost == core.LostDeadline || expired || g.Lost == core.LostSession {
			g.lapse()
		}
		g.endBelief()
		if g.relCall != 0 {
			g.released(history.Lost)
		}
		g.markDone()
	case core.ResultReleased:
		o := history.OK
		switch {
		case r.Failure != nil:
			o = history.Lost
		case s.closeCall != 0 || s.out.Closed:
			o = history.OutcomeUnknown // completed by the session's close, not by a response
		}
		g.released(o)
		g.markDone()
	}
}

// registrationID identifies a registration. The zero value stands for an unknown one.
type registrationID struct {
	shard  shard.ID
	number shard.Registration
}

// registration returns that of the session in the lock's shard.
func (g *Grant) registration() registrationID {
	id := g.s.w.shardOf(g.Req.Name)
	if m := g.s.w.currentState(id); m != nil {
		if r, ok := m.Lookup(g.s.id); ok {
			return registrationID{id, r.Registration}
		}
	}
	return registrationID{}
}

// observeRegistration records whether the registration of a wait has expired. Its next poll then joins the back of the
// queue under the same seq.
func (g *Grant) observeRegistration() {
	id, now := g.s.w.shardOf(g.Req.Name), g.registration()
	switch {
	case g.s.w.currentState(id) == nil:
	case id != g.queuedIn.shard: // the lock has migrated
		g.queuedIn = now
	case now != g.queuedIn:
		g.waitExpired = true
	}
}

// watchRegistration observes it throughout the wait, because a migration would hide an earlier expiry.
func (g *Grant) watchRegistration() {
	g.s.w.after(250*ms, func() {
		if g.State == Pending && !g.s.closed && !g.s.c.dead {
			g.observeRegistration()
			g.watchRegistration()
		}
	})
}

// recordWaiting records that the acquire is queued under seq, or for 0 that it may not be queued.
func (g *Grant) recordWaiting(seq uint64) {
	g.s.w.record(history.Event{
		Kind: history.Waiting, Client: g.s.c.Index, Node: -1, Call: g.call, Session: g.s.Name, Name: g.Req.Name,
		Seq: seq,
	})
}

func (g *Grant) finish(o history.Outcome) {
	g.Outcome = o
	g.s.w.record(history.Event{
		Kind: history.Return, Client: g.s.c.Index, Node: -1, Op: history.Acquire, Call: g.call,
		Session: g.s.Name, Name: g.Req.Name, Mode: modeOf(g.Req.Mode), Permits: g.Req.Permits,
		Limit: g.Req.Limit, Token: g.Token, Outcome: o, Seq: g.seq,
	})
}

func (g *Grant) released(o history.Outcome) {
	g.s.w.record(history.Event{
		Kind: history.Return, Client: g.s.c.Index, Node: -1, Op: history.Release,
		Call: g.relCall, Session: g.s.Name, Name: g.Req.Name, Token: g.Token, Outcome: o,
	})
	g.relCall = 0
}

func (g *Grant) markDone() {
	if g.State == Done {
		return
	}
	g.State = Done
	s := g.s
	if i := slices.Index(s.list, g); i >= 0 {
		s.list = slices.Delete(s.list, i, i+1)
	}
	if g.onEnded != nil {
		g.onEnded(g)
	}
}

// Protected reports whether the application may currently act as the lock's holder.
func (g *Grant) Protected() bool { return g.actsAsHolder }

// deadline returns the time, on the client's clock, until which the hold is valid.
func (g *Grant) deadline() Time {
	d := max(g.grantedUntil, g.lease.deadline)
	if g.maxHoldAt != 0 {
		d = min(d, g.maxHoldAt)
	}
	return d
}

// beginBelief records that the application starts to act as holder, and schedules the check of its deadline.
func (g *Grant) beginBelief() {
	s := g.s
	if s.c.p.local() >= g.deadline() {
		return // the lease expired before the grant arrived
	}
	g.actsAsHolder, g.firstDeadline = true, g.deadline()
	s.w.record(history.Event{
		Kind: history.BeliefBegins, Client: s.c.Index, Node: -1, Call: g.call, Session: s.Name,
		Name: g.Req.Name, Mode: modeOf(g.Req.Mode), Permits: g.Req.Permits, Limit: g.Req.Limit, Token: g.Token,
	})
	s.w.q.push(s.c.p.at(g.deadline()), grantDeadline{g}, s.inc)
}

// endBelief records that the application stops acting as holder.
func (g *Grant) endBelief() { g.suspendBelief(0) }

// suspendBelief is like endBelief for a hold that may resume within maxSuspend.
func (g *Grant) suspendBelief(maxSuspend Time) {
	if !g.actsAsHolder {
		return
	}
	g.actsAsHolder = false
	s := g.s
	s.w.record(history.Event{
		Kind: history.BeliefEnds, Client: s.c.Index, Node: -1, Call: g.call,
		Session: s.Name, Name: g.Req.Name, Token: g.Token, Mode: modeOf(g.Req.Mode),
		MaxSuspend: history.Time(maxSuspend),
	})
}

// lapse stops the use of a hold that the application still wants. P12 judges that as a loss, even if the hold is
// suspended, unless the maximum hold time has passed.
func (g *Grant) lapse() {
	if g.actsAsHolder && (g.maxHoldAt == 0 || g.s.c.p.local() < g.maxHoldAt) {
		g.s.w.progress.judgeLoss(g.s.subject(g.Req.Name))
	}
	g.suspendBelief(g.Req.MaxSuspend)
}

// grantDeadline is the event that makes a client stop acting as holder at the hold's deadline. It fires even
// while the process is paused, because the SDK reads the clock whenever the application checks a hold.
type grantDeadline struct{ *Grant }

func (b grantDeadline) fire(inc uint64) {
	g := b.Grant
	p := g.s.c.p
	if !g.actsAsHolder || p.inc != inc {
		return
	}
	if p.local() < g.deadline() {
		p.w.q.push(p.at(g.deadline()), b, inc)
		return
	}
	g.lapse()
	// Sometimes the application checks the hold before the SDK's timer fires.
	if !p.paused && !g.s.closed && p.w.rng.IntN(2) == 0 {
		if g.Req.MaxSuspend > 0 {
			g.s.tick()
			return
		}
		cause := core.LostDeadline
		if g.maxHoldAt != 0 && p.local() >= g.maxHoldAt {
			cause = core.LostMaxHold
		}
		g.s.do(func(now core.Time) { g.s.core.MarkLost(now, g.acquire, cause, &g.s.out) })
	}
}

// Release releases the lock. It does nothing unless the state is Held.
func (g *Grant) Release() {
	s := g.s
	if g.State != Held || s.closed {
		return
	}
	if g.actsAsHolder && s.c.p.local() >= g.deadline() {
		g.lapse() // the SDK checks the deadline on release
	}
	if !g.actsAsHolder {
		// The lease expired locally, but the service may still have the hold.
		s.do(func(now core.Time) { s.core.MarkLost(now, g.acquire, core.LostDeadline, &s.out) })
		return
	}
	g.endBelief()
	g.State, g.relCall = Releasing, s.w.newCall()
	s.w.stats.Ops++
	s.w.record(history.Event{
		Kind: history.Invoke, Client: s.c.Index, Node: -1, Op: history.Release, Call: g.relCall, Session: s.Name,
		Name: g.Req.Name, Token: g.Token,
	})
	s.do(func(now core.Time) { s.core.Release(now, g.acquire, &s.out) })
	s.w.progress.watchCall(s.subject(g.Req.Name), "release", func() bool { return g.State == Releasing && !s.closed })
}

// Cancel cancels the acquire. It does nothing unless the state is Pending.
func (g *Grant) Cancel() {
	s := g.s
	if g.State != Pending || s.closed {
		return
	}
	s.w.stats.Ops++
	s.w.stats.Cancels++
	g.finish(history.Cancelled)
	s.w.record(history.Event{
		Kind: history.Invoke, Client: s.c.Index, Node: -1, Op: history.Cancel, Call: s.w.newCall(), Of: g.call,
		Session: s.Name, Name: g.Req.Name,
	})
	g.markDone()
	s.do(func(now core.Time) { s.core.Cancel(now, g.acquire, &s.out) })
}

// isShardLimit reports whether f is a rejection by a limit on a shard's state, or by a client's share of one.
func isShardLimit(f *lockv1.Failure) bool {
	return reason.Of(f) == reason.LimitReached || strings.HasPrefix(f.GetDetail().GetLimitName(), "share_")
}
