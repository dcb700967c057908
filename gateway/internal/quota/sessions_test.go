package quota

import (
	"testing"
	"testing/synctest"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

func oneSession() *placementv1.Quota { return &placementv1.Quota{Sessions: new(uint32(1))} }

// reportedSessions returns the number of sessions in the next report to the ledgers.
func reportedSessions(e *Enforcer) (n int) {
	for _, a := range e.meter.Report(e.now())[0].Accounts {
		n += len(a.Sessions)
	}
	return n
}

func TestOpenAndCloseChangeSessionCount(t *testing.T) {
	e := newEnforcer(oneSession())
	expect := func(desc, token string, req proto.Message, want string) (end func(proto.Message)) {
		t.Helper()
		f, end := begin(e, token, req)
		if reason.Of(f) != want {
			t.Errorf("%s: got %v, want %q", desc, f, want)
		}
		return end
	}
	failed := lockv1.FailureOf(reason.Error(codes.Unavailable, reason.NoLeader, ""))
	open, closeSession := &lockv1.OpenSessionRequest{Client: "c"}, new(lockv1.CloseSessionRequest)

	expect("failed open", "", open, "")(failed)
	end := expect("first open", "", open, "")
	expect("concurrent open", "", open, reason.QuotaExceeded)(nil)
	end(&lockv1.OpenSessionResponse{SessionId: "first"})
	expect("failed close", "first", closeSession, "")(failed)
	if n := reportedSessions(e); n != 1 {
		t.Errorf("the open and a call of its session count as %d sessions", n)
	}
	expect("second open", "", open, reason.QuotaExceeded)(nil)
	expect("call of another session", "other", new(lockv1.KeepAliveRequest), "")(new(lockv1.KeepAliveResponse))
	end = expect("close", "first", closeSession, "")
	expect("open during the close", "", open, reason.QuotaExceeded)(nil)
	end(new(lockv1.CloseSessionResponse))
	expect("open after the close", "", open, "")(nil)
}

func TestEveryCallKeepsSessionCounted(t *testing.T) {
	for _, req := range []proto.Message{
		new(lockv1.KeepAliveRequest), new(lockv1.AcquireRequest), new(lockv1.ReleaseRequest), new(lockv1.CancelRequest),
		&lockv1.AcquireRequest{Tier: lockv1.Tier_TIER_FAST},
	} {
		withEnforcer(t, oneSession(), func(t *testing.T, e *Enforcer, call callFunc) {
			time.Sleep(2 * testTTL)
			synctest.Wait()
			idle := reportedSessions(e)
			call(req, new(lockv1.CancelResponse))
			if used := reportedSessions(e); idle != 0 || used != 1 {
				t.Errorf("%T{%v}: %d sessions are reported before it, and %d after", req, req, idle, used)
			}
		})
	}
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
