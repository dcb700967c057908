package core

import (
	"cmp"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	"github.com/mortise-lock/mortise/placement/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// unaryOp is an operation of a unary session. It names the session, so it needs no knowledge of registrations (T1).
type unaryOp struct {
	op
	*env
	session            Identity
	id                 acquireID // zero if a release does not supply it
	firstIncompleteSeq uint64
	call               *call        // nil for a background cancel
	acquire            *acquireCall // set if call is an Acquire, even if this operation cancels it

	target *route.Shard // to which it was last routed, or nil
	// withdrawn is set once an ambiguous acquire has been replaced by a Cancel. It is the failure to report afterwards.
	withdrawn *lockv1.Failure

	background      bool
	backgroundTimer timer.Timer
}

func (t *unaryTable) newOp(kind opKind, account, name string, session Identity, id acquireID) *unaryOp {
	o := &unaryOp{op: op{kind: kind}, env: t.env, session: session, id: id}
	o.Owner, o.Name, o.Msg.Account = o, name, account
	return o
}

// acquireRef is implemented by the requests that refer to an acquire of a session.
type acquireRef interface {
	GetSessionId() string
	GetName() string
	GetSeq() uint64
	GetFirstIncompleteSeq() uint64
	GetRequestId() string
}

// parseOp validates a cancel or release. Only a release may omit the acquire's ID.
func (t *unaryTable) parseOp(kind opKind, account string, r acquireRef) (*unaryOp, *lockv1.Failure) {
	session, badSession := t.verify(r.GetSessionId())
	id, badID := checkAcquireID(r.GetSeq(), r.GetFirstIncompleteSeq(), r.GetRequestId())
	switch f := cmp.Or(checkName(r.GetName()), badSession, badID); {
	case f != nil:
		return nil, f
	case kind == opCancel && id == acquireID{}:
		return nil, invalid("request_id", "must be set, unless seq is")
	case id.seq != 0 && !session.Unary:
		return nil, invalid("seq", "is only for sessions from OpenSession")
	}
	o := t.newOp(kind, account, r.GetName(), session, id)
	o.firstIncompleteSeq = r.GetFirstIncompleteSeq()
	return o, nil
}

func (t *unaryTable) release(cl *call, r *lockv1.ReleaseRequest) *lockv1.Failure {
	if f := cmp.Or(checkName(r.Name), checkToken(r.Token)); f != nil {
		return f
	}
	o, f := t.parseOp(opRelease, cl.account, r)
	if f == nil {
		o.token = r.Token
		o.serve(cl)
	}
	return f
}

func (t *unaryTable) cancel(cl *call, r *lockv1.CancelRequest) *lockv1.Failure {
	o, f := t.parseOp(opCancel, cl.account, r)
	if f != nil {
		return f
	}
	cl.onDisconnect = func() {
		// Finishing the cancel is best effort: the caller got no acknowledgement and is expected to retry.
		if p := &t.pools.calls; share.Admits(p.UsedBy(cl.account), 1, p.Capacity-p.Used()) {
			o.moveToBackground()
		}
	}
	o.serve(cl)
	return nil
}

// cancelUndelivered cancels an acquire whose response could not be written (G8).
func (t *unaryTable) cancelUndelivered(r *lockv1.AcquireRequest, account string) {
	if o, f := t.parseOp(opCancel, account, r); f == nil {
		o.moveToBackground()
		o.submit()
	}
}

// serve submits the operation of a Release or Cancel call.
func (o *unaryOp) serve(cl *call) {
	o.call, cl.timer.Fire = cl, func() { cl.fail(timeoutFailure(o)) }
	o.Msg.OverQuota = cl.overQuota
	cl.cleanup = func() {
		if !o.background {
			o.drop()
		}
	}
	o.submit()
}

// moveToBackground detaches a cancel from its call and bounds the time for which it is retried (G8). It counts as
// a call meanwhile, so it displaces new acquires of its account but no upkeep.
func (o *unaryOp) moveToBackground() {
	o.call, o.acquire, o.background, o.backgroundTimer.Fire = nil, nil, true, o.drop
	o.pools.calls.Charge(o.Msg.Account, 1)
	o.timers.After(&o.backgroundTimer, 2*o.session.TTL+time.Minute)
}

// drop ends the operation without responding to its call. It is idempotent.
func (o *unaryOp) drop() {
	o.done = true
	o.Stop()
	if o.background {
		o.background = false
		o.pools.calls.Charge(o.Msg.Account, -1)
		o.timers.Stop(&o.backgroundTimer)
	}
	o.routes.DropUnrouted(func(w route.Rerouter) bool { return w == o })
}

// submit sends the operation to the shard of its lock, or makes it wait for a newer map.
func (o *unaryOp) submit() {
	if sh := o.routes.Resolve(&o.Request); sh != nil {
		o.target = sh
		o.build()
		sh.Start(&o.Request)
	}
}

// build replaces the request, which earlier attempts may still share.
func (o *unaryOp) build() {
	kind := o.kind
	if o.withdrawn != nil {
		kind = opCancel
	}
	header, id := o.encode(kind)
	header.SessionId, header.Client, header.TtlMs = o.session.Session[:], o.session.Client, millis(o.session.TTL)
	header.FirstIncompleteSeq, id.Seq = o.firstIncompleteSeq, o.id.seq
	if o.id.requestID != [16]byte{} {
		id.RequestId = o.id.requestID[:]
	}
}

func (o *unaryOp) Reroute() {
	if !o.done {
		o.submit()
	}
}

// OnFrozen does nothing: the request registers the session in the destination when it gets there.
func (o *unaryOp) OnFrozen(shard.ID) {}

// OnRetryNotAdmitted cancels an acquire that has a gateway-generated request ID before it reports f. With a
// caller's ID it reports the acquire as ambiguous, and the caller must retry or cancel it (G8).
func (o *unaryOp) OnRetryNotAdmitted(f *lockv1.Failure) bool {
	switch {
	case o.kind != opAcquire:
		return false
	case o.withdrawn != nil: // the cancel was rejected too
		o.acquire.abort(o.withdrawn)
	case o.acquire.generatedID:
		o.withdrawn, o.Msg.OverQuota = f, nil
		o.build()
		o.Resend()
	default:
		o.reject(ambiguousAcquire(f))
	}
	return true
}

func (o *unaryOp) OnResponse(resp *nodev1.Response) {
	switch f := resp.Failure; {
	case o.done:
	case reason.Of(f) == reason.NoRegistration:
		o.submit() // the leader chose a registration that ended before the command applied
	case o.withdrawn != nil && (f == nil || reason.Of(f) == reason.SessionEnded):
		o.call.fail(o.withdrawn)
	case o.withdrawn != nil:
		o.acquire.abort(o.withdrawn)
	case o.kind == opCancel && (f == nil || reason.Of(f) == reason.SessionEnded): // the shard rejects the acquire too
		o.completeCancel()
	case f != nil:
		o.reject(f)
	case o.kind == opAcquire:
		o.acquire.onResult(resp.GetAcquire())
	default:
		o.call.respond(&lockv1.ReleaseResponse{}, nil)
	}
}

func (o *unaryOp) completeCancel() {
	o.drop()
	if o.acquire != nil {
		o.acquire.onCancelled()
	} else {
		o.call.respond(&lockv1.CancelResponse{}, nil)
	}
}

func (o *unaryOp) reject(f *lockv1.Failure) {
	switch {
	case o.kind == opRelease && o.id == acquireID{} && alreadyReleased(&o.Request, f):
		o.call.respond(&lockv1.ReleaseResponse{}, nil)
	case o.kind == opAcquire && o.Ambiguous:
		o.acquire.abort(f) // an earlier attempt may wait in a shard to which the lock has migrated (G8)
	case o.background && isOverQuota(f): // its acquire may arrive after the shortage (G8)
		o.timers.After(&timer.Timer{Fire: o.Reroute}, time.Second)
	default:
		o.drop()
		o.call.fail(f)
	}
}

// timeoutFailure explains why the operations of a call did not complete in time. Nil entries are skipped.
func timeoutFailure(ops ...*unaryOp) *lockv1.Failure {
	var unreachable *lockv1.Failure
	for _, o := range ops {
		switch {
		case o == nil || o.target == nil:
		case o.Frozen:
			return o.target.TimeoutFailure(&o.Request)
		case unreachable == nil:
			unreachable = o.routes.Unreachable(o.target.ID)
		}
	}
	return cmp.Or(unreachable, route.NoMap())
}
