// Package policy applies access control, quotas and metrics to the calls of a gateway's clients.
//
// Every call of LockService takes one step before it reaches the core, source.begin, and one step after its final
// reply, call.Finish. Both steps are the same for a unary request and for a call on a stream, so any further policy
// belongs in one of these steps. The calls of PlacementService bypass the core, and need only access control,
// except that a change of the limits waits for the shards.
package policy

import (
	"context"
	"log/slog"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/access"
	"github.com/mortise-lock/mortise/gateway/internal/loop"
	"github.com/mortise-lock/mortise/gateway/internal/quota"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The burst covers the start of a fleet, and the rate, in lines per second, bounds what a client can add to the log.
const sessionLogRate, sessionLogBurst = 10, 1000

// Config configures a Service. All fields are required.
type Config struct {
	Guard   *access.Guard
	Quotas  *quota.Enforcer
	Monitor *monitor.Monitor
	Tokens  core.TokenSigner
	// Loop serves LockService. Admin and ServeMaps serve PlacementService.
	Loop      *loop.Loop
	Admin     access.Backend
	ServeMaps func(grpc.ServerStream) error
	Logger    *slog.Logger
	Registry  prometheus.Registerer
}

// Service implements api.Service.
type Service struct {
	cfg        Config
	sessionLog *slog.Logger
	metrics    *callMetrics
	failures   failureStreaks
}

// New returns a Service, and registers its metrics.
func New(cfg Config) *Service {
	return &Service{
		cfg: cfg, metrics: newCallMetrics(cfg.Registry),
		sessionLog: connlimit.SampleLogAt(cfg.Logger, sessionLogRate, sessionLogBurst),
	}
}

// observe counts a finished call of LockService.
func (s *Service) observe(method api.Method, arrived time.Time, f *lockv1.Failure) {
	s.metrics.observe(method, time.Since(arrived), f)
	if f != nil {
		s.failures.add(time.Now(), codes.Code(f.Code), reason.Of(f))
	}
}

// Authenticate is access.Guard.Authenticate. It counts the calls that an issuer fails, which never reach observe.
func (s *Service) Authenticate(ctx context.Context, caller api.Caller, method api.Method) error {
	err := s.cfg.Guard.Authenticate(ctx, caller, method)
	if err != nil && reason.FromError(err) == reason.IssuerUnavailable {
		s.failures.add(time.Now(), codes.Unavailable, reason.IssuerUnavailable)
	}
	return err
}

var errConnectionClosed = status.Error(codes.Canceled, "the connection is closed")

// Call implements api.Service.
func (s *Service) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (resp api.Response, err error) {
	if method.IsLockService() {
		resp, err = s.lockCall(ctx, caller, method, req)
	} else {
		resp.Message, err = s.adminCall(ctx, caller, method, req)
	}
	if err == nil && !connlimit.Reserve(ctx, resp.Message) {
		resp.Discard()
		return api.Response{}, errConnectionClosed
	}
	return resp, err
}

// lockCall runs a stream of one call.
func (s *Service) lockCall(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	arrived := time.Now()
	pass, err := s.cfg.Guard.Admit(ctx, caller, method)
	if err != nil {
		s.observe(method, arrived, lockv1.FailureOf(err))
		return api.Response{}, err
	}
	req.ProtoReflect().SetUnknown(nil) // a waiting call would retain unknown fields for up to a day
	src := s.newSource(ctx, pass)
	c, f := src.begin(&api.Call{Request: req}, arrived, nil)
	r := core.Reply{Call: &c.Call, Failure: f}
	if c.charged { // a connection without a credential is identified only by a whole, permitted request
		connlimit.Identify(ctx, src.caller.Identity)
		connlimit.Admitted(ctx)
	}
	if f == nil {
		r = s.await(ctx, c)
	}
	c.Finish(&r, true)
	resp := api.Response{Message: r.Response}
	if r.NeedsUndo() {
		resp.Undo = func() { s.cfg.Loop.Undo(r) }
	}
	return resp, r.Failure.Err()
}

// await returns the reply to the only call of a request. It ends a waiting acquire whose credential is removed from the
// policy, because the call would keep its session alive for up to a day.
func (s *Service) await(ctx context.Context, c *call) core.Reply {
	watched := ctx
	if acquire, _ := c.Request.(*lockv1.AcquireRequest); acquire.GetWaitMs() > 0 && c.source.caller.Identity != "" {
		var stop func()
		watched, stop = c.source.pass.Watch(ctx, false)
		defer stop()
	}
	r := s.cfg.Loop.Call(watched, &c.Call)
	switch {
	case codes.Code(r.Failure.GetCode()) != codes.Canceled:
	case ctx.Err() != nil:
		r.Failure = lockv1.FailureOf(status.FromContextError(ctx.Err()).Err())
	case watched.Err() != nil: // the effect is that of a disconnect, so the error must not suggest an ended acquire
		r.Failure = lockv1.FailureOf(status.Errorf(codes.Unavailable, "the wait was interrupted: %s; retry or cancel "+
			"the acquire if it has a seq or a request_id", status.Convert(context.Cause(watched)).Message()))
	}
	return r
}

// admitAdmin authenticates and authorizes a call of PlacementService.
func (s *Service) admitAdmin(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (*access.Pass, error) {
	pass, err := s.cfg.Guard.Admit(ctx, caller, method)
	if err != nil {
		return nil, err
	}
	if f := pass.Check(method, req, nil); f != nil {
		return nil, f.Err()
	}
	connlimit.Identify(ctx, pass.Caller().Identity)
	return pass, nil
}

func (s *Service) adminCall(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (proto.Message, error) {
	pass, err := s.admitAdmin(ctx, caller, method, req)
	if err != nil {
		return nil, err
	}
	return pass.Serve(ctx, method, req,
		func(ctx context.Context, method api.Method, req proto.Message) (proto.Message, error) {
			if q, ok := req.(*placementv1.GetUsageRequest); ok {
				return s.cfg.Quotas.Usage(ctx, q)
			}
			return s.admin(ctx, method, req)
		})
}

// WatchMap implements api.Service.
func (s *Service) WatchMap(caller api.Caller, stream grpc.ServerStream) error {
	pass, err := s.admitAdmin(stream.Context(), caller, placementv1.PlacementService_WatchMap_FullMethodName, nil)
	if err != nil {
		return err
	}
	ctx, stop := pass.Watch(stream.Context(), true)
	defer stop()
	err = s.cfg.ServeMaps(access.RedactMaps(ctx, stream))
	if ctx.Err() != nil && stream.Context().Err() == nil {
		return context.Cause(ctx)
	}
	return err
}

// Open implements api.Service.
func (s *Service) Open(ctx context.Context, caller api.Caller, abort func()) (api.Stream, error) {
	pass, err := s.cfg.Guard.Admit(ctx, caller, lockv1.LockService_Stream_FullMethodName)
	if err != nil {
		return nil, err
	}
	connlimit.Identify(ctx, pass.Caller().Identity)
	connlimit.Admitted(ctx)
	ctx, stopWatch := pass.Watch(ctx, true)
	src := s.newSource(ctx, pass)
	st := &stream{Stream: s.cfg.Loop.Open(ctx, src.name, abort), source: src, stopWatch: stopWatch}
	if caller.Refreshes {
		st.refresher = pass.StartRefresher(st.AskForCredential)
	}
	return st, nil
}

// stream applies the policies to a stream of many calls.
type stream struct {
	*loop.Stream
	source    *source
	stopWatch func()
	refresher *access.Refresher // nil unless the client refreshes its credential
}

func (st *stream) Present(authorization string) {
	if st.refresher != nil {
		st.refresher.Present(authorization)
	}
}

func (st *stream) Receive(calls []api.Call) {
	st.source.throttle.wait(st.Context())
	connlimit.AwaitTurn(st.Context(), len(calls))
	if err := st.source.pass.Refresh(st.Context()); err != nil {
		st.Close(err)
	}
	if st.Context().Err() != nil { // a blocked write can keep the connection open, even if the credential was revoked
		return
	}
	admitted, arrived := make([]*core.Call, 0, len(calls)), time.Now()
	var counted *core.Identity
	for i := range calls {
		if calls[i].Abort {
			abort := &core.Call{ID: calls[i].ID, Abort: true}
			st.source.reader.Prepare(abort)
			admitted = append(admitted, abort)
			continue
		}
		c, f := st.source.begin(&calls[i], arrived, counted)
		if c.charged {
			counted = c.Session()
		}
		if f != nil {
			st.Reject(&c.Call, f)
		} else {
			admitted = append(admitted, &c.Call)
		}
	}
	st.Post(admitted)
}

func (st *stream) Serve(send func(api.Frame) error) error {
	defer st.stopWatch()
	return st.Stream.Serve(send)
}
