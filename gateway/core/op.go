package core

import (
	"cmp"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

type opKind uint8

const (
	opAcquire opKind = iota + 1
	opCancel
	opRelease
)

// op is an acquire, cancel or release. It names the session, so it needs no knowledge of registrations (T1).
type op struct {
	route.Request
	*env
	kind               opKind
	params             acquireParams // opAcquire only
	token              uint64        // fencing token of a release, or of the grant that an acquire confirms
	done               bool
	session            *Identity
	id                 acquireID // zero if a release does not supply it
	firstIncompleteSeq uint64
	nonce              uint64
	call               *call        // nil for a background cancel
	acquire            *acquireCall // set if call is an Acquire, even if this operation cancels it

	target *route.Shard // to which it was last routed, or nil
	// withdrawn is set once an ambiguous acquire has been replaced by a Cancel. It is the failure to report afterwards.
	withdrawn *lockv1.Failure

	background      bool
	backgroundTimer timer.Timer
}

func (t *sessionTable) newOp(kind opKind, account, name string, session *Identity, id acquireID) *op {
	o := &op{kind: kind, env: t.env, session: session, id: id}
	o.Owner, o.Name, o.Msg.Account = o, name, account
	return o
}

// acquireRef is implemented by the requests that refer to an acquire of a session.
type acquireRef interface {
	GetName() string
	GetSeq() uint64
	GetFirstIncompleteSeq() uint64
	GetRequestId() string
}

// parseOp validates a cancel or release. Only a release may omit the acquire's ID.
func (t *sessionTable) parseOp(kind opKind, cl *call, r acquireRef) (*op, *lockv1.Failure) {
	id, badID := checkAcquireID(r.GetSeq(), r.GetFirstIncompleteSeq(), r.GetRequestId())
	switch f := cmp.Or(checkName(r.GetName()), cl.badSession, badID); {
	case f != nil:
		return nil, f
	case kind == opCancel && id == acquireID{}:
		return nil, invalid("request_id", "must be set, unless seq is")
	}
	o := t.newOp(kind, cl.account, r.GetName(), cl.session, id)
	o.firstIncompleteSeq = r.GetFirstIncompleteSeq()
	return o, nil
}

func (t *sessionTable) release(cl *call, r *lockv1.ReleaseRequest) *lockv1.Failure {
	if f := cmp.Or(checkName(r.Name), checkToken(r.Token)); f != nil {
		return f
	}
	o, f := t.parseOp(opRelease, cl, r)
	if f == nil {
		o.token = r.Token
		o.serve(cl)
	}
	return f
}

func (t *sessionTable) cancel(cl *call, r *lockv1.CancelRequest) *lockv1.Failure {
	o, f := t.parseOp(opCancel, cl, r)
	if f = cmp.Or(f, checkNonce(r.Nonce, r.Seq)); f != nil {
		return f
	}
	o.nonce = r.Nonce
	cl.onAbandon = func(aborted bool) {
		// Finishing the cancel is best effort: the caller got no acknowledgement and is expected to retry. A client
		// repeats the calls of a stream that has ended, so each stream that it replaces in an outage would leave a
		// further copy (G7).
		p := &t.pools.calls
		if aborted && share.Admits(p.UsedBy(cl.account), 1, p.Capacity-p.Used()) {
			o.moveToBackground()
		}
	}
	o.serve(cl)
	return nil
}

// cancelUndelivered cancels an acquire whose response could not be written (G8).
func (t *sessionTable) cancelUndelivered(cl *call, r *lockv1.AcquireRequest) {
	if o, f := t.parseOp(opCancel, cl, r); f == nil {
		o.moveToBackground()
		o.submit()
	}
}

// serve submits the operation of a Release or Cancel call.
func (o *op) serve(cl *call) {
	o.call, cl.timer.Fire = cl, func() { cl.fail(timeoutFailure(o)) }
	o.Msg.OverQuota, o.FailFast, o.Origin = cl.OverQuota, cl.FailFast, cl.origin()
	cl.cleanup = func() {
		if !o.background {
			o.drop()
		}
	}
	o.submit()
}

// moveToBackground detaches a cancel from its call and bounds the time for which it is retried (G8). It counts as
// a call meanwhile, so it displaces new acquires of its account but no upkeep.
func (o *op) moveToBackground() {
	o.call, o.acquire, o.background, o.backgroundTimer.Fire = nil, nil, true, o.drop
	o.FailFast = false
	o.pools.calls.Charge(o.Msg.Account, 1)
	o.timers.After(&o.backgroundTimer, cancelTimeout(o.session.TTL))
}

// drop ends the operation without responding to its call. It is idempotent.
func (o *op) drop() {
	o.done = true
	o.Stop()
	if o.background {
		o.background = false
		o.pools.calls.Charge(o.Msg.Account, -1)
		o.timers.Stop(&o.backgroundTimer)
	}
}

// submit sends the operation to the shard of its lock, or makes it wait for a newer map.
func (o *op) submit() {
	if sh := o.routes.Resolve(&o.Request); sh != nil {
		o.target = sh
		o.build()
		sh.Start(&o.Request)
	}
}

// build replaces the request, which earlier attempts may still share.
func (o *op) build() {
	kind := o.kind
	if o.withdrawn != nil {
		kind = opCancel
	}
	header, id := o.encode(kind)
	header.SessionId, header.Client, header.TtlMs = o.session.Session[:], o.session.Client, millis(o.session.TTL)
	header.FirstIncompleteSeq, header.Nonce, id.Seq = o.firstIncompleteSeq, o.nonce, o.id.seq
	if o.id.requestID != [16]byte{} {
		id.RequestId = o.id.requestID[:]
	}
}

// encode builds the request of the given kind, and returns the parts that identify its session and its acquire.
func (o *op) encode(kind opKind) (header *nodev1.SessionHeader, id *nodev1.AcquireId) {
	switch p := &o.params; kind {
	case opAcquire:
		msg := nodev1.NewAcquireOp()
		o.Msg.Op, header, id = msg, msg.Acquire.Header, msg.Acquire.Id
		*msg.Acquire = nodev1.Acquire{Header: header, Id: id, Name: o.Name, Mode: p.mode,
			Permits: p.permits, Limit: p.limit, WaitMs: p.waitMS, Poll: p.poll,
			Options: []byte(p.options), Provisional: p.provisional, Token: o.token}
	case opCancel:
		header, id = new(nodev1.SessionHeader), new(nodev1.AcquireId)
		o.Msg.Op = &nodev1.Request_Cancel{Cancel: &nodev1.Cancel{Header: header, Id: id, Name: o.Name}}
	case opRelease:
		msg := nodev1.NewReleaseOp()
		o.Msg.Op, header, id = msg, msg.Release.Header, msg.Release.Id
		msg.Release.Name, msg.Release.Token = o.Name, o.token
	}
	return header, id
}

func (o *op) Reroute() {
	if !o.done {
		o.submit()
	}
}

// OnRetryNotAdmitted cancels an acquire that has a gateway-generated request ID before it reports f. With a
// caller's ID it reports the acquire as ambiguous, and the caller must retry or cancel it (G8).
func (o *op) OnRetryNotAdmitted(f *lockv1.Failure) bool {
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

func (o *op) OnResponse(resp *nodev1.Response) {
	switch f := resp.Failure; {
	case o.done:
	case reason.Of(f) == reason.NoRegistration:
		o.submit() // the leader chose a registration that ended before the command applied
	case o.withdrawn != nil && (f == nil || reason.Of(f) == reason.SessionEnded):
		o.call.fail(o.withdrawn)
	case o.withdrawn != nil:
		o.acquire.abort(o.withdrawn)
	case o.kind == opCancel && (f == nil || rejectsSession(f)): // the shard rejects the acquire too
		o.completeCancel()
	case f != nil:
		o.reject(f)
	case o.kind == opAcquire:
		o.acquire.onResult(resp.GetAcquire())
	default:
		o.call.respond(&lockv1.ReleaseResponse{}, nil)
	}
}

// rejectsSession reports whether a failure shows that the shard has no hold or wait of the caller.
func rejectsSession(f *lockv1.Failure) bool {
	return reason.Of(f) == reason.SessionEnded || reason.Of(f) == reason.SessionCopied
}

func (o *op) completeCancel() {
	o.drop()
	if o.acquire != nil {
		o.acquire.onCancelled()
	} else {
		o.call.respond(&lockv1.CancelResponse{}, nil)
	}
}

func (o *op) reject(f *lockv1.Failure) {
	switch {
	case o.kind == opRelease && o.id == acquireID{} && alreadyReleased(&o.Request, f):
		o.call.respond(&lockv1.ReleaseResponse{}, nil)
	case o.kind == opAcquire && o.Ambiguous:
		o.acquire.abort(f) // an earlier attempt may wait in a shard to which the lock has migrated (G8)
	case o.kind == opAcquire && o.nonce != 0 && reason.Of(f) == reason.StaleRequest && o.call.IsNewAcquire():
		// A copy that has fallen behind would need a retry for every seq that the other copies have used.
		o.call.fail(fail(codes.FailedPrecondition, reason.SessionCopied, "", "",
			"a copy of the client's process has used this seq; open a new session"))
	case o.kind == opAcquire && !o.acquire.mayWait() && reason.Of(f) == reason.LimitReached:
		// A limit without a shard would make the client delay its other calls, which may have a grant to collect (H11).
		f = proto.CloneOf(f)
		f.Detail.Shard = uint32(o.target.ID)
		o.call.fail(f)
	case o.background && isOverQuota(f): // its acquire may arrive after the shortage (G8)
		o.timers.After(&timer.Timer{Fire: o.Reroute}, cancelRetryDelay)
	default:
		o.drop()
		o.call.fail(f)
	}
}

// timeoutFailure explains why the operations of a call did not complete in time. Nil entries are skipped.
func timeoutFailure(ops ...*op) *lockv1.Failure {
	var unreachable *lockv1.Failure
	for _, o := range ops {
		switch {
		case o == nil || o.target == nil:
		case o.Frozen || o.QueueFailure() != nil:
			return o.target.TimeoutFailure(&o.Request)
		case unreachable == nil:
			unreachable = o.routes.Unreachable(o.target.ID)
		}
	}
	return cmp.Or(unreachable, route.NoMap())
}
