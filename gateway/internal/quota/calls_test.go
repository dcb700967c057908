package quota

import (
	"cmp"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

const testTTL = 9 * time.Second

// plainTokens takes a token for the ID of a session of client c.
type plainTokens struct{ core.TokenSigner }

func (plainTokens) Verify(token string) (core.Identity, error) {
	if token == "" {
		return core.Identity{}, errors.New("empty")
	}
	id := core.Identity{Client: "c", TTL: testTTL}
	copy(id.Session[:], token)
	return id, nil
}

// newEnforcer returns an Enforcer with the given limits for client c.
func newEnforcer(limits *placementv1.Quota) *Enforcer {
	limits.Scope, limits.Pattern = quota.Client, "c"
	e := NewEnforcer(Config{Registry: prometheus.NewRegistry(), Tokens: plainTokens{}})
	e.meter.SetTable(quota.NewTable(&placementv1.Quotas{Quotas: []*placementv1.Quota{limits}}))
	return e
}

// begin starts a call of the session with the given token, like package policy. end completes the call with its
// rejection, if any, and otherwise with a result, which may be a *lockv1.Failure.
func begin(e *Enforcer, token string, req proto.Message) (rejection *lockv1.Failure, end func(result proto.Message)) {
	var session *core.Identity
	if id, err := (plainTokens{}).Verify(token); err == nil {
		session = &id
	}
	e.SessionUsed("c", session)
	charge, rejection := e.Begin("c", session, req)
	return rejection, func(result proto.Message) {
		f, _ := result.(*lockv1.Failure)
		if f = cmp.Or(rejection, f); f != nil {
			result = nil
		}
		e.End("c", session, charge, result, f)
	}
}

// callFunc makes a call of one session, which succeeds with resp unless it is over quota. It returns the name of the
// limit that the call exceeds, or "".
type callFunc func(req, resp proto.Message) string

// withEnforcer runs test with a new Enforcer and a fake clock.
func withEnforcer(t *testing.T, limits *placementv1.Quota, test func(*testing.T, *Enforcer, callFunc)) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnforcer(limits)
		test(t, e, func(req, resp proto.Message) string {
			f, end := begin(e, "session", req)
			end(resp)
			return f.GetDetail().GetLimitName()
		})
	})
}

var (
	granted = &lockv1.AcquireResponse{Granted: true}
	queued  = &lockv1.AcquireResponse{Queued: true}
)

func poll(seq, firstIncompleteSeq uint64) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{
		Name: "a", Poll: true, WaitMs: new(uint64(1000)), Seq: seq, FirstIncompleteSeq: firstIncompleteSeq,
	}
}

func TestRepeatedPollsLeaveRateToAcquires(t *testing.T) {
	withEnforcer(t, &placementv1.Quota{Rate: new(uint32(2))}, func(t *testing.T, _ *Enforcer, call callFunc) {
		call(poll(1, 1), queued)
		for range 100 {
			call(poll(1, 2), queued)
		}
		if limit := call(poll(1, 2), queued); limit != "client_rate" {
			t.Errorf("a flood of polls exceeds %q", limit)
		}
		if second, third := call(poll(2, 2), queued), call(poll(3, 3), queued); second != "" || third != "client_rate" {
			t.Errorf("the second acquire exceeds %q, and the third %q", second, third)
		}
	})
}

func TestCountsFollowResults(t *testing.T) {
	limits := &placementv1.Quota{Holds: new(uint32(1)), Waiters: new(uint32(1))}
	withEnforcer(t, limits, func(t *testing.T, _ *Enforcer, call callFunc) {
		release := &lockv1.ReleaseRequest{Name: "a", Seq: 1}
		for i, step := range []struct {
			req, resp proto.Message
			want      string
		}{
			{poll(1, 1), queued, ""},
			{poll(1, 2), queued, ""},
			{poll(1, 2), granted, ""},
			{poll(2, 2), queued, "client_holds"},
			{release, new(lockv1.ReleaseResponse), ""},
			{poll(3, 3), new(lockv1.AcquireResponse), ""},
			{poll(4, 4), granted, ""},
			{poll(5, 5), granted, "client_holds"},
		} {
			if got := call(step.req, step.resp); got != step.want {
				t.Errorf("step %d exceeds %q, want %q", i, got, step.want)
			}
		}
	})
}

