package quota

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

func oneSession() *placementv1.Quota { return &placementv1.Quota{Sessions: new(uint32(1))} }

// admitsSession reports whether client c could open another session.
func admitsSession(e *Enforcer) bool {
	f, _ := e.admit(&quota.Request{Kind: quota.Open, Client: "c"})
	return f == nil
}

// reportedSessions returns the number of sessions in the next report to the ledgers.
func reportedSessions(e *Enforcer) (n int) {
	for _, a := range e.meter.Report(e.now())[0].Accounts {
		n += len(a.Sessions)
	}
	return n
}

func TestOpenAndCloseChangeSessionCount(t *testing.T) {
	var serve func() (proto.Message, error)
	s := newEnforcer(oneSession()).Wrap(backendFunc(func(context.Context) (proto.Message, error) { return serve() }))
	expect := func(desc string, req proto.Message, want string) {
		t.Helper()
		if _, err := s.Call(t.Context(), api.Caller{}, anyMethod, req); reason.FromError(err) != want {
			t.Errorf("%s: got %v, want %q", desc, err, want)
		}
	}
	fail := func() (proto.Message, error) { return nil, reason.Error(codes.Unavailable, reason.NoLeader, "") }
	succeed := func() (proto.Message, error) { return nil, nil }
	open, closeFirst := &lockv1.OpenSessionRequest{Client: "c"}, &lockv1.CloseSessionRequest{SessionId: "first"}

	serve = fail
	expect("failed open", open, reason.NoLeader)
	serve = func() (proto.Message, error) {
		serve = fail
		expect("concurrent open", open, reason.QuotaExceeded)
		return &lockv1.OpenSessionResponse{SessionId: "first"}, nil
	}
	expect("first open", open, "")
	expect("failed close", closeFirst, reason.NoLeader)
	expect("second open", open, reason.QuotaExceeded)
	serve = succeed
	expect("call of another session", &lockv1.KeepAliveRequest{SessionId: "other"}, "")
	expect("close", closeFirst, "")
	expect("open after the close", open, "")
}

func TestEveryCallKeepsSessionCounted(t *testing.T) {
	for _, req := range []proto.Message{
		new(lockv1.KeepAliveRequest), new(lockv1.AcquireRequest), new(lockv1.ReleaseRequest), new(lockv1.CancelRequest),
		&lockv1.AcquireRequest{Tier: lockv1.Tier_TIER_FAST},
	} {
		forEachTransport(t, oneSession(), func(t *testing.T, e *Enforcer, call callFunc) {
			time.Sleep(2 * testTTL)
			idle := reportedSessions(e)
			call(req, new(lockv1.CancelResponse))
			if used := reportedSessions(e); idle != 0 || used != 1 {
				t.Errorf("%T{%v}: %d sessions are reported before it, and %d after", req, req, idle, used)
			}
		})
	}
}

func TestSessionOfStream(t *testing.T) {
	for _, c := range []struct {
		desc        string
		req, resp   proto.Message
		stillCounts bool
	}{
		{"only renewed", new(lockv1.KeepAliveRequest), new(lockv1.KeepAliveResponse), false},
		{"has acquired", poll(1, 1), granted, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			e, open := newEnforcer(oneSession()), &lockv1.OpenSessionRequest{Client: "c"}
			failed := startStream(t, e)
			failed.send(open)
			if admitsSession(e) {
				t.Fatal("an open in progress does not count")
			}
			failed.end()

			first, spare := startStream(t, e), startStream(t, e)
			if f := first.send(open); f != nil {
				t.Fatalf("after a failed open: %v", f)
			}
			first.reply(first.lastID, &lockv1.OpenSessionResponse{SessionId: "session"}, false)
			first.send(c.req)
			first.reply(first.lastID, c.resp, false)
			if f := spare.send(&lockv1.AttachRequest{SessionId: "session"}); f != nil || reportedSessions(e) != 1 {
				t.Errorf("a second stream was rejected with %v, or counts as another session", f)
			}
			spare.end()
			if admitsSession(e) {
				t.Error("the session ended with its spare stream")
			}
			first.end()
			if admitsSession(e) == c.stillCounts {
				t.Errorf("a session that %s counts after its stream: %t", c.desc, !c.stillCounts)
			}
		})
	}
}

func TestCloseOnStreamFreesPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnforcer(oneSession())
		s := startStream(t, e)
		s.send(&lockv1.OpenSessionRequest{Client: "c"})
		s.reply(s.lastID, &lockv1.OpenSessionResponse{SessionId: "session"}, false)
		s.send(new(lockv1.CloseSessionRequest))
		before := admitsSession(e)
		s.reply(s.lastID, new(lockv1.CloseSessionResponse), false)
		if after := admitsSession(e); before || !after {
			t.Errorf("another session is admitted before the reply: %t; after it: %t", before, after)
		}
	})
}

func TestOnlyLedgersCountSessions(t *testing.T) {
	m := new(placementv1.Map)
	for _, address := range []string{"a", "b", "c", "d"} {
		m.Nodes = append(m.Nodes, &placementv1.Node{Address: address})
	}
	for _, wantCounts := range []bool{false, true} {
		q := &nodev1.SyncUsageRequest{Accounts: []*nodev1.AccountReport{{WantSessions: true, WantCounts: wantCounts}}}
		requests := recipients(m, q)
		other := requests["d"]
		if !requests["c"].Accounts[0].WantSessions || (other != nil) != wantCounts ||
			other != nil && other.Accounts[0].WantSessions {
			t.Errorf("want_counts %t: got %v", wantCounts, requests)
		}
	}
}
