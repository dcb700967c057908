package gateway

import (
	"cmp"
	"context"
	"sync"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/observe/monitor"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// monitored is the middleware that reports the outcomes of LockService requests to the teams' metrics.
type monitored struct {
	next    api.Service
	monitor *monitor.Monitor
	tokens  core.TokenSigner
}

func (s monitored) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	resp, err := s.next.Call(ctx, caller, method, req)
	if err != nil {
		s.callFailed(caller, method, req, err)
	} else if r, ok := resp.Message.(*lockv1.AcquireResponse); ok && !r.Queued {
		s.monitor.Completed(s.describe(caller, req), grantedOrBusy(r.Granted))
	}
	return resp, err
}

func grantedOrBusy(granted bool) monitor.Result {
	if granted {
		return monitor.Granted
	}
	return monitor.Busy
}

// callFailed also receives the calls that access control denies.
func (s monitored) callFailed(caller api.Caller, method api.Method, req proto.Message, err error) {
	if !method.IsLockService() {
		return
	}
	r, why := s.describe(caller, req), reason.FromError(err)
	if _, ok := req.(*lockv1.ExtendRequest); ok && why == reason.TokenNotCurrent {
		s.monitor.Dropped(r, caller.String())
	} else {
		s.monitor.Failed(r, status.Code(err), why)
	}
}

func (s monitored) describe(caller api.Caller, req proto.Message) monitor.Request {
	r := monitor.Request{Client: caller.Identity}
	if q, ok := req.(interface{ GetName() string }); ok {
		r.Lock = q.GetName()
	}
	if q, ok := req.(*lockv1.AcquireRequest); ok {
		if r.Acquire = true; q.Tier == lockv1.Tier_TIER_FAST {
			r.Tier = monitor.Fast
		}
	}
	if r.Client == "" && s.monitor.NamesClients() {
		r.Client = cmp.Or(s.clientName(req), caller.String())
	}
	return r
}

// clientName returns the client name in a request or in its session token, or "".
func (s monitored) clientName(req proto.Message) string {
	switch q := req.(type) {
	case *lockv1.OpenSessionRequest:
		return q.Client
	case interface{ GetSessionId() string }:
		id, _ := s.tokens.Verify(q.GetSessionId()) // the zero value for an invalid token
		return id.Client
	}
	return ""
}

func (s monitored) Stream(caller api.Caller, method api.Method, stream grpc.ServerStream) error {
	if method != lockv1.LockService_Session_FullMethodName {
		return s.next.Stream(caller, method, stream)
	}
	st := &monitoredStream{ServerStream: stream, service: s, identity: caller.Identity}
	err := s.next.Stream(caller, method, st)
	if err != nil {
		st.mu.Lock()
		defer st.mu.Unlock()
		s.monitor.Failed(st.request(), status.Code(err), reason.FromError(err))
	}
	return err
}

const (
	// maxMonitoredOps bounds the incomplete operations that a stream tracks. Further ones are not counted.
	maxMonitoredOps = 1 << 16
	// maxIdleMapSize is the size beyond which a stream's table is freed once it is empty, since a map never shrinks.
	maxIdleMapSize = 256
)

// monitoredStream matches the operations of a session stream with their results. An acquire that is incomplete when the
// stream ends is counted by the stream that resends it.
type monitoredStream struct {
	grpc.ServerStream
	service  monitored
	identity string

	mu      sync.Mutex
	client  string
	pending map[opKey]pendingOp
	grown   bool // pending has exceeded maxIdleMapSize
}

type opKey struct {
	id   uint64
	tier monitor.Tier
}

// pendingOp is an acquire of either tier, or an extend.
type pendingOp struct {
	lock   string
	extend bool
}

func (st *monitoredStream) request() monitor.Request {
	return monitor.Request{Client: cmp.Or(st.identity, st.client)}
}

