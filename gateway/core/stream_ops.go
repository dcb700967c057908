package core

import (
	"cmp"
	"fmt"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// minRefreshInterval spaces out the duplicates of one acquire that the middleware has rejected. Each is a log command.
const minRefreshInterval = 500 * time.Millisecond

// streamOp is an operation of a stream session.
type streamOp struct {
	op
	stream *stream
	reg    *registration
	regNum uint64 // the registration number in the latest request; 0 if none was started
	// retried is set once the operation has been resubmitted because its registration ended.
	retried bool
	seq     uint64 // of the acquire that the operation starts, cancels or releases
	// waitReported suppresses duplicate WaitingEvents when the gateway resends an acquire.
	waitReported bool
	nextRefresh  Time  // see minRefreshInterval
	units        int64 // its part of the stream's charge
}

func (st *stream) acquire(a *lockv1.AcquireOp, rejection *lockv1.Failure) {
	params, f := checkAcquire(a, a.Permits, a.Limit)
	f = cmp.Or(checkSeq(a.Seq), f)
	switch existing := st.acquires[a.Seq]; {
	case f != nil:
	case a.Seq < st.sess.firstIncompleteSeq:
		f = fail(codes.FailedPrecondition, reason.StaleRequest, "seq", "must not be below first_incomplete_seq",
			fmt.Sprintf("seq %d is below first_incomplete_seq %d: the client has declared that acquire complete",
				a.Seq, st.sess.firstIncompleteSeq))
	case existing != nil && (existing.Name != params.name || existing.params.mode != params.mode):
		f = fail(codes.InvalidArgument, reason.SeqReused, "seq", "must not be used for two acquires",
			fmt.Sprintf("seq %d is in use for an acquire of another name or mode", a.Seq))
	case existing != nil: // a duplicate: report the acquire's state again
		if existing.waitReported = false; rejection == nil || st.now() >= existing.nextRefresh {
			existing.nextRefresh = st.now() + minRefreshInterval
			existing.RefreshWait()
		}
		return
	case rejection != nil && !a.Resent:
		f = rejection
	case rejection != nil && !isOverQuota(rejection):
		f = ambiguousAcquire(rejection)
	case !a.Resent:
		// A resumed session may have registrations that this gateway does not know.
		if f = st.shed(st.account, params.name); st.sess.streamGen == 1 && len(st.sess.regs) == 0 {
			f = cmp.Or(st.admitter.admitIdleSession(), f)
		}
	}
	if f != nil {
		st.emit(completionEvent(opAcquire, a.Seq, f))
		return
	}
	o := &streamOp{op: op{kind: opAcquire, params: params}, seq: a.Seq}
	o.Ambiguous = a.Resent
	st.accept(o, params.name, rejection)
}

// accept submits an operation on the named lock, unless it has failed with f or a limit is reached. A quota's
// rejection is left to the leader.
func (st *stream) accept(o *streamOp, name string, f *lockv1.Failure) {
	if isOverQuota(f) {
		o.Msg.OverQuota, f = f, nil
	}
	if f == nil {
		if f = st.admit(o, name); f != nil && o.Ambiguous {
			f = ambiguousAcquire(f)
		}
	}
	if f != nil {
		st.emit(completionEvent(o.kind, o.seq, f))
		return
	}
	if o.kind == opAcquire {
		st.acquires[o.seq] = o
	}
	o.stream, o.Owner, o.Name = st, o, name
	if o.submit(); o.kind != opCancel && o.reg != nil && o.reg.shard.CutOff() {
		st.renewal.reportDue = st.renewal.reportDue || st.renewal.unreported(uint32(o.reg.shard.ID))
	}
}

// admit charges an operation to the stream and its account, or returns its rejection.
func (st *stream) admit(o *streamOp, name string) *lockv1.Failure {
	if limit := st.cfg.Limits.StreamOps; st.ops >= limit {
		return LimitReached("stream_ops", limit)
	}
	sum := st.chargeFor(o.kind)
	c, f := sum.pool.take(st.account, 1+(len(name)+len(o.params.value))/opUnitBytes)
	if f == nil {
		st.ops++
		o.units, sum.units = c.units, sum.units+c.units
	}
	return f
}

func (st *stream) chargeFor(kind opKind) *charge {
	if kind == opAcquire {
		return &st.opsCharge
	}
	return &st.upkeepCharge
}

// mayHaveState reports whether the operation may concern an existing hold or wait, as opposed to being new work.
func (o *streamOp) mayHaveState() bool { return o.kind != opAcquire || o.Ambiguous }

// submit routes the operation, and sends it or queues it until the session is registered in its shard.
func (o *streamOp) submit() {
	st := o.stream
	if !st.sess.resolve(st.routes, o) {
		return
	}
	if st.invalidateIfIdle(o.reg); o.reg.state == regLive {
		o.send()
		return
	}
	o.reg.queue = append(o.reg.queue, o)
	if o.Redirect.To != 0 {
		st.follow(o.reg.shard.ID)
	} else {
		st.register(o.reg)
	}
}

// send starts the request under the operation's current registration.
func (o *streamOp) send() {
	s := o.reg.sess
	o.reg.usedAt = o.stream.now()
	o.regNum, o.Group, o.Msg.Account = o.reg.num, &s.requests, s.account
	header, id := o.encode(o.kind)
	header.Registration, header.StreamGen, header.FirstIncompleteSeq = o.regNum, s.streamGen, s.firstIncompleteSeq
	id.Seq = o.seq
	o.reg.shard.Start(&o.Request)
}

func (o *streamOp) Reroute() {
	if !o.done {
		o.waitReported = false // the client must learn the wait's new registration
		o.submit()
	}
}

// OnFrozen registers the session in the destination shard during the migration, saving two round trips afterwards.
func (o *streamOp) OnFrozen(dest shard.ID) {
	if o.stream.closer == nil {
		o.stream.follow(dest)
	}
}

// OnRetryNotAdmitted reports an acquire as ambiguous. Only the client may cancel it, because the client may have
// learned of a grant in the meantime.
func (o *streamOp) OnRetryNotAdmitted(f *lockv1.Failure) bool {
	if o.kind == opAcquire {
		o.reject(ambiguousAcquire(f))
	}
	return o.kind == opAcquire
}

func (o *streamOp) OnResponse(resp *nodev1.Response) {
	switch st, f := o.stream, resp.Failure; {
	case o.done:
	case isRegistrationGone(f):
		if o.reg.num == o.regNum {
			st.endRegistration(o.reg, nil)
		}
		if !o.done {
			o.onRegistrationEnded()
		}
	case isOldStreamGen(f):
		st.end(superseded())
	case f != nil:
		o.reject(f)
	case o.kind == opAcquire:
		o.onAcquireResult(resp.GetAcquire())
	default:
		o.complete(completionEvent(o.kind, o.seq, nil))
		if acquire := st.acquires[o.seq]; o.kind == opCancel && acquire != nil {
			acquire.drop() // the CancelledEvent also completes the acquire
		}
	}
}

func (o *streamOp) onAcquireResult(result *nodev1.AcquireResult) {
	if e := result.GetWaiting(); e != nil {
		o.Redirect.Count = 0
		if !o.waitReported {
			o.waitReported = true
			e.Seq, e.Shard, e.Registration = o.seq, uint32(o.reg.shard.ID), o.regNum
			o.stream.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{Waiting: e}})
		}
	} else if e := result.GetGranted(); e != nil {
		e.Seq, e.Shard, e.Registration = o.seq, uint32(o.reg.shard.ID), o.regNum
		o.complete(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Granted{Granted: e}})
	} else if e := result.GetEnded(); e != nil {
		e.Seq = o.seq
		o.complete(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: e}})
		if e.Reason == lockv1.EndReason_END_REASON_REGISTRATION_ENDED && o.reg.num == o.regNum {
			o.stream.endRegistration(o.reg, nil)
		}
	} else {
		o.reject(unexpectedAcquireResult())
	}
}

