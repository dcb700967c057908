package gateway

import (
	"cmp"
	"context"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// monitored is the middleware that reports the outcomes of LockService requests to the teams' metrics.
type monitored struct {
	next    api.Service
	monitor *monitor.Monitor
	tokens  core.TokenSigner
}

// monitoredCall is the part of a request on which the metrics of its outcome depend.
type monitoredCall struct {
	lock            string
	tier            monitor.Tier
	acquire, extend bool
}

func describeCall(req proto.Message) (c monitoredCall) {
	switch q := req.(type) {
	case *lockv1.AcquireRequest:
		c.acquire = q.Token == nil // a confirmation repeats a grant that was counted
		if q.Tier == lockv1.Tier_TIER_FAST {
			c.tier = monitor.Fast
		}
	case *lockv1.ExtendRequest:
		c.tier, c.extend = monitor.Fast, true
	case *lockv1.FastOp:
		c.tier, c.acquire, c.extend = monitor.Fast, q.Verb == fast.Acquire, q.Verb == fast.Extend
	}
	if q, ok := req.(interface{ GetName() string }); ok && len(q.GetName()) <= lockv1.MaxNameBytes {
		c.lock = q.GetName()
	}
	return c
}

// record counts the final outcome of a call, which is f or else resp. client selects the team, and holder names the
// caller in the log.
func (s monitored) record(client, holder string, c monitoredCall, resp proto.Message, f *lockv1.Failure) {
	r := monitor.Request{Client: client, Lock: c.lock, Tier: c.tier, Acquire: c.acquire}
	acquired, _ := resp.(*lockv1.AcquireResponse)
	fastResult, _ := resp.(*lockv1.FastResult)
	switch why := reason.Of(f); {
	case c.extend && (why == reason.TokenNotCurrent || fastResult != nil && !fastResult.Ok):
		s.monitor.Dropped(r, holder)
	case acquired.GetQueued() || why == reason.CallSuperseded: // a later call has the acquire's result
	case f != nil:
		s.monitor.Failed(r, codes.Code(f.Code), why)
	case c.acquire && (acquired.GetGranted() || fastResult.GetOk()):
		s.monitor.Completed(r, monitor.Granted)
	case c.acquire:
		s.monitor.Completed(r, monitor.Busy)
	}
}

func (s monitored) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	resp, err := s.next.Call(ctx, caller, method, req)
	if err != nil {
		s.callFailed(caller, method, req, err)
	} else if _, ok := req.(*lockv1.AcquireRequest); ok {
		s.record(s.clientOf(caller, req), "", describeCall(req), resp.Message, nil)
	}
	return resp, err
}

// callFailed also receives the unary calls that access control denies.
func (s monitored) callFailed(caller api.Caller, method api.Method, req proto.Message, err error) {
	if method.IsLockService() {
		s.record(s.clientOf(caller, req), caller.String(), describeCall(req), nil, lockv1.FailureOf(err))
	}
}

// clientOf returns the client that selects the team of a unary call.
func (s monitored) clientOf(caller api.Caller, req proto.Message) string {
	if caller.Identity != "" || !s.monitor.NamesClients() {
		return caller.Identity
	}
	return cmp.Or(s.clientName(req), caller.String())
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
	st := &monitoredStream{service: s, identity: caller.Identity}
	err := s.next.Stream(caller, method, api.WithHook(stream, api.Hook{Received: st.received, Sending: st.sending}))
	if err != nil {
		st.record(monitoredCall{}, nil, lockv1.FailureOf(err))
	}
	return err
}

// monitoredStream matches the calls of a session stream with their replies. An acquire that is incomplete when the
// stream ends is counted by the stream that repeats it.
type monitoredStream struct {
	service  monitored
	identity string

	started bool   // the first call has been received
	client  string // the session's client name
	pending api.Pending[monitoredCall]
}

func (st *monitoredStream) record(c monitoredCall, resp proto.Message, f *lockv1.Failure) {
	st.service.record(cmp.Or(st.identity, st.client), st.client, c, resp, f)
}

func (st *monitoredStream) received(calls []*lockv1.Call) {
	for _, call := range calls {
		req := api.RequestOf(call)
		if !st.started {
			st.started, st.client = true, st.service.clientName(req)
		}
		// Other calls count only if they are rejected, which does not justify the cost of keeping their locks' names.
		if c := describeCall(req); c.acquire || c.extend {
			st.pending.Add(call.Id, c)
		}
	}
}

func (st *monitoredStream) sending(replies []*lockv1.Reply) {
	for _, r := range replies {
		if !r.More {
			st.record(st.pending.Take(r.Id), api.ResponseOf(r), r.GetFailure())
		}
	}
}
