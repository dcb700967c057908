package quota

import (
	"context"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/placement/tenancy/quota"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

type deferredKey struct{}

// Deferred returns the rejection of a call that is over quota but may concern an existing hold or wait, or nil. Only
// the lock's leader can tell, so the backend must pass it on as core.Input.OverQuota.
func Deferred(ctx context.Context) *lockv1.Failure {
	f, _ := ctx.Value(deferredKey{}).(*lockv1.Failure)
	return f
}

// call is a unary call in progress.
type call struct {
	service
	caller api.Caller
	method api.Method
	req    proto.Message
}

func (c call) forward(ctx context.Context, deferred *lockv1.Failure) (api.Response, error) {
	if deferred != nil {
		ctx = context.WithValue(ctx, deferredKey{}, deferred)
	}
	return c.next.Call(ctx, c.caller, c.method, c.req)
}

func (s service) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	resp, err := call{s, caller, method, req}.run(ctx)
	if err != nil && reason.FromError(err) == reason.QuotaExceeded {
		for _, d := range status.Convert(err).Details() {
			if d, ok := d.(*lockv1.ErrorDetail); ok {
				s.countRejection(d)
			}
		}
	}
	return resp, err
}

func (e *Enforcer) countRejection(d *lockv1.ErrorDetail) {
	if d.GetReason() == reason.QuotaExceeded && d.LimitName != "" {
		e.rejections.WithLabelValues(d.LimitName).Inc()
	}
}

func (c call) run(ctx context.Context) (api.Response, error) {
	var s session
	if r, ok := c.req.(interface{ GetSessionId() string }); ok {
		s = c.sessionOf(c.caller, r.GetSessionId())
	}
	if _, closes := c.req.(*lockv1.CloseSessionRequest); !closes {
		c.observe(s, (*quota.Meter).SessionUsed)
	}
	var f *lockv1.Failure
	switch r := c.req.(type) {
	case *placementv1.GetUsageRequest:
		usage, err := c.usage(ctx, r)
		return api.Response{Message: usage}, err
	case *lockv1.OpenSessionRequest:
		return c.open(ctx, newSession(c.caller, r.Client, r.TtlMs))
	case *lockv1.CloseSessionRequest:
		return c.close(ctx, s)
	case *lockv1.KeepAliveRequest:
		f = c.admitRenewal(s)
	case *lockv1.AcquireRequest:
		if r.Tier != lockv1.Tier_TIER_FAST {
			return c.acquire(ctx, s, r)
		}
		f = c.admitFast(s.client,
			&lockv1.FastOp{Verb: fast.Acquire, Name: r.Name, TtlMs: r.GetTtlMs()})
	case *lockv1.ExtendRequest:
		f = c.admitFast(c.caller.String(),
			&lockv1.FastOp{Verb: fast.Extend, Name: r.Name, Token: r.Token, TtlMs: r.GetTtlMs()})
	case *lockv1.ReleaseRequest:
		if r.Tier != lockv1.Tier_TIER_FAST {
			return c.free(ctx, s, r.Name)
		}
	case *lockv1.CancelRequest:
		return c.free(ctx, s, r.Name)
	case *lockv1.ForceReleaseRequest, *lockv1.RevokeSessionRequest: // the remedies for a client that is over quota
	case *lockv1.SetLimitRequest: // limited like all audited calls
	case *lockv1.ListStrictOnlyRequest: // served from the gateway's map
	default:
		if c.method.IsLockService() {
			read := quota.Request{Kind: quota.Read, Client: c.caller.String()}
			if named, ok := r.(interface{ GetName() string }); ok {
				read.Name = lockName(named.GetName())
			}
			f, _ = c.admit(&read)
		}
	}
	if f != nil {
		return api.Response{}, f.Err()
	}
	resp, err := c.forward(ctx, nil)
	switch c.req.(type) {
	case *lockv1.KeepAliveRequest, *lockv1.ExtendRequest, *lockv1.ReleaseRequest:
		if err != nil { // it passed on the assumption that its session or hold is live
			c.countUpkeep(c.caller.String(), false)
		}
	}
	return resp, err
}

func (c call) open(ctx context.Context, s session) (api.Response, error) {
	if f := c.reserveSession(s); f != nil {
		return api.Response{}, f.Err()
	}
	resp, err := c.forward(ctx, nil)
	result, _ := resp.Message.(*lockv1.OpenSessionResponse)
	c.endReservation(s.client, c.sessionOf(c.caller, result.GetSessionId()))
	return resp, err
}

// reserveSession admits a new unary session. Until it has an ID, it counts as a stream, so that concurrent calls cannot
// exceed the limit.
func (e *Enforcer) reserveSession(s session) *lockv1.Failure {
	e.mu.Lock()
	defer e.mu.Unlock()
	f, _ := e.meter.Admit(e.now(), &quota.Request{Kind: quota.Open, Client: s.client, TTL: s.ttl})
	if f == nil {
		e.meter.AddStreams(s.client, 1)
	}
	return f
}

// endReservation replaces a client's reservation with the session that was opened, if any.
func (e *Enforcer) endReservation(client string, opened session) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.meter.AddStreams(client, -1)
	if opened.unary {
		e.meter.SessionOpened(e.now(), opened.metered())
	}
}

// close treats repeated closes of a session like renewals, but with a separate allowance.
func (c call) close(ctx context.Context, s session) (api.Response, error) {
	s.key.close = true
	if f := c.admitRenewal(s); f != nil {
		return api.Response{}, f.Err()
	}
	resp, err := c.forward(ctx, nil)
	if err == nil {
		c.observe(s, (*quota.Meter).SessionClosed)
	}
	return resp, err
}

func (c call) acquire(ctx context.Context, s session, req *lockv1.AcquireRequest) (api.Response, error) {
	r := acquireRequest(s, req)
	f, counted := c.admit(&r)
	if f != nil && req.RequestId == "" && req.Seq == 0 { // without an ID, it cannot be a retry
		return api.Response{}, f.Err()
	}
	resp, err := c.forward(ctx, f)
	if counted && f == nil {
		result, _ := resp.Message.(*lockv1.AcquireResponse)
		c.adjust(r.Client, r.Name, acquireEnded(r.Adds, result.GetGranted()))
	}
	return resp, err
}

// free handles a release or cancel.
func (c call) free(ctx context.Context, s session, name string) (api.Response, error) {
	r := quota.Request{Kind: quota.Upkeep, Client: s.client, Name: lockName(name)}
	f, counted := c.admit(&r)
	resp, err := c.forward(ctx, f)
	if _, isRelease := c.req.(*lockv1.ReleaseRequest); err != nil {
		c.countUpkeep(r.Client, reason.FromError(err) == reason.QuotaExceeded)
	} else if counted && isRelease {
		c.adjust(r.Client, r.Name, quota.Counts{Holds: -1})
	}
	return resp, err
}
