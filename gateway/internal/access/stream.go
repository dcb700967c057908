package access

import (
	"cmp"
	"context"
	"strings"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc"
)

// Stream implements api.Service.
func (g *Guard) Stream(caller api.Caller, method api.Method, stream grpc.ServerStream) error {
	if _, err := g.snapshotFor(stream.Context(), method); err != nil {
		return err
	}
	s := &guardedStream{stream, &watch{guard: g, caller: caller, method: method, rule: methodRules[method]}}
	s.start(stream.Context())
	defer s.cancel()
	if err := s.err(); err != nil {
		return err
	}
	p, inner := *s.principal.Load(), grpc.ServerStream(s)
	// Without access control the operations need no filter, since the first policy ends the stream (A5).
	if p.identity != unrestricted && method == lockv1.LockService_Session_FullMethodName {
		inner = api.FilterOps(s, s.checkOp)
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

// checkOp is the stream's api.OpFilter.
func (s *guardedStream) checkOp(op *lockv1.SessionOp) *lockv1.Failure {
	p := s.principal.Load()
	r, req := opRule(op)
	f := r.check(p.identity, req)
	if f != nil {
		action := s.method.Name()
		if req != nil {
			action += "." + strings.TrimSuffix(string(req.ProtoReflect().Descriptor().Name()), "Op")
		}
		_ = s.guard.audit.denied(s.caller, *p, action, req, f.Err())
	}
	return f
}
