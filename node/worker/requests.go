package worker

import (
	"time"
	"unicode"
	"unicode/utf8"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// Request limits. Gateways enforce them first; the check is repeated here to keep invalid commands out of the
// log. Durations are in milliseconds and lengths in bytes.
const (
	minTTL          = 1_000
	maxTTL          = 600_000
	maxWait         = 86_400_000
	maxLockDelay    = 60_000
	maxDescribeWait = 30_000
	maxClient       = 256
	maxText         = 512
	maxToken        = 1<<53 - 1
	maxPermits      = 1 << 20
	ms              = int64(time.Millisecond)
)

// request validates a gateway's request and routes it to its shard.
func (w *Worker) request(q *arrival) {
	req := q.Req
	w.gatewayShed = w.gatewayShed || req.GetShedding()
	if op, ok := req.GetOp().(*nodev1.Request_Locate); ok {
		w.locate(q.Stream, req.Id, op.Locate)
		return
	}
	r := w.lockReplica(shard.ID(req.GetShard()))
	if r == nil {
		f := fail(codes.Unavailable, reason.NotLeader, "node %d does not serve lock shard %d",
			w.cfg.Node, req.GetShard())
		f.Detail.Shard, f.Detail.RetryAfterMs = req.GetShard(), 100
		w.reject(q.Stream, req.GetId(), f, &nodev1.LeaderHint{Shard: req.GetShard()})
		return
	}
	if req.GetFast() != nil {
		r.admitFast(q.Stream, req, w.now-q.at)
		return
	}
	if req.GetProbe() != nil {
		r.admitProbe(q.Stream, req)
		return
	}
	if isRead(req) {
		r.admitRead(readItem{stream: q.Stream, req: req})
		return
	}
	var c shard.Command
	if f := command(req, &c); f != nil {
		w.reject(q.Stream, req.Id, f, nil)
		return
	}
	if r.leader == nil {
		r.rejectNotLeader(q.Stream, req.Id)
		return
	}
	if f := r.leader.checkQuotas(&c, req.OverQuota); f != nil {
		w.counters.QuotaRejected++
		w.reject(q.Stream, req.Id, f, nil)
		return
	}
	r.leader.proposer.admit(q.Stream, req.Id, &c, w.now-q.at)
}

func isRead(req *nodev1.Request) bool {
	switch req.Op.(type) {
	case *nodev1.Request_Describe, *nodev1.Request_List, *nodev1.Request_Inventory, *nodev1.Request_CheckToken,
		*nodev1.Request_ListRegistrations:
		return true
	}
	return false
}

// NeedsDiskSpace reports whether a node with a nearly full disk must reject the request. That applies to acquires
// and to registrations of sessions without state. Existing holds can still be released.
func NeedsDiskSpace(q *nodev1.Request) bool {
	r := q.GetRegister()
	return q.GetAcquire() != nil || r != nil && !r.HasState
}

// DiskFull returns the failure for a request that is rejected because the disk is nearly full.
func DiskFull() *lockv1.Failure {
	return &lockv1.Failure{Code: int32(codes.ResourceExhausted),
		Message: "the disk of this shard's leader is nearly full; new locks are rejected until space is freed",
		Detail:  &lockv1.ErrorDetail{Reason: reason.DiskFull, RetryAfterMs: 1000}}
}

// command turns a request into a state machine command, or rejects it.
func command(req *nodev1.Request, c *shard.Command) *lockv1.Failure {
	switch op := req.Op.(type) {
	case *nodev1.Request_Register:
		c.Kind, c.Home = shard.KindRegister, op.Register.Home
		return copyRegister(op.Register, c)
	case *nodev1.Request_UpdateLinks:
		return updateLinksCommand(op.UpdateLinks, c)
	case *nodev1.Request_Acquire:
		return acquireCommand(op.Acquire, c)
	case *nodev1.Request_Cancel:
		c.Kind, c.Name = shard.KindCancel, op.Cancel.Name
		copyHeader(op.Cancel.Header, c)
		if f := checkRegistration(c); f != nil {
			return f
		}
		if f := checkName(c.Name); f != nil {
			return f
		}
		return acquireID(op.Cancel.Id, c, true)
	case *nodev1.Request_Release:
		q := op.Release
		c.Kind, c.Name, c.Token, c.Owner = shard.KindRelease, q.Name, shard.Token(q.Token), shard.Owner(q.Owner)
		copyHeader(q.Header, c)
		if q.Token == 0 || q.Token > maxToken {
			return invalid("token", "must be 1 to 9007199254740991")
		}
		if f := checkName(c.Name); f != nil {
			return f
		}
		return acquireID(q.Id, c, false)
	case *nodev1.Request_Close:
		c.Kind = shard.KindClose
		c.Registration, c.StreamGen = shard.Registration(op.Close.Registration), op.Close.StreamGen
		switch op.Close.Reason {
		case lockv1.LostReason_LOST_REASON_REVOKED:
			c.Reason = shard.ReasonRevoked
		default:
			c.Reason = shard.ReasonClosed
		}
		if c.Reason == shard.ReasonRevoked {
			c.Actor, c.Comment = op.Close.Actor, op.Close.Comment
			if f := checkAuditFields(c); f != nil {
				return f
			}
		}
		if c.Registration == 0 && op.Close.Register != nil {
			return copyRegister(op.Close.Register, c)
		}
		return checkRegistration(c)
	case *nodev1.Request_ForceRelease:
		q := op.ForceRelease
		c.Kind, c.Name, c.Token = shard.KindForceRelease, q.Name, shard.Token(q.Token)
		c.Actor, c.Comment = q.Actor, q.Reason
		if q.Token > maxToken {
			return invalid("token", "must be at most 9007199254740991")
		}
		if f := checkAuditFields(c); f != nil {
			return f
		}
		return checkName(c.Name)
	case *nodev1.Request_SetLimit:
		c.Kind, c.Name, c.Limit = shard.KindSetLimit, op.SetLimit.Name, op.SetLimit.Limit
		if c.Limit == 0 || c.Limit > maxPermits {
			return invalid("limit", "must be 1 to 1048576")
		}
		return checkName(c.Name)
	}
	return invalid("op", "must be an operation that this node supports")
}

// checkAuditFields validates the actor and comment of an admin command.
func checkAuditFields(c *shard.Command) *lockv1.Failure {
	for _, w := range []struct{ field, text string }{{"actor", c.Actor}, {"reason", c.Comment}} {
		if !isText(w.text, maxText) {
			return invalid(w.field, "must be 1 to 512 bytes of UTF-8 without control characters")
		}
	}
	return nil
}

func acquireCommand(q *nodev1.Acquire, c *shard.Command) *lockv1.Failure {
	c.Kind, c.Name, c.Mode = shard.KindAcquire, q.Name, shard.Mode(q.Mode)
	c.Wait, c.LockDelay, c.Poll = int64(q.WaitMs)*ms, int64(q.LockDelayMs)*ms, q.Poll
	c.Value, c.MinHold = q.Value, int64(q.MinHoldMs)*ms
	copyHeader(q.Header, c)
	if f := checkRegistration(c); f != nil {
		return f
	}
	if f := checkName(c.Name); f != nil {
		return f
	}
	switch {
	case q.Mode == lockv1.Mode_MODE_COUNTED && (q.Limit == 0 || q.Limit > maxPermits):
		return invalid("limit", "must be 1 to 1048576 in mode counted")
	case q.Mode == lockv1.Mode_MODE_COUNTED && (q.Permits == 0 || q.Permits > q.Limit):
		return invalid("permits", "must be 1 to limit")
	case q.Mode != lockv1.Mode_MODE_COUNTED && (q.Limit != 0 || q.Permits > 1):
		return invalid("permits", "and limit belong to mode counted")
	case q.Mode < lockv1.Mode_MODE_EXCLUSIVE || q.Mode > lockv1.Mode_MODE_COUNTED:
		return invalid("mode", "must be exclusive, shared or counted")
	case q.WaitMs > maxWait:
		return invalid("wait_ms", "must be at most 86400000")
	case q.LockDelayMs > maxLockDelay:
		return invalid("lock_delay_ms", "must be at most 60000")
	case len(q.Value) > shard.MaxValue:
		return invalid("value", "must be at most 1024 bytes")
	case q.MinHoldMs > uint64(shard.MaxMinHold/ms) || q.MinHoldMs > 0 && c.Mode != shard.Exclusive:
		return invalid("min_hold_ms", "must be at most 3600000, and belongs to mode exclusive")
	}
	if c.Mode == shard.Counted {
		c.Permits, c.Limit = q.Permits, q.Limit
	}
	return acquireID(q.Id, c, true)
}

func copyHeader(a *nodev1.SessionHeader, c *shard.Command) {
	c.Registration = shard.Registration(a.GetRegistration())
	c.StreamGen, c.FirstIncompleteSeq = a.GetStreamGen(), a.GetFirstIncompleteSeq()
}

func acquireID(id *nodev1.AcquireId, c *shard.Command, required bool) *lockv1.Failure {
	n := len(id.GetRequestId())
	switch {
	case n != 0 && n != len(c.Acquire.RequestID):
		return invalid("request_id", "must be 16 bytes")
	case n != 0 && id.GetSeq() != 0:
		return invalid("id", "must have seq or request_id, not both")
	case n == 0 && id.GetSeq() == 0 && required:
		return invalid("id", "must have seq or request_id")
	}
	c.Acquire.Seq = id.GetSeq()
	copy(c.Acquire.RequestID[:], id.GetRequestId())
	if c.Acquire == (shard.AcquireID{}) && required {
		return invalid("request_id", "must not be all zero")
	}
	return nil
}

func copyRegister(q *nodev1.Register, c *shard.Command) *lockv1.Failure {
	switch {
	case len(q.SessionId) != len(c.Session):
		return invalid("session_id", "must be 16 bytes")
	case q.TtlMs < minTTL || q.TtlMs > maxTTL:
		return invalid("ttl_ms", "must be 1000 to 600000")
	case !isText(q.Client, maxClient):
		return invalid("client", "must be 1 to 256 bytes of UTF-8 without control characters")
	}
	c.Session, c.Client, c.TTL, c.StreamGen = shard.SessionID(q.SessionId), q.Client, int64(q.TtlMs)*ms, q.StreamGen
	return nil
}

func checkRegistration(c *shard.Command) *lockv1.Failure {
	if c.Registration == 0 {
		return invalid("registration", "must not be 0")
	}
	return nil
}

func checkName(name string) *lockv1.Failure {
	if err := shard.ValidateName(name); err != nil {
		f := invalid("name", "must be 1 to 512 bytes of UTF-8 without control characters")
		f.Message = err.Error()
		return f
	}
	return nil
}

func isText(s string, limit int) bool {
	if s == "" || len(s) > limit || !utf8.ValidString(s) {
		return false
	}
	for _, c := range s {
		if unicode.IsControl(c) {
			return false
		}
	}
	return true
}

func updateLinksCommand(q *nodev1.UpdateLinks, c *shard.Command) *lockv1.Failure {
	if len(q.GetSessionId()) != len(c.Session) {
		return invalid("session_id", "must be 16 bytes")
	}
	c.Kind, c.Session = shard.KindUpdateLinks, shard.SessionID(q.SessionId)
	c.Registration = shard.Registration(q.Registration)
	for _, u := range q.Updates {
		if u.Op < nodev1.LinkOp_LINK_OP_ADD || u.Op > nodev1.LinkOp_LINK_OP_REMOVE {
			return invalid("op", "must be add, activate, deactivate or remove")
		}
		c.Links = append(c.Links, shard.LinkUpdate{
			Shard: shard.ID(u.Shard), Op: shard.LinkOp(u.Op), Version: u.Version,
		})
	}
	return checkRegistration(c)
}
