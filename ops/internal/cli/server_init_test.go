package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpchealth "google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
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
		"--token-floor 9 --nodes 1":            "--token-floor can no longer be set",
		"--token-floor 0 --request-timeout 5s": "",
	} {
		s := run(t, env, strings.Fields("server init --yes "+line)...)
		if cause == "" && (s.err != nil || !strings.Contains(s.errs, "is already initialised; nothing was changed") ||
			!strings.HasSuffix(s.errs, "all shards are ready\n")) {
			t.Errorf("%s: got %v, and %q", line, s.err, s.errs)
		}
		if cause != "" && (s.err == nil || s.err.Kind != Failed || !strings.HasSuffix(s.err.Err.Error(), cause)) {
			t.Errorf("%s: got %v, want %q", line, s.err, cause)
		}
	}
	if n := electing.polls.Load(); n < 4 {
		t.Errorf("got %d status polls, want at least 4: three inits and one retry", n)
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

// unreadyGateway is a gateway of an uninitialised cluster.
type unreadyGateway struct {
	placementv1.UnimplementedPlacementServiceServer
}

var errUninitialised = reason.Error(codes.Unavailable, reason.NotInitialized,
	"this node belongs to no cluster yet: run mortise server init")

func (unreadyGateway) GetMap(context.Context, *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	return nil, errUninitialised
}

func (unreadyGateway) ClusterStatus(
	context.Context, *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	return nil, errUninitialised
}

// serveUnreadyGateway starts such a gateway and returns its address.
func serveUnreadyGateway(t *testing.T) string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	h := grpchealth.NewServer()
	h.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	healthpb.RegisterHealthServer(s, h)
	placementv1.RegisterPlacementServiceServer(s, unreadyGateway{})
	go s.Serve(lis)
	t.Cleanup(s.Stop)
	return lis.Addr().String()
}

// failAfterWarning is a lockSource whose acquire times out once the command has printed a warning.
type failAfterWarning struct {
	*unresponsiveCluster
	line chan struct{}
}

func (s failAfterWarning) acquire(context.Context, lockRequest) (heldLock, error) {
	<-s.line
	return nil, fmt.Errorf("%w: %w", context.DeadlineExceeded, mortise.ErrUnavailable)
}

// firstLine closes line at the first write.
type firstLine struct {
	bytes.Buffer
	once sync.Once
	line chan struct{}
}

func (w *firstLine) Write(b []byte) (int, error) {
	defer w.once.Do(func() { close(w.line) })
	return w.Buffer.Write(b)
}

// Before initialisation, --try warns with the cause and its timeout, then fails and suggests server init.
func TestTryBeforeInit(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	at := serveUnreadyGateway(t)
	errs := &firstLine{line: make(chan struct{})}
	env := &Env{In: in, Out: io.Discard, Err: errs, Signals: make(chan os.Signal),
		openLock: func(context.Context, mortise.Config) (lockSource, error) {
			return failAfterWarning{&unresponsiveCluster{t: t, lost: make(chan struct{})}, errs.line}, nil
		}}
	err = Run(context.Background(), env, []string{"lock", "run", "--try", "--endpoints", at, "x", "--", "true"})
	const cause = "this node belongs to no cluster yet: run mortise server init"
	var e *Error
	if !errors.As(err, &e) || e.Kind != Unreachable || e.Err.Error() != "lock x: no response from "+at+": "+cause ||
		e.Next != "mortise server init --endpoints "+at {
		t.Errorf("got %v", err)
	}
	if want := "mortise: no gateway at " + at + " is ready (" + cause +
		"); --try gives up after 10s\n"; errs.String() != want {
		t.Errorf("got %q, want %q", errs.String(), want)
	}
}

// Before initialisation, cluster status suggests server init.
func TestStatusBeforeInit(t *testing.T) {
	at := serveUnreadyGateway(t)
	s := run(t, []string{"MORTISE_ENDPOINTS=" + at}, "cluster", "status")
	if s.err == nil || s.err.Kind != Unreachable || s.err.Next != "mortise server init --endpoints "+at {
		t.Errorf("got %v", s.err)
	}
}
