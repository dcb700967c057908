package core

import (
	"cmp"
	"fmt"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// This file handles the calls that concern one lock and no session.

// forward sends msg to the shard that owns the lock, and passes the final response to the callback.
func (cl *call) forward(name string, msg *nodev1.Request, done func(*route.RPC, *nodev1.Response)) {
	var rpc *route.RPC
	msg.Account = cl.account
	rpc = cl.routes.CallByName(name, msg, func(resp *nodev1.Response) { done(rpc, resp) })
	cl.await(rpc)
}

func checkLockToken(cl *call, r *lockv1.CheckTokenRequest) *lockv1.Failure {
	if f := cmp.Or(checkName(r.Name), checkToken(r.Token)); f != nil {
		return f
	}
	msg := &nodev1.Request{Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: r.Name, Token: r.Token}}}
	cl.forward(r.Name, msg, func(_ *route.RPC, resp *nodev1.Response) {
		cl.respond(resp.GetCheckToken(), resp.Failure)
	})
	return nil
}

func releaseByToken(cl *call, r *lockv1.ReleaseRequest) *lockv1.Failure {
	if f := cmp.Or(checkName(r.Name), checkToken(r.Token)); f != nil {
		return f
	}
	if r.RequestId != "" || r.Seq != 0 {
		return invalid("session_id", "must be set when request_id or seq is")
	}
	release := &nodev1.Release{Name: r.Name, Token: r.Token, Owner: uint64(cl.reader.owner)}
	msg := &nodev1.Request{Op: &nodev1.Request_Release{Release: release}}
	msg.OverQuota, msg.OtherOwners = cl.OverQuota, cl.OtherOwners
	cl.forward(r.Name, msg, func(rpc *route.RPC, resp *nodev1.Response) {
		f := resp.Failure
		if alreadyReleased(&rpc.Request, f) {
			f = nil
		}
		cl.respond(&lockv1.ReleaseResponse{}, f)
	})
	return nil
}

func setMinHold(cl *call, r *lockv1.SetMinHoldRequest) *lockv1.Failure {
	f := cmp.Or(checkName(r.Name), checkToken(r.Token), checkMillis("min_hold_ms", r.MinHoldMs, lockv1.MaxMinHold))
	if f != nil {
		return f
	}
	if r.Seq == 0 || r.Seq > lockv1.MaxSeq {
		return invalid("seq", fmt.Sprintf("must be 1 to %d (is %d)", uint64(lockv1.MaxSeq), r.Seq))
	}
	msg := &nodev1.Request{Op: &nodev1.Request_SetMinHold{SetMinHold: &nodev1.SetMinHold{
		Name: r.Name, Token: r.Token, MinHoldMs: r.MinHoldMs, Seq: r.Seq, Owner: uint64(cl.reader.owner)}}}
	msg.OtherOwners = cl.OtherOwners
	cl.forward(r.Name, msg, func(_ *route.RPC, resp *nodev1.Response) {
		cl.respond(&lockv1.SetMinHoldResponse{}, resp.Failure)
	})
	return nil
}

func forceRelease(cl *call, r *lockv1.ForceReleaseRequest) *lockv1.Failure {
	f := checkName(r.Name)
	if f == nil && r.Token != nil {
		f = checkToken(*r.Token)
	}
	if f = cmp.Or(f, checkText("reason", r.Reason, lockv1.MaxReasonBytes)); f != nil {
		return f
	}
	msg := &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{
		Name: r.Name, Token: r.GetToken(), Actor: cl.reader.caller, Reason: r.Reason}}}
	cl.forward(r.Name, msg, func(rpc *route.RPC, resp *nodev1.Response) {
		result, f := resp.GetForceRelease(), resp.Failure
		if alreadyReleased(&rpc.Request, f) {
			result, f = &lockv1.ForceReleaseResponse{}, nil
		}
		cl.respond(result, f)
	})
	return nil
}

func takeOver(cl *call, r *lockv1.TakeOverRequest) *lockv1.Failure {
	options, f := encodeOptions(
		&lockv1.HoldOptions{MinHoldMs: r.MinHoldMs, ReservationKey: r.ReservationKey, Value: r.Value},
		lockv1.Mode_MODE_EXCLUSIVE)
	f = cmp.Or(checkName(r.Name), checkPositive("token", r.Token, lockv1.MaxToken),
		checkPositive("reservation_key", r.ReservationKey, lockv1.MaxReservationKey),
		checkPositive("min_hold_ms", r.MinHoldMs, millis(lockv1.MaxMinHold)),
		checkText("client", r.Client, lockv1.MaxClientBytes), f, checkText("reason", r.Reason, lockv1.MaxReasonBytes))
	if f != nil {
		return f
	}
	msg := &nodev1.Request{Op: &nodev1.Request_TakeOver{TakeOver: &nodev1.TakeOver{
		Name: r.Name, Token: r.Token, Options: []byte(options), Client: r.Client, Owner: uint64(cl.reader.owner),
		Actor: cl.reader.caller, Reason: r.Reason}}}
	// RESERVATION_ENDED is a failure even after an ambiguous attempt, because the caller does not have the lock.
	cl.forward(r.Name, msg, func(_ *route.RPC, resp *nodev1.Response) {
		f := resp.Failure
		if f.GetDetail().GetField() == "op" { // the leader's build does not know the operation
			f = fail(codes.Unimplemented, reason.Unimplemented, "", "",
				"this operation needs a newer cluster version; see mortise cluster upgrade status")
		}
		cl.respond(resp.GetTakeOver(), f)
	})
	return nil
}

func setLimit(cl *call, r *lockv1.SetLimitRequest) *lockv1.Failure {
	if f := cmp.Or(checkName(r.Name), checkText("reason", r.Reason, lockv1.MaxReasonBytes)); f != nil {
		return f
	}
	if r.GetLimit() == 0 || r.GetLimit() > lockv1.MaxPermits {
		return invalid("limit", fmt.Sprintf("must be 1 to %d (is %d)", lockv1.MaxPermits, r.GetLimit()))
	}
	msg := &nodev1.Request{Op: &nodev1.Request_SetLimit{SetLimit: &nodev1.SetLimit{Name: r.Name, Limit: *r.Limit}}}
	cl.forward(r.Name, msg, func(_ *route.RPC, resp *nodev1.Response) { cl.respond(resp.GetSetLimit(), resp.Failure) })
	return nil
}