// onRegistrationEnded ends an acquire, which only the client may repeat. It retries a cancel or release once: the lock
// may have migrated before the registration ended, and still be held in another shard.
func (o *streamOp) onRegistrationEnded() {
	switch {
	case o.kind == opAcquire:
		o.complete(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: o.seq,
			Reason: lockv1.EndReason_END_REASON_REGISTRATION_ENDED}}})
	case !o.retried && o.stream.closer == nil:
		o.retried, o.reg = true, nil
		o.submit()
	case o.kind == opCancel:
		o.complete(completionEvent(opCancel, o.seq, nil))
	default:
		o.reject(registrationEnded())
	}
}

func (o *streamOp) reject(f *lockv1.Failure) { o.complete(completionEvent(o.kind, o.seq, f)) }

// complete sends the operation's final event to the client.
func (o *streamOp) complete(e *lockv1.SessionEvent) {
	if !o.done {
		o.stream.emit(e)
		o.drop()
	}
}

// drop ends an incomplete operation without notifying the client.
func (o *streamOp) drop() {
	st := o.stream
	o.done = true
	o.Stop()
	if !st.dropped {
		st.ops--
		st.chargeFor(o.kind).reduce(o.units)
	}
	if o.kind == opAcquire {
		delete(st.acquires, o.seq)
	}
	st.checkDrained()
}

// completionEvent returns the event that rejects an operation with f. For a cancel or release, a nil f means success.
func completionEvent(kind opKind, seq uint64, f *lockv1.Failure) *lockv1.SessionEvent {
	switch kind {
	case opAcquire:
		return &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: &lockv1.EndedEvent{Seq: seq,
			Reason: lockv1.EndReason_END_REASON_REJECTED, Holders: f.GetDetail().GetHolders(), Failure: f}}}
	case opCancel:
		return &lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_Cancelled{Cancelled: &lockv1.CancelledEvent{Seq: seq, Failure: f}},
		}
	}
	return &lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Released{Released: &lockv1.ReleasedEvent{Seq: seq, Failure: f}},
	}
}
