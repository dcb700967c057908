package main

import (
	"context"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// lagging is a cluster in which the target of a transfer lags for some calls.
type lagging struct {
	*fakeCluster
	left int
}

func (l *lagging) TransferLeader(
	context.Context, *placementv1.TransferLeaderRequest,
) (*placementv1.TransferLeaderResponse, error) {
	l.left--
	if l.left >= 0 {
		return nil, status.Error(codes.FailedPrecondition, "to_node: the target is not a caught-up voter of the shard")
	}
	return &placementv1.TransferLeaderResponse{LeaderNode: 2}, nil
}

func serveLagging(t *testing.T, calls int) []string {
	t.Helper()
	f := &fakeCluster{}
	return serve(t, f, &lagging{f, calls})
}

// A transfer to a lagging target is retried, and fails if the target does not catch up.
func TestTransferToALaggingNode(t *testing.T) {
	s := run(t, serveLagging(t, 2), strings.Fields("shard transfer-leader 1 --to n2 --yes")...)
	if s.err != nil || strings.Count(s.errs, "has not caught up") != 1 ||
		!strings.HasSuffix(s.errs, "n2 is now the leader of shard 1\n") {
		t.Errorf("got %v, and %q", s.err, s.errs)
	}
	s = run(t, serveLagging(t, 1<<30), strings.Fields("shard transfer-leader 1 --to n2 --yes")...)
	if s.err == nil || s.err.Kind != cli.Failed ||
		!strings.Contains(s.err.Error(), "not a caught-up voter of the shard; check that the node is up") {
		t.Errorf("got %v", s.err)
	}
}
