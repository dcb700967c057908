package worker

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// responder sends command results and state machine events to gateway streams.
type responder struct {
	*termEnv
	leases *lessor
	shares *stateShares
	stats  *loadStats
	closed *closedStreams

	// waiters holds the requests that receive the final result of each queued acquire, at most one per stream. The
	// order of arrival does not tell which stream the client still uses: a request can arrive after its retry.
	waiters map[waitKey][]waiter
	// streams holds the stream that last served each live registration, which receives its loss hints.
	streams map[shard.Registration]StreamID
	// redirected is the selector of the last Purge whose waiters were redirected.
	redirected *shard.Selector
}

type waitKey struct {
	reg shard.Registration
	acq shard.AcquireID
}

type waiter struct {
	stream StreamID
	id     uint64
	name   string
	since  Time // of the acquire's first request
	added  Time // of this one
}

// EndedWait describes an acquire that has left the queue of a lock, with or without a grant.
type EndedWait struct {
	Account shard.Account
	Name    string
	// Duration restarts when the leader changes or the gateway's stream closes.
	Duration time.Duration
}

// doneResult is shared by all responses, because it has no fields.
var doneResult = &nodev1.Response_Done{Done: &nodev1.Done{}}

// complete sends the result of a client command that was proposed at the given time.
func (rs *responder) complete(o *op, res *shard.Result, proposedAt Time) {
	if res.Status != shard.StatusOK {
		rs.rejectResult(o, res)
		return
	}
	resp := &nodev1.Response{Id: o.id}
	switch o.kind {
	case shard.KindCancel, shard.KindRelease:
		rs.bindStream(res.Registration, o.stream)
		resp.Result = doneResult
	case shard.KindClose:
		resp.Result = &nodev1.Response_Close{Close: &nodev1.CloseResult{
			HoldsReleased: uint64(res.NumEnded),
			Client:        res.Client,
			WaitsEnded:    uint64(res.Waits),
			Lost:          lostHolds(res.Lost, shard.ReasonRevoked, res.Actor, res.Comment),
		}}
	case shard.KindForceRelease:
		resp.Result = &nodev1.Response_ForceRelease{ForceRelease: &lockv1.ForceReleaseResponse{
			Released: holders(res.EndedHolds), HoldsReleased: uint64(res.NumEnded), MinHoldEnded: res.MinHoldEnded}}
	case shard.KindTakeOver:
		resp.Result = &nodev1.Response_TakeOver{TakeOver: rs.takenOver(o.name, res)}
	case shard.KindSetLimit:
		resp.Result = &nodev1.Response_SetLimit{SetLimit: &lockv1.SetLimitResponse{
			PreviousLimit: res.Limit, PermitsHeld: res.Permits}}
	case shard.KindSetMinHold:
		account := cmp.Or(shard.Account{Owner: o.owner}.String(), o.charge.account)
		rs.shares.rechargeMinHold(res.Token, account, time.Duration(res.MinHoldLeft))
		resp.Result = doneResult
	case shard.KindAcquire, shard.KindConfirm:
		o.reg = res.Registration // the command may have created it
		if res.State == shard.AcquireWaiting {
			rs.stats.recordQueued()
			rs.counters.Waits++
		}
		if res.Activated {
			rs.leases.activate(o.reg, proposedAt)
		}
		if o.minHold > 0 && res.State == shard.AcquireGranted {
			account, _ := rs.m.UsageOf(o.reg) // empty if the same entry has closed the session
			rs.shares.chargeMinHold(res.Token, cmp.Or(account, o.charge.account), o.minHold)
		}
		resp.Result = &nodev1.Response_Acquire{Acquire: rs.trackAcquire(o, res, proposedAt)}
	}
	rs.respond(o.stream, resp)
}

// takenOver describes a take-over as of its entry. The caller needs the handle even if the reservation has expired.
func (rs *responder) takenOver(name string, res *shard.Result) *lockv1.TakeOverResponse {
	out := &lockv1.TakeOverResponse{Reservation: rs.wireReservation(name, res.TakeOver.Reservation)}
	if old := res.TakeOver.Replaced; old.Token != 0 {
		out.Replaced = rs.wireReservation(name, old)
	}
	if len(res.EndedHolds) > 0 {
		out.Released = holders(res.EndedHolds)[0]
	}
	return out
}

