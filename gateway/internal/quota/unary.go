package quota

import (
	"context"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

type deferredKey struct{}

// Deferred returns the rejection of a call that is over quota but may concern an existing hold or wait, or nil. Only
// the lock's leader can tell, so the backend must pass it on as core.Input.OverQuota.
func Deferred(ctx context.Context) *lockv1.Failure {
	f, _ := ctx.Value(deferredKey{}).(*lockv1.Failure)
	return f
}

func (s service) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	switch r := req.(type) {
	case *placementv1.GetUsageRequest:
		usage, err := s.usage(ctx, r)
		return api.Response{Message: usage}, err
	case *lockv1.OpenSessionRequest:
		return s.open(ctx, caller, method, r)
	}
	if !method.IsLockService() {
		return s.next.Call(ctx, caller, method, req)
	}
	var token string
	if r, ok := req.(interface{ GetSessionId() string }); ok {
		token = r.GetSessionId()
	}
	session := s.sessionOf(caller, token)
	s.observe(session, (*quota.Meter).SessionUsed)
	p, f := s.begin(session, req)
	if f != nil {
		if !mayConcernHold(req) {
			s.end(session, p, nil, f)
			return api.Response{}, f.Err()
		}
		ctx = context.WithValue(ctx, deferredKey{}, f)
	}
	resp, err := s.next.Call(ctx, caller, method, req)
	s.end(session, p, resp.Message, lockv1.FailureOf(err))
	return resp, err
}

// mayConcernHold reports whether a request can refer to an existing hold or wait of the strict tier.
func mayConcernHold(req proto.Message) bool {
	switch r := req.(type) {
	case *lockv1.AcquireRequest:
		return r.Tier != lockv1.Tier_TIER_FAST && (r.RequestId != "" || r.Seq != 0)
	case *lockv1.ReleaseRequest, *lockv1.CancelRequest:
		return true
	}
	return false
}

func (s service) open(
	ctx context.Context, caller api.Caller, method api.Method, req *lockv1.OpenSessionRequest,
) (api.Response, error) {
	requested := newSession(caller, req)
	if f := s.reserveSession(requested); f != nil {
		s.countRejection(f)
		return api.Response{}, f.Err()
	}
	resp, err := s.next.Call(ctx, caller, method, req)
	opened, _ := resp.Message.(*lockv1.OpenSessionResponse)
	s.endReservation(requested.client, s.sessionOf(caller, opened.GetSessionId()))
	return resp, err
}
