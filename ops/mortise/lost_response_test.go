package main

import (
	"context"
	"net"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// cuttingListener can close the last connection that it accepted.
type cuttingListener struct {
	net.Listener
	last atomic.Value
}

func (l *cuttingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.last.Store(c)
	}
	return c, err
}

// goAway is an HTTP/2 frame with which a proxy announces that it closes the connection after the current streams.
const goAway = "\x00\x00\x08\x07\x00\x00\x00\x00\x00\x7f\xff\xff\xff\x00\x00\x00\x00"

// serveCutting starts a gateway that writes farewell and closes the connection for the first cuts calls of a method.
// Later calls get resp and failure.
func serveCutting(t *testing.T, method, farewell string, cuts int32, resp any, failure error) []string {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := &cuttingListener{Listener: inner}
	var calls atomic.Int32
	s := grpc.NewServer(grpc.UnaryInterceptor(
		func(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			if path.Base(info.FullMethod) != method {
				return next(ctx, req)
			}
			if calls.Add(1) <= cuts {
				c := l.last.Load().(net.Conn)
				_, _ = c.Write([]byte(farewell))
				c.Close()
			}
			return resp, failure
		}))
	f := &fakeCluster{status: statusOf(map[uint32]bool{0: true, 1: true}, nil)}
	if method == "TakeOver" {
		f.state = &lockv1.DescribeResponse{Name: "x", Reservation: &lockv1.Reservation{Token: 7}}
	}
	lockv1.RegisterLockServiceServer(s, f)
	placementv1.RegisterPlacementServiceServer(s, f)
	healthpb.RegisterHealthServer(s, healthyGateway())
	go s.Serve(l)
	t.Cleanup(s.Stop)
	return []string{"MORTISE_ENDPOINTS=" + l.Addr().String()}
}

// A change whose response is lost is repeated. The command then reports only the resulting state, or that the outcome
// is unknown.
func TestLostResponses(t *testing.T) {
	for _, c := range []struct {
		line, method string
		resp         any // to a repetition
		err          error
		want         string
	}{
		{"lock release --force --reason r --yes x", "ForceRelease", nil,
			reason.Error(codes.FailedPrecondition, reason.TokenNotCurrent, "over"), "mortise: 2 holds of x ended\n"},
		{"lock take-over --for 1h --reason r --yes x", "TakeOver",
			&lockv1.TakeOverResponse{Reservation: &lockv1.Reservation{Handle: "mr1.new"}}, nil, "mr1.new\n"},
		{"lock set-limit --reason r x 6", "SetLimit", &lockv1.SetLimitResponse{PreviousLimit: 6}, nil,
			"the limit of x is now 6;"},
		{"session revoke --reason r --yes " + strings.Repeat("a", 32), "RevokeSession", nil,
			status.Error(codes.NotFound, "none"), "the session has ended"},
		{"shard transfer-leader 1 --to n2 --yes", "TransferLeader", &placementv1.TransferLeaderResponse{}, nil,
			"n2 is now the leader"},
		{"server init --yes", "Init", nil, status.Error(codes.AlreadyExists, "exists"), "the cluster is initialized\n"},
		{"cluster rename prod --yes", "UpdateSettings", &placementv1.UpdateSettingsResponse{}, nil, "prod"},
	} {
		t.Run(c.method, func(t *testing.T) {
			t.Parallel()
			for _, farewell := range []string{"", goAway} {
				s := run(t, serveCutting(t, c.method, farewell, 1, c.resp, c.err), strings.Fields(c.line)...)
				if s.err != nil || !strings.Contains(s.errs+s.out, c.want) {
					t.Errorf("one lost response: got %v and %q, want %q", s.err, s.errs+s.out, c.want)
				}
			}
			env := serveCutting(t, c.method, goAway, 1000, c.resp, c.err)
			s := run(t, env, strings.Fields(c.line+" --request-timeout 5s")...)
			if s.err == nil || s.err.Kind != cli.Unreachable || !strings.Contains(s.err.Error(), "no response from") ||
				!strings.Contains(s.err.Error(), "may still take effect") {
				t.Errorf("all responses lost: got %v", s.err)
			}
		})
	}
}

// After a lost response, only the lock's state can tell whether the caller has the lock.
func TestLostTakeOver(t *testing.T) {
	t.Parallel()
	args := strings.Fields("lock take-over --for 1h --reason r --yes --request-timeout 2s x")
	ended := reason.Error(codes.FailedPrecondition, reason.ReservationEnded, "over")
	s := run(t, serveCutting(t, "TakeOver", goAway, 1, nil, ended), args...)
	if s.err == nil || s.err.Kind != cli.NotFound || s.out != "" {
		t.Errorf("an ended reservation: got %v and the output %q", s.err, s.out)
	}
	s = run(t, serveCutting(t, "TakeOver", goAway, 1000, nil, ended), args...)
	if s.err == nil || s.err.Kind != cli.Unreachable || s.err.Next != "mortise lock show x" {
		t.Errorf("an unknown outcome: got %+v", s.err)
	}
}
