package main

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Repeating init succeeds unless its flags conflict with the existing cluster.
func TestInitAgain(t *testing.T) {
	f := &fakeCluster{} // two nodes and one lock shard
	electing := &electing{fakeCluster: f}
	env := serve(t, f, electing)
	for line, cause := range map[string]string{
		"":                                     "",
		"--shards 1 --nodes 1":                 "",
		"--shards 8":                           "it has 1 lock shard per region, but --shards is 8",
		"--nodes 3":                            "it has 2 nodes, but --nodes is 3",
		"--token-floor 0 --request-timeout 5s": "",
	} {
		s := run(t, env, strings.Fields("server init --yes "+line)...)
		if cause == "" && (s.err != nil || !strings.Contains(s.errs, "is already initialized; nothing was changed") ||
			!strings.HasSuffix(s.errs, "all shards are ready\n")) {
			t.Errorf("%s: got %v, and %q", line, s.err, s.errs)
		}
		if cause != "" && (s.err == nil || s.err.Kind != cli.Failed || !strings.HasSuffix(s.err.Err.Error(), cause)) {
			t.Errorf("%s: got %v, want %q", line, s.err, cause)
		}
	}
	if n := electing.polls.Load(); n < 4 {
		t.Errorf("got %d status polls, want at least 4: three inits and one retry", n)
	}
}

// The retry of an init whose response was lost has the token floor of the cluster.
func TestInitAgainWithTokenFloor(t *testing.T) {
	f := &fakeCluster{status: statusOf(map[uint32]bool{0: true, 1: true}, nil)}
	f.status.Map.TokenMark = 100 // a recovery of another shard has raised it
	for _, n := range f.status.Nodes {
		n.Replicas[1].NextToken = 51
	}
	env := serveFake(t, f)
	for floor, ok := range map[string]bool{"50": true, "60": false} {
		if s := run(t, env, "server", "init", "--yes", "--token-floor", floor); (s.err == nil) != ok {
			t.Errorf("--token-floor %s: got %v", floor, s.err)
		}
	}
}

// electing is a cluster in which one shard has no leader at the first poll.
type electing struct {
	*fakeCluster
	polls atomic.Int32
}

func (e *electing) ClusterStatus(
	context.Context, *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	return statusOf(map[uint32]bool{0: true, 1: e.polls.Add(1) > 1}, nil), nil
}

// unreadyGateway is a gateway of an uninitialized cluster.
type unreadyGateway struct {
	placementv1.UnimplementedPlacementServiceServer
}

var errUninitialized = reason.Error(codes.Unavailable, reason.NotInitialized, "this node belongs to no cluster yet")

func (unreadyGateway) GetMap(context.Context, *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	return nil, errUninitialized
}

func (unreadyGateway) ClusterStatus(
	context.Context, *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	return nil, errUninitialized
}

// Before initialization, cluster status suggests server init.
func TestStatusBeforeInit(t *testing.T) {
	_, at, _ := strings.Cut(serve(t, &fakeCluster{}, unreadyGateway{})[0], "=")
	s := run(t, []string{"MORTISE_ENDPOINTS=" + at}, "cluster", "status")
	if s.err == nil || s.err.Kind != cli.Unreachable || !strings.HasSuffix(s.err.Next, "server init --endpoints "+at) {
		t.Errorf("got %v", s.err)
	}
}

// timedInit fails Init with the whole minutes that remain until the request's deadline.
type timedInit struct{ *fakeCluster }

func (timedInit) Init(ctx context.Context, _ *placementv1.InitRequest) (*placementv1.InitResponse, error) {
	deadline, _ := ctx.Deadline()
	return nil, status.Error(codes.FailedPrecondition, time.Until(deadline).Round(time.Minute).String())
}

// The default timeout of server init is its own, and not that of the other commands.
func TestInitTimeout(t *testing.T) {
	f := &fakeCluster{}
	s := run(t, serve(t, f, timedInit{f}), "server", "init", "--yes")
	if s.err == nil || s.err.Error() != "server init: 1m0s\n  try: rerun when all nodes are up" {
		t.Errorf("got %v", s.err)
	}
}
