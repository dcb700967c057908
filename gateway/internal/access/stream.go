package access

import (
	"cmp"
	"context"
	"strings"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

// Stream implements api.Service.
func (g *Guard) Stream(caller api.Caller, method api.Method, stream grpc.ServerStream) error {
	if _, err := g.snapshotFor(stream.Context(), method); err != nil {
		return err
	}
	s := &guardedStream{stream, &watch{guard: g, caller: caller, method: method, rule: methodRules[method]}}
	s.start(stream.Context())
	defer s.stop()
	if err := s.err(); err != nil {
		return err
	}
	p, inner := *s.principal.Load(), grpc.ServerStream(s)
	// Without access control the calls need no filter, since the first policy ends the stream (A5).
	if p.identity != unrestricted && method == lockv1.LockService_Session_FullMethodName {
		inner = api.WithHook(s, api.Hook{Filter: s.checkCall})
	}
	err := g.next.Stream(identified(caller, p), method, inner)
	return cmp.Or(s.err(), err)
}

// guardedStream is a stream whose context ends when its credential stops being valid.
type guardedStream struct {
	grpc.ServerStream
	*watch
}

func (s *guardedStream) Context() context.Context { return s.ctx }

func (s *guardedStream) SendMsg(m any) error {
	if r, ok := m.(*placementv1.WatchMapResponse); ok {
		m = &placementv1.WatchMapResponse{Map: withoutPolicy(r.Map)}
	}
	return s.ServerStream.SendMsg(m)
}

// checkCall is the filter of the stream's api.Hook.
func (s *guardedStream) checkCall(c *lockv1.Call) *lockv1.Failure {
	p, req := s.principal.Load(), api.RequestOf(c)
	f := streamRule(req).check(p.identity, req)
	if f != nil {
		action := s.method.Name()
		if req != nil {
			action += "." + strings.TrimSuffix(string(req.ProtoReflect().Descriptor().Name()), "Request")
		}
		_ = s.guard.audit.denied(s.caller, *p, action, req, f.Err())
	}
	return f
}