// bindStream directs the loss hints of a live registration to s, unless reg is 0 or s is closed.
func (rs *responder) bindStream(reg shard.Registration, s StreamID) {
	if reg != 0 && rs.streams[reg] != s && !rs.closed.set[s] {
		rs.streams[reg] = s
	}
}

// trackAcquire records whether the acquire is waiting, and returns the acquire's current state. A retry replaces an
// earlier request of the same stream.
func (rs *responder) trackAcquire(o *op, res *shard.Result, proposedAt Time) *nodev1.AcquireResult {
	rs.bindStream(o.reg, o.stream)
	key := waitKey{o.reg, o.acq}
	if res.State == shard.AcquireWaiting {
		rs.leases.renewWaits(o.reg)
		if !rs.closed.set[o.stream] {
			w, earlier := waiter{o.stream, o.id, o.name, rs.now, rs.now}, rs.waiters[key]
			if len(earlier) > 0 {
				w.since = earlier[0].since
			}
			rs.waiters[key] = append(withoutStream(earlier, o.stream), w)
		}
		return &nodev1.AcquireResult{State: &nodev1.AcquireResult_Waiting{Waiting: &nodev1.Waiting{
			Position: uint64(res.Position), Shard: uint32(rs.shard), Reservation: rs.reservationOf(o.name),
			Registration: uint64(o.reg), Epoch: res.Epoch, Holders: holders(res.Holders),
			Paused: rs.explainPause(o.name)}}}
	}
	delete(rs.waiters, key)
	if res.State == shard.AcquireGranted {
		result := rs.granted(o.reg, res.Token, res.Epoch, proposedAt)
		if o.claim {
			result.GetGranted().Reservation = rs.reservationOf(o.name)
		}
		return result
	}
	return rs.ended(o.name, res.Reason, res.Holders)
}

// reservationOf returns the running reservation of a lock, or nil. It only informs the client, so it may reflect later
// commands than the one that is being answered.
func (rs *responder) reservationOf(name string) *lockv1.Reservation {
	return rs.describeReservation(name, rs.m.Reservation(name))
}

func (rs *responder) sendAcquire(s StreamID, id uint64, res *nodev1.AcquireResult) {
	rs.respond(s, &nodev1.Response{Id: id, Result: &nodev1.Response_Acquire{Acquire: res}})
}

// granted builds a grant with the lease time that remained when its entry was proposed. proposedAt is 0 for another
// leader's entry; the grant then carries no lease, and the gateway confirms it with a hold check.
//
// Any successor honours this lease: it grants either a full TTL from a later time, or the time in a lease
// checkpoint, which limits this one (W6). If an expiry is in flight, the lease is 0.
func (rs *responder) granted(
	reg shard.Registration, token shard.Token, epoch uint64, proposedAt Time,
) *nodev1.AcquireResult {
	var left int64
	if proposedAt != 0 {
		left = rs.leases.promisable(reg, proposedAt)
	}
	x := new(struct { // one allocation
		result nodev1.AcquireResult
		state  nodev1.AcquireResult_Granted
		msg    nodev1.Granted
	})
	x.result.State, x.state.Granted = &x.state, &x.msg
	x.msg = nodev1.Granted{
		Token: uint64(token), LeaseMs: uint64(left / ms), Shard: uint32(rs.shard),
		Registration: uint64(reg), Epoch: epoch,
	}
	return &x.result
}

func (rs *responder) ended(name string, reason shard.Reason, hs []shard.HolderView) *nodev1.AcquireResult {
	e := &nodev1.Ended{Reason: endReason(reason), Holders: holders(hs)}
	if reason == shard.ReasonBusy || reason == shard.ReasonWaitTimeout {
		e.Reservation, e.Paused = rs.reservationOf(name), rs.explainPause(name)
	}
	return &nodev1.AcquireResult{State: &nodev1.AcquireResult_Ended{Ended: e}}
}

