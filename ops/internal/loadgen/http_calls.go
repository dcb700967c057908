package loadgen

import (
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// translate makes the requests for a call, and sets the result of its reply. It supports what a load process uses,
// which is exclusive locks without options. The generated messages have the JSON form of the HTTP API, except for their
// enums.
func (s *httpStream) translate(call *lockv1.Call, reply *lockv1.Reply) error {
	sessionID, _ := s.sessionID.Load().(string)
	switch c := proto.CloneOf(call).Request.(type) { // the SDK may send the same message on another stream
	case *lockv1.Call_Open:
		response := &lockv1.OpenSessionResponse{}
		reply.Result = &lockv1.Reply_Open{Open: response}
		err := s.call("OpenSession", call.FailFast, c.Open, response)
		s.sessionID.Store(response.SessionId)
		return err
	case *lockv1.Call_KeepAlive:
		c.KeepAlive.SessionId = sessionID
		response, err := s.keepAlive(c.KeepAlive)
		reply.Result = &lockv1.Reply_KeepAlive{KeepAlive: response}
		return err
	case *lockv1.Call_Acquire:
		c.Acquire.SessionId = sessionID
		response, err := s.acquire(call, c.Acquire)
		reply.Result = &lockv1.Reply_Acquire{Acquire: response}
		return err
	case *lockv1.Call_Release:
		c.Release.SessionId = sessionID
		reply.Result = &lockv1.Reply_Release{Release: &lockv1.ReleaseResponse{}}
		return s.call("Release", call.FailFast, c.Release, reply.GetRelease())
	case *lockv1.Call_Cancel:
		c.Cancel.SessionId = sessionID
		reply.Result = &lockv1.Reply_Cancel{Cancel: &lockv1.CancelResponse{}}
		return s.call("Cancel", call.FailFast, c.Cancel, reply.GetCancel())
	case *lockv1.Call_Close:
		c.Close.SessionId = sessionID
		reply.Result = &lockv1.Reply_Close{Close: &lockv1.CloseSessionResponse{}}
		return s.call("CloseSession", call.FailFast, c.Close, reply.GetClose())
	case *lockv1.Call_Fast:
		ok, err := s.fastOp(c.Fast, call.FailFast)
		reply.Result = &lockv1.Reply_Fast{Fast: &lockv1.FastResult{Ok: ok}}
		return err
	}
	return status.Errorf(codes.Unimplemented, "%T is not supported over HTTP", call.Request)
}

func (s *httpStream) keepAlive(request *lockv1.KeepAliveRequest) (*lockv1.KeepAliveResponse, error) {
	response := &lockv1.KeepAliveResponse{}
	if len(request.Tags)+len(request.Holds) == 0 { // only a stream needs a heartbeat; over HTTP it would be a search
		return response, nil
	}
	body := struct {
		*lockv1.KeepAliveResponse
		Holds []struct{ State, Tag, Reason string } `json:"holds"`
	}{KeepAliveResponse: response}
	err := s.call("KeepAlive", false, request, &body)
	for _, h := range body.Holds {
		response.Holds = append(response.Holds, &lockv1.HoldStatus{
			State:  lockv1.HoldState(lockv1.HoldState_value["HOLD_STATE_"+strings.ToUpper(h.State)]),
			Reason: lockv1.LostReason(lockv1.LostReason_value["LOST_REASON_"+strings.ToUpper(h.Reason)]),
			Tag:    h.Tag,
		})
	}
	if response.SessionId != "" {
		s.sessionID.Store(response.SessionId)
	}
	return response, err
}

// acquire makes two requests if the lock is busy, because the SDK expects to learn at once that a poll is queued (H8).
func (s *httpStream) acquire(call *lockv1.Call, request *lockv1.AcquireRequest) (*lockv1.AcquireResponse, error) {
	wait, first, second := request.WaitMs, &lockv1.AcquireResponse{}, &lockv1.AcquireResponse{}
	request.Mode, request.WaitMs = lockv1.Mode_MODE_UNSPECIFIED, new(min(request.GetWaitMs(), 1))
	if err := s.call("Acquire", call.FailFast, request, first); err != nil || !first.Queued {
		return first, err
	}
	s.deliver(&lockv1.Reply{Id: call.Id, More: true, Result: &lockv1.Reply_Acquire{Acquire: first}})
	request.WaitMs, request.FirstAttempt = wait, false
	return second, s.call("Acquire", false, request, second)
}

// fastOp returns FastResult.Ok. A hold whose grant was lost on the way has no known token, and is left to expire.
func (s *httpStream) fastOp(op *lockv1.FastOp, failFast bool) (ok bool, err error) {
	if op.Verb == fast.Acquire {
		var response lockv1.AcquireResponse
		err = s.call("Acquire", failFast, map[string]any{
			"name": op.Name, "tier": "fast", "ttl_ms": op.TtlMs, "request_id": fmt.Sprintf("%032x", op.Token),
		}, &response)
		if response.Granted {
			s.fastTokens.Store(op.Token, response.Token)
		}
		return response.Granted, err
	}
	token, known := s.fastTokens.Load(op.Token)
	if !known {
		return false, nil
	}
	if op.Verb == fast.Extend {
		request := map[string]any{"name": op.Name, "token": token, "ttl_ms": op.TtlMs}
		err = s.call("Extend", failFast, request, &struct{}{})
	} else {
		err = s.call("Release", failFast, map[string]any{"name": op.Name, "token": token, "tier": "fast"}, &struct{}{})
	}
	if reason.FromError(err) == reason.TokenNotCurrent {
		s.fastTokens.Delete(op.Token)
		return false, nil
	}
	if err == nil && op.Verb == fast.Release {
		s.fastTokens.Delete(op.Token)
	}
	return err == nil, err
}
