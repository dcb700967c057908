package main

import (
	"context"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// revoker is a gateway with a fixed response to RevokeSession.
type revoker struct {
	lockv1.UnimplementedLockServiceServer
	resp *lockv1.RevokeSessionResponse
	err  error
}

func (r revoker) RevokeSession(context.Context, *lockv1.RevokeSessionRequest) (*lockv1.RevokeSessionResponse, error) {
	return r.resp, r.err
}

// A partial revocation is repeated at the next gateway, and the command reports the outcome of all attempts.
func TestPartialRevocation(t *testing.T) {
	partial := revoker{resp: &lockv1.RevokeSessionResponse{HoldsReleased: 2, UnreachableShards: []uint32{7}}}
	for _, c := range []struct {
		second revoker
		want   string
	}{
		{revoker{resp: &lockv1.RevokeSessionResponse{HoldsReleased: 1}}, "the session has ended"},
		{revoker{err: status.Error(codes.NotFound, "none")}, "the session has ended"},
		{revoker{err: status.Error(codes.Unavailable, "no leader")}, "2 holds released, but shards [7] did not"},
		{partial, "4 holds released, but shards [7] did not"},
	} {
		_, second, _ := strings.Cut(serve(t, c.second, &fakeCluster{})[0], "=")
		env := []string{serve(t, partial, &fakeCluster{})[0] + "," + second}
		s := run(t, env, "session", "revoke", "--reason", "test", "--yes", strings.Repeat("a", 32))
		got := s.errs
		if s.err != nil {
			got = s.err.Err.Error()
		}
		if incomplete := s.err != nil && s.err.Kind == cli.Unreachable; !strings.Contains(got, c.want) ||
			incomplete != strings.Contains(c.want, "but") {
			t.Errorf("got %q and error %v, want %q", s.errs, s.err, c.want)
		}
	}
}