func TestConfirmationAddsNoHold(t *testing.T) {
	withEnforcer(t, &placementv1.Quota{Holds: new(uint32(2))}, func(t *testing.T, _ *Enforcer, call callFunc) {
		for seq := uint64(1); seq < 5; seq++ {
			limit := call(&lockv1.AcquireRequest{Name: "a", Seq: seq, Provisional: true}, granted) +
				call(&lockv1.AcquireRequest{Name: "a", Seq: seq, Token: new(seq)}, granted) +
				call(&lockv1.ReleaseRequest{Name: "a", Seq: seq}, new(lockv1.ReleaseResponse))
			if limit != "" {
				t.Fatalf("hold %d exceeds %q", seq, limit)
			}
		}
	})
}

// A reservation counts once from its grant, through its release and its claims, even before the next sync.
func TestReservationsCountAsHolds(t *testing.T) {
	withEnforcer(t, &placementv1.Quota{Holds: new(uint32(2))}, func(t *testing.T, _ *Enforcer, call callFunc) {
		options := &lockv1.HoldOptions{ReservationKey: 1, MinHoldMs: 1000}
		reserve := &lockv1.AcquireRequest{Name: "a", Seq: 1, Options: options}
		confirm := &lockv1.AcquireRequest{Name: "a", Seq: 1, Options: options, Token: new(uint64(1))}
		claim := &lockv1.AcquireRequest{Name: "a", Seq: 2, Options: &lockv1.HoldOptions{ReservationKey: 1, Claim: 1}}
		for i, acquires := range [][]proto.Message{{reserve, confirm}, {claim}, {reserve}, {claim}, {claim}} {
			for _, req := range acquires {
				if limit := call(req, granted); limit != "" {
					t.Fatalf("step %d exceeds %q", i, limit)
				}
			}
			call(&lockv1.ReleaseRequest{Name: "a", Seq: 1}, new(lockv1.ReleaseResponse))
		}
		if limit := call(reserve, granted); limit != "client_holds" {
			t.Errorf("the third reservation exceeds %q", limit)
		}
	})
}

func TestTakeOverIsLimitedOnlyInDuration(t *testing.T) {
	limits := &placementv1.Quota{Holds: new(uint32(1)), MaxMinHoldMs: new(uint32(1000))}
	withEnforcer(t, limits, func(t *testing.T, _ *Enforcer, call callFunc) {
		call(&lockv1.AcquireRequest{Name: "a", Seq: 1}, granted)
		for duration, want := range map[uint64]string{1000: "", 1001: "client_max_min_hold"} {
			got := call(&lockv1.TakeOverRequest{Name: "b", MinHoldMs: duration}, new(lockv1.TakeOverResponse))
			if got != want {
				t.Errorf("a take-over for %d ms exceeds %q, want %q", duration, got, want)
			}
		}
	})
}

func TestOpenPollCountsAsWaiter(t *testing.T) {
	withEnforcer(t, &placementv1.Quota{Waiters: new(uint32(1))}, func(t *testing.T, e *Enforcer, call callFunc) {
		_, end := begin(e, "session", poll(1, 1))
		if call(poll(2, 2), queued) == "" {
			t.Error("a second waiter was admitted")
		}
		end(&lockv1.Failure{Detail: &lockv1.ErrorDetail{Reason: reason.Cancelled}})
		if limit := call(poll(3, 3), queued); limit != "" {
			t.Errorf("after the cancel, a waiter exceeds %s", limit)
		}
	})
}

// The client's own rate would not admit any of these calls.
func TestRenewalsOfLateSessionPass(t *testing.T) {
	withEnforcer(t, &placementv1.Quota{Rate: new(uint32(1))}, func(t *testing.T, _ *Enforcer, call callFunc) {
		empty, tags := new(lockv1.KeepAliveRequest), &lockv1.KeepAliveRequest{Tags: map[string]uint64{"t": 0}}
		naming, resp := &lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{{}}}, new(lockv1.KeepAliveResponse)
		for step := range 90 {
			for _, req := range []proto.Message{empty, tags, tags, naming, naming, naming, naming, naming} {
				if limit := call(req, resp); limit != "" {
					t.Fatalf("step %d: {%v} exceeds %s", step, req, limit)
				}
			}
			time.Sleep(testTTL / 9)
		}
		for _, req := range []proto.Message{tags, naming} {
			for n := 0; call(req, resp) == ""; n++ {
				if n > 200 {
					t.Fatalf("a flood of {%v} is not limited", req)
				}
			}
		}
		if limit := call(new(lockv1.CloseSessionRequest), new(lockv1.CloseSessionResponse)); limit != "" {
			t.Errorf("the close exceeds %s", limit)
		}
	})
}