// notify delivers a state machine event to the affected waiter or registration.
func (rs *responder) notify(ev *shard.Event, proposedAt Time) {
	if ev.LosesHolds {
		rs.hintLoss(ev)
	}
	switch ev.Kind {
	case shard.EventGranted:
		if ev.MinHold > 0 {
			account := shard.AccountOf(ev.Session, ev.Client).String()
			rs.shares.chargeMinHold(ev.Token, account, time.Duration(ev.MinHold))
		}
		for _, w := range rs.takeWaitersOf(ev) {
			// The client counts the lease from its request, which can follow the proposal if it was served as a read.
			from := proposedAt
			if from != 0 {
				from = max(from, w.added)
			}
			rs.sendAcquire(w.stream, w.id, rs.granted(ev.Registration, ev.Token, ev.Epoch, from))
		}
	case shard.EventWaitEnded:
		for _, w := range rs.takeWaitersOf(ev) {
			if ev.Status != shard.StatusOK {
				rs.rejectResult(&op{stream: w.stream, id: w.id, name: ev.Name}, &shard.Result{Status: ev.Status})
			} else {
				rs.sendAcquire(w.stream, w.id, rs.ended(ev.Name, ev.Reason, ev.Holders))
			}
		}
	case shard.EventRegistrationEnded:
		delete(rs.streams, ev.Registration)
	case shard.EventMoved:
		if rs.redirected != ev.Selector { // all events of a Purge share one selector
			rs.redirected = ev.Selector
			moved := shard.Result{Status: shard.StatusMoved, Shard: ev.Shard}
			for _, w := range rs.takeWaiters(ev.Selector.Contains) {
				rs.rejectResult(&op{stream: w.stream, id: w.id}, &moved)
			}
		}
	}
}

func withoutStream(ws []waiter, s StreamID) []waiter {
	return slices.DeleteFunc(ws, func(w waiter) bool { return w.stream == s })
}

// takeWaitersOf removes and returns the waiters of the event's acquire.
func (rs *responder) takeWaitersOf(ev *shard.Event) []waiter {
	key := waitKey{ev.Registration, ev.Acquire}
	ws := rs.waiters[key]
	if len(ws) > 0 {
		delete(rs.waiters, key)
		waited, account := rs.now-ws[0].since, shard.Account{Owner: ev.Session.Owner()}
		if account.Owner == 0 {
			reg, _ := rs.m.Get(ev.Registration)
			account.Client = reg.Client
		}
		rs.stats.detail(ws[0].name).recordWait(waited)
		rs.out.Waits = append(rs.out.Waits, EndedWait{account, ws[0].name, waited})
	}
	return ws
}

// takeWaiters removes the waiters whose lock name matches and returns them in a deterministic order (W9).
func (rs *responder) takeWaiters(match func(name string) bool) (ws []waiter) {
	for k, of := range rs.waiters {
		if match(of[0].name) {
			ws = append(ws, of...)
			delete(rs.waiters, k)
		}
	}
	slices.SortFunc(ws, func(a, b waiter) int {
		return cmp.Or(cmp.Compare(a.stream, b.stream), cmp.Compare(a.id, b.id))
	})
	return ws
}

// hintLoss sends a LossHint to the stream that is bound to the event's registration, if any.
func (rs *responder) hintLoss(ev *shard.Event) {
	if s := rs.streams[ev.Registration]; s != 0 {
		hint := &nodev1.LossHint{SessionId: bytes.Clone(ev.Session[:])}
		rs.out.Replies = append(rs.out.Replies, Reply{Stream: s, Hint: hint})
	}
}

// failWaiters makes all waiters retry at the next leader.
func (rs *responder) failWaiters() {
	for _, w := range rs.takeWaiters(func(string) bool { return true }) {
		rs.failAmbiguous(w.stream, w.id)
	}
}

// streamClosed drops all references to a stream. Its waits remain in the state machine.
func (rs *responder) streamClosed(s StreamID) {
	for k, ws := range rs.waiters {
		if rest := withoutStream(ws, s); len(rest) == 0 {
			delete(rs.waiters, k)
		} else if len(rest) < len(ws) {
			rs.waiters[k] = rest
		}
	}
	maps.DeleteFunc(rs.streams, func(_ shard.Registration, bound StreamID) bool { return bound == s })
}

const maxClosedStreams = 4096

// closedStreams remembers recently closed streams, so that a request that outlives its stream leaves no waiter, and
// does not divert loss hints from an open stream (W21).
type closedStreams struct {
	set   map[StreamID]bool
	order []StreamID
}

func (c *closedStreams) add(s StreamID) {
	c.set[s] = true
	c.order = append(c.order, s)
	if len(c.order) > maxClosedStreams {
		delete(c.set, c.order[0])
		c.order = c.order[1:]
	}
}