func (st *monitoredStream) RecvMsg(m any) error {
	if err := st.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	frame, _ := m.(*lockv1.SessionRequest)
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, op := range frame.GetOps() {
		switch o := op.GetOp().(type) {
		case *lockv1.SessionOp_Open:
			st.client = cmp.Or(st.client, o.Open.GetClient())
		case *lockv1.SessionOp_Resume:
			if st.client == "" && op == frame.Ops[0] {
				st.client = st.service.clientName(o.Resume)
			}
		case *lockv1.SessionOp_Acquire:
			st.track(opKey{o.Acquire.GetSeq(), monitor.Strict}, pendingOp{lock: o.Acquire.GetName()})
		case *lockv1.SessionOp_Fast:
			if verb := o.Fast.GetVerb(); verb == fast.Acquire || verb == fast.Extend {
				st.track(opKey{o.Fast.Id, monitor.Fast}, pendingOp{o.Fast.Name, verb == fast.Extend})
			}
		}
	}
	return nil
}

// track keeps the first of several operations with one key, as the core does.
func (st *monitoredStream) track(key opKey, op pendingOp) {
	if st.pending == nil {
		st.pending = map[opKey]pendingOp{}
	}
	if shard.ValidateName(op.lock) != nil {
		op.lock = ""
	}
	if _, duplicate := st.pending[key]; !duplicate && len(st.pending) < maxMonitoredOps {
		st.pending[key], st.grown = op, st.grown || len(st.pending) > maxIdleMapSize
	}
}

// take removes an operation and describes it. For an unknown operation, it returns only the client.
func (st *monitoredStream) take(key opKey) (r monitor.Request, extend bool) {
	op, ok := st.pending[key]
	if delete(st.pending, key); st.grown && len(st.pending) == 0 {
		st.pending, st.grown = nil, false
	}
	r = st.request()
	r.Lock, r.Tier, r.Acquire = op.lock, key.tier, ok && !op.extend
	return r, op.extend
}

func (st *monitoredStream) SendMsg(m any) error {
	frame, _ := m.(*lockv1.SessionResponse)
	st.mu.Lock()
	for _, e := range frame.GetEvents() {
		st.observe(e)
	}
	st.mu.Unlock()
	return st.ServerStream.SendMsg(m)
}

var endResults = map[nodev1.EndReason]monitor.Result{
	nodev1.EndReason_END_REASON_BUSY:               monitor.Busy,
	nodev1.EndReason_END_REASON_WAIT_TIMEOUT:       monitor.Busy,
	nodev1.EndReason_END_REASON_CANCELLED:          monitor.Cancelled,
	nodev1.EndReason_END_REASON_HOLD_ENDED:         monitor.Failed,
	nodev1.EndReason_END_REASON_REGISTRATION_ENDED: monitor.Failed,
}

func (st *monitoredStream) observe(event *lockv1.SessionEvent) {
	var r monitor.Request
	var result monitor.Result
	var failure *lockv1.Failure
	switch e := event.GetEvent().(type) {
	case *lockv1.SessionEvent_Granted:
		r, _ = st.take(opKey{e.Granted.Seq, monitor.Strict})
		result = monitor.Granted
	case *lockv1.SessionEvent_Ended:
		r, _ = st.take(opKey{e.Ended.Seq, monitor.Strict})
		result, failure = endResults[e.Ended.Reason], e.Ended.Failure
	case *lockv1.SessionEvent_Cancelled:
		if r, failure = st.request(), e.Cancelled.Failure; failure == nil {
			r, _ = st.take(opKey{e.Cancelled.Seq, monitor.Strict})
			result = monitor.Cancelled
		}
	case *lockv1.SessionEvent_Released:
		r, failure = st.request(), e.Released.Failure
	case *lockv1.SessionEvent_Fast:
		var extend bool
		r, extend = st.take(opKey{e.Fast.Id, monitor.Fast})
		result, failure = grantedOrBusy(e.Fast.Ok), e.Fast.Failure
		if extend && !e.Fast.Ok && failure == nil {
			st.service.monitor.Dropped(r, st.client)
		}
	}
	if failure != nil {
		st.service.monitor.Failed(r, codes.Code(failure.Code), reason.Of(failure))
	} else if r.Acquire {
		st.service.monitor.Completed(r, result)
	}
}
