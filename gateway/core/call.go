package core

import (
	"cmp"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// callTable holds the unary calls in progress.
type callTable struct {
	*env
	byID map[CallID]*call
	// revoking has the closers of the revocations that continue after their responses.
	revoking map[shard.SessionID]*closer
}

// call is a call in progress, either unary or on a stream.
type call struct {
	*env
	table     *callTable
	id        CallID
	caller    string
	owner     shard.Owner
	account   string
	charge    charge
	arrived   Time
	overQuota *lockv1.Failure // see Input.OverQuota
	// generatedID is Input.GeneratedID. Only this gateway can then cancel the acquire (G8).
	generatedID bool
	failFast    bool
	// session is nil if the request has no valid session token, and badSession is then the reason.
	session    *Identity
	badSession *lockv1.Failure

	stream      *stream // nil for a unary call
	streamIndex int     // in stream.calls
	replyID     uint64

	// deadline is the latest time for the response. softDeadline is earlier by finishTime.
	softDeadline, deadline Time
	done                   bool
	blocking               bool // a Describe that waits for a change

	// timer is set to deadline. A handler that accepts the call must assign timer.Fire or stop the timer.
	timer timer.Timer
	// onDisconnect, if set, runs when the caller disconnects, before the call fails with CANCELLED.
	onDisconnect func()
	// cleanup, if set, runs once when the call completes, and stops its remaining work.
	cleanup func()
}

// admit charges the call to its account, or returns its rejection.
func (cl *call) admit(request any) (f *lockv1.Failure) {
	p, units := &cl.pools.calls, 1
	switch r := request.(type) {
	case *lockv1.KeepAliveRequest:
		p, units = &cl.pools.renewalCalls, 1+keepAliveBytes(r)/callUnitBytes
		if cl.stream != nil {
			p, units = &cl.pools.renewalOps, 1+keepAliveBytes(r)/opUnitBytes
		}
	case *lockv1.CloseSessionRequest:
		p, units = &cl.pools.upkeepCalls, 1+(listBytes(r.Tags)+listBytes(r.Names))/callUnitBytes
	case *lockv1.AcquireRequest:
		if cl.stream != nil {
			p, units = &cl.pools.ops, 1+(len(r.Name)+r.Options.EncodedSize())/opUnitBytes
		}
	case *lockv1.ReleaseRequest, *lockv1.CancelRequest, *lockv1.ExtendRequest, *lockv1.ForceReleaseRequest,
		*lockv1.RevokeSessionRequest, *lockv1.SetMinHoldRequest:
		p = &cl.pools.upkeepCalls
		if cl.stream != nil {
			p = &cl.pools.upkeepOps
		}
	}
	cl.charge, f = p.take(cl.account, units)
	return f
}

// newCall returns a unary call that has not started. Its account is the caller's identity or, without access control,
// the client name of its session or else its address.
func (t *callTable) newCall(in *Input) *call {
	cl := &call{env: t.env, table: t, id: in.Call, caller: in.Caller, owner: in.Owner, account: in.Caller,
		overQuota: in.OverQuota, generatedID: in.GeneratedID, failFast: in.FailFast}
	var client string
	switch r := in.Request.(type) {
	case *lockv1.OpenSessionRequest:
		if shard.ValidateClient(r.Client) == nil {
			client = r.Client
		}
	case interface{ GetSessionId() string }:
		session, f := t.verify(r.GetSessionId())
		if f != nil {
			cl.badSession = f
		} else {
			cl.session, client = &session, session.Client
		}
	}
	if in.Owner == 0 {
		cl.account = cmp.Or(client, in.Caller)
	}
	return cl
}

func (t *callTable) add(in *Input) *call {
	cl := t.newCall(in)
	t.byID[cl.id] = cl
	cl.setDeadline(in.Request, in.Deadline)
	return cl
}

// setDeadline records the call's arrival and starts its timer. limit is the caller's deadline, or 0.
func (cl *call) setDeadline(request any, limit Time) {
	now := cl.now()
	cl.arrived, cl.deadline = now, now+callTimeout
	if a, ok := request.(interface{ GetWaitMs() uint64 }); ok && a.GetWaitMs() <= millis(lockv1.MaxWait) {
		cl.deadline += fromMillis(a.GetWaitMs())
	}
	if limit > 0 {
		cl.deadline = min(cl.deadline, max(limit-deadlineMargin, now))
	}
	cl.softDeadline = cl.deadline - finishTime(cl.deadline-now)
	cl.timers.Set(&cl.timer, cl.deadline)
}

// respond completes the call with f, or with resp if f is nil. It does nothing if the call is nil or complete (G2).
func (cl *call) respond(resp any, f *lockv1.Failure) {
	if cl == nil || cl.done {
		return
	}
	if f != nil {
		resp = nil
	}
	cl.done = true
	if cl.stream != nil {
		cl.stream.complete(cl, resp, f)
	} else {
		cl.out.Results = append(cl.out.Results, CallResult{Call: cl.id, Response: resp, Failure: f})
		delete(cl.table.byID, cl.id)
	}
	cl.charge.refund()
	cl.timers.Stop(&cl.timer)
	if cl.cleanup != nil {
		cl.cleanup()
	}
}

func (cl *call) fail(f *lockv1.Failure) { cl.respond(nil, f) }

func (cl *call) disconnect() {
	if cl.onDisconnect != nil {
		cl.onDisconnect()
	}
	cl.fail(fail(codes.Canceled, reason.Cancelled, "", "", "the caller disconnected"))
}

// await ties an RPC to the call: it is stopped when the call completes, and supplies the failure if the call times out.
func (cl *call) await(rpc *route.RPC) {
	rpc.FailFast = cl.failFast
	cl.cleanup, cl.timer.Fire = rpc.Stop, func() { cl.fail(rpc.TimeoutFailure()) }
}
