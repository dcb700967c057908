package quota

import (
	"context"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// plainTokens takes a token for the ID of a session of client c. The session is unary unless the token is "stream".
type plainTokens struct{ core.TokenSigner }

func (plainTokens) Verify(token string) (core.Identity, error) {
	id := core.Identity{Client: "c", TTL: time.Hour}
	copy(id.Session[:], token)
	if token != "stream" {
		id.Unary = true
	}
	return id, nil
}

// backendFunc serves unary calls with a function.
type backendFunc struct {
	api.Service
	serve func() (proto.Message, error)
}

func (b *backendFunc) Call(context.Context, api.Caller, api.Method, proto.Message) (api.Response, error) {
	m, err := b.serve()
	return api.Response{Message: m}, err
}

func newSessionEnforcer() *Enforcer {
	e := NewEnforcer(Config{Registry: prometheus.NewRegistry(), Tokens: plainTokens{}})
	e.meter.SetTable(quota.NewTable(&placementv1.Quotas{
		Quotas: []*placementv1.Quota{{Scope: quota.Client, Pattern: "c", Sessions: new(uint32(1))}},
	}))
	return e
}

func TestOpenAndCloseChangeSessionCount(t *testing.T) {
	next := new(backendFunc)
	s := newSessionEnforcer().Wrap(next)
	expect := func(desc string, req proto.Message, want string) {
		t.Helper()
		if _, err := s.Call(t.Context(), api.Caller{}, "", req); reason.FromError(err) != want {
			t.Errorf("%s: got %v, want %q", desc, err, want)
		}
	}
	fail := func() (proto.Message, error) { return nil, reason.Error(codes.Unavailable, reason.NoLeader, "") }
	succeed := func() (proto.Message, error) { return nil, nil }
	open, closeFirst := &lockv1.OpenSessionRequest{Client: "c"}, &lockv1.CloseSessionRequest{SessionId: "first"}

	next.serve = fail
	expect("failed open", open, reason.NoLeader)
	next.serve = func() (proto.Message, error) {
		next.serve = fail
		expect("concurrent open", open, reason.QuotaExceeded)
		return &lockv1.OpenSessionResponse{SessionId: "first"}, nil
	}
	expect("first open", open, "")
	expect("failed close", closeFirst, reason.NoLeader)
	expect("second open", open, reason.QuotaExceeded)
	next.serve = succeed
	expect("call of another session", &lockv1.KeepAliveRequest{SessionId: "other"}, "")
	expect("close", closeFirst, "")
	expect("open after the close", open, "")
}

func TestEveryCallOfUnarySessionIsReported(t *testing.T) {
	for token, want := range map[string]int{"unary": 1, "stream": 0, "": 0} {
		for _, req := range []proto.Message{
			&lockv1.KeepAliveRequest{SessionId: token},
			&lockv1.AcquireRequest{SessionId: token},
			&lockv1.AcquireRequest{SessionId: token, Tier: lockv1.Tier_TIER_FAST},
			&lockv1.ReleaseRequest{SessionId: token},
			&lockv1.CancelRequest{SessionId: token},
			&lockv1.CloseSessionRequest{SessionId: token},
		} {
			e := newSessionEnforcer()
			if _, err := e.Wrap(new(recorder)).Call(t.Context(), api.Caller{}, "", req); err != nil {
				t.Fatal(err)
			}
			got := 0
			for _, a := range e.meter.Report(e.now())[0].Accounts {
				got += len(a.Sessions)
			}
			if got != want {
				t.Errorf("%T{%v}: %d sessions were reported, want %d", req, req, got, want)
			}
		}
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
