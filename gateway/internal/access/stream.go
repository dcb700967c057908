package access

import (
	"context"
	"strings"
	"sync/atomic"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Stream implements api.Service.
func (g *Guard) Stream(caller api.Caller, method api.Method, stream grpc.ServerStream) error {
	if _, err := g.snapshotFor(stream.Context(), method); err != nil {
		return err
	}
	s := &guardedStream{ServerStream: stream, guard: g, caller: caller, method: method}
	s.ctx, s.cancel = context.WithCancel(stream.Context())
	defer s.cancel()
	if s.verify(); s.failure.Load() != nil {
		return *s.failure.Load()
	}
	p, inner := *s.principal.Load(), grpc.ServerStream(s)
	// Without access control the operations need no filter, since the first policy ends the stream (A5).
	if p.identity != unrestricted && method == lockv1.LockService_Session_FullMethodName {
		inner = api.FilterOps(s, s.checkOp)
	}
	err := g.next.Stream(identified(caller, p), method, inner)
	if failure := s.failure.Load(); failure != nil {
		return *failure
	}
	return err
}

// guardedStream is a stream whose context ends when its credential stops being valid.
type guardedStream struct {
	grpc.ServerStream
	guard  *Guard
	caller api.Caller
	method api.Method
	ctx    context.Context
	cancel context.CancelFunc

	principal atomic.Pointer[principal]
	failure   atomic.Pointer[error] // the reason why verify ended the stream
}

func (s *guardedStream) Context() context.Context { return s.ctx }

func (s *guardedStream) SendMsg(m any) error {
	if r, ok := m.(*placementv1.WatchMapResponse); ok {
		m = &placementv1.WatchMapResponse{Map: withoutPolicy(r.Map)}
	}
	return s.ServerStream.SendMsg(m)
}

var errIdentityChanged = status.Error(codes.Unavailable,
	"a new access policy changed the identity of this stream; reconnect")

// verify checks the stream against the current policy, and ends it or schedules the next check (A5). No goroutine
// waits in between, since a gateway has up to 20,000 streams.
func (s *guardedStream) verify() {
	snapshot := s.guard.current.Load()
	p, err := snapshot.authenticate(s.ctx, s.caller.Credential)
	if err == nil && snapshot.enforced {
		err = methodRules[s.method].check(p.identity, nil).Err()
	}
	if err != nil {
		err = s.guard.audit.denied(s.caller, p, s.method.Name(), nil, err)
	} else if old := s.principal.Load(); old != nil && old.identity.Name != p.identity.Name {
		err = errIdentityChanged
	}
	if err != nil {
		s.failure.Store(&err)
		s.cancel()
		return
	}
	s.principal.Store(&p)

	var due context.Context
	var cancel context.CancelFunc
	if p.recheckAt.IsZero() {
		due, cancel = context.WithCancel(s.ctx)
	} else {
		due, cancel = context.WithDeadline(s.ctx, p.recheckAt)
	}
	stop := context.AfterFunc(snapshot.replaced, cancel)
	context.AfterFunc(due, func() {
		stop()
		if s.ctx.Err() == nil {
			s.verify()
		}
	})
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
