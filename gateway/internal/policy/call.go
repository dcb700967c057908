package policy

import (
	"cmp"
	"context"
	"encoding/hex"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/access"
	"github.com/mortise-lock/mortise/gateway/internal/quota"
	"github.com/mortise-lock/mortise/gateway/sessiontoken"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// source is what the calls of one stream or request share.
type source struct {
	service  *Service
	ctx      context.Context
	pass     *access.Pass
	caller   api.Caller
	name     string // of the caller
	reader   *core.Reader
	throttle throttle
}

func (s *Service) newSource(ctx context.Context, pass *access.Pass) *source {
	src := &source{service: s, ctx: ctx, pass: pass, caller: pass.Caller()}
	src.name = src.caller.String()
	src.reader = src.newReader()
	return src
}

func (src *source) newReader() *core.Reader {
	return core.NewReader(src.service.cfg.Tokens, src.name, shard.OwnerOf(src.caller.Identity))
}

// call is a call of LockService with the state of its policies. It implements loop.Handler.
type call struct {
	core.Call
	source  *source
	method  api.Method // empty if the call has no request
	arrived time.Time
	charged bool // the quotas have seen the call
	charge  quota.Charge
}

var errUnknownCall = &lockv1.Failure{
	Code: int32(codes.Unimplemented), Message: "this gateway does not implement the call",
	Detail: &lockv1.ErrorDetail{Reason: reason.Unimplemented},
}

// begin is the step before a call. It returns the call, and its rejection or nil. Finish must get the call's final
// reply in either case. counted is the session that the previous call of the same frame has counted as used, or nil.
func (src *source) begin(in *api.Call, arrived time.Time, counted *core.Identity) (*call, *lockv1.Failure) {
	c := &call{source: src, method: api.MethodOf(in.Request), arrived: arrived}
	c.Call = core.Call{ID: in.ID, FailFast: in.FailFast, Request: in.Request, State: c}
	src.reader.Prepare(&c.Call)
	switch {
	case in.Invalid != nil:
		return c, in.Invalid
	case c.method == "":
		return c, errUnknownCall
	}
	session, quotas := c.Session(), src.service.cfg.Quotas
	src.pass.Attribute(&c.Call)
	// Such a call is not charged, because it would use up the quota of another team's prefix.
	c.OverQuota = src.pass.DeniedUnlessHeld(c.Request, session)
	if c.OverQuota != nil {
		return c, nil
	}
	if f := src.pass.Check(c.method, c.Request, session); f != nil {
		return c, f
	}
	if session != counted {
		quotas.SessionUsed(c.Account(), session)
	}
	var f *lockv1.Failure
	c.charge, f = quotas.Begin(c.Account(), session, c.Request)
	c.charged = true
	if f != nil && !quota.MayConcernHold(c.Request) {
		return c, f
	}
	c.OverQuota, c.Blocking = f, src.pass.Blocks(c.method, c.Request)
	return c, nil
}

// Serve runs a call that access control audits, divides or filters. Each part for LockService is a stream of one call.
func (c *call) Serve() (proto.Message, *lockv1.Failure) {
	src := c.source
	resp, err := src.pass.Serve(src.ctx, c.method, c.Request,
		func(ctx context.Context, method api.Method, req proto.Message) (proto.Message, error) {
			if !method.IsLockService() {
				return src.service.admin(ctx, method, req)
			}
			part := &core.Call{Request: req, FailFast: c.FailFast, OverQuota: c.OverQuota, OtherOwners: c.OtherOwners}
			src.newReader().Prepare(part)
			r := src.service.cfg.Loop.Call(ctx, part)
			return r.Response, r.Failure.Err()
		})
	return resp, lockv1.FailureOf(err)
}

// notHeld has the reasons with which a leader refuses a call that access.Pass.DeniedUnlessHeld has passed on. All of
// them become the denial, which must reveal nothing about the lock.
var notHeld = []string{reason.AccessDenied, reason.NotHolder, reason.TokenNotCurrent}

// Finish is the step after a call. It runs before the client can see the reply, so that the client's next call finds
// the quotas' counts up to date.
func (c *call) Finish(r *core.Reply, delivered bool) {
	src, s := c.source, c.source.service
	if c.method == "" {
		return
	}
	switch resp := r.Response.(type) {
	case *lockv1.AcquireResponse:
		if resp.Granted {
			resp.LeaseUntilUnixMs = c.arrived.UnixMilli() + int64(resp.LeaseForMs)
		}
	case *lockv1.OpenSessionResponse:
		// The address lets an admin find the host of a holder. The token is a secret, so only the ID is logged.
		id, _ := sessiontoken.Public(resp.SessionId) // this gateway has minted the token
		s.sessionLog.Info("session opened", "session", hex.EncodeToString(id[:]), "address", src.caller.Addr)
	case *lockv1.ListResponse:
		src.pass.NameOwners(resp.GetLocks()...)
		src.pass.HidePools(resp.GetLocks()...)
	case *lockv1.DescribeResponse:
		src.pass.NameOwners(resp)
		src.pass.HidePools(resp)
		c.checkAgain(r, delivered && c.Request.(*lockv1.DescribeRequest).GetWaitMs() > 0)
	case *lockv1.FindFreeResponse:
		c.checkAgain(r, delivered && c.Request.(*lockv1.FindFreeRequest).GetWaitMs() > 0)
	}
	if c.charged {
		s.cfg.Quotas.End(c.Account(), c.Session(), c.charge, r.Response, r.Failure)
	} else if c.OverQuota != nil && slices.Contains(notHeld, reason.Of(r.Failure)) {
		r.Failure = cmp.Or(src.pass.Check(c.method, c.Request, c.Session()), r.Failure) // audits the denial
	}
	s.observe(c.method, c.arrived, r.Failure)
	// A call that its stream's end has abandoned is counted by the stream that repeats it.
	if delivered || reason.Of(r.Failure) != reason.Cancelled {
		countForTeams(s.cfg.Monitor, c.Account(), c.Request, r.Response, r.Failure)
	}
	if r.Failure != nil && c.isWasted(r.Failure) {
		src.throttle.wasted.Add(1)
	}
}

// checkAgain replaces the response of a read that has waited, if the caller has lost its verb meanwhile.
func (c *call) checkAgain(r *core.Reply, waited bool) {
	if !waited {
		return
	}
	if f := c.source.pass.CheckAgain(c.source.ctx, c.method, c.Request); f != nil {
		r.Response, r.Failure = nil, f
	}
}

// isWasted reports whether a failed call has cost the cluster time that no quota can save: a leader has had to confirm
// its rejection, or it is an operation of the fast tier that was rejected or had an obsolete token.
func (c *call) isWasted(f *lockv1.Failure) bool {
	tiered, _ := c.Request.(interface{ GetTier() lockv1.Tier })
	_, extend := c.Request.(*lockv1.ExtendRequest)
	if extend || tiered != nil && tiered.GetTier() == lockv1.Tier_TIER_FAST {
		code := codes.Code(f.Code)
		return code == codes.ResourceExhausted || code == codes.PermissionDenied ||
			reason.Of(f) == reason.TokenNotCurrent
	}
	acquire, _ := c.Request.(*lockv1.AcquireRequest)
	return c.OverQuota != nil && !acquire.GetFirstAttempt() &&
		(reason.Of(f) == reason.QuotaExceeded || reason.Of(f) == reason.AccessDenied)
}
