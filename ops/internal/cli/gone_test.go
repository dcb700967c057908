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
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpchealth "google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// nascent is a gateway whose nodes belong to no cluster.
type nascent struct {
	placementv1.UnimplementedPlacementServiceServer
}

var errNascent = reason.Error(codes.Unavailable, reason.NotInitialized, "this node belongs to no cluster yet: run mortise server init")

func (nascent) GetMap(context.Context, *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	return nil, errNascent
}

func (nascent) ClusterStatus(context.Context, *placementv1.ClusterStatusRequest) (*placementv1.ClusterStatusResponse, error) {
	return nil, errNascent
}

// serveNascent returns its address.
func serveNascent(t *testing.T) string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	h := grpchealth.NewServer()
	h.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	healthpb.RegisterHealthServer(s, h)
	placementv1.RegisterPlacementServiceServer(s, nascent{})
	go s.Serve(lis)
	t.Cleanup(s.Stop)
	return lis.Addr().String()
}

// noticed is a source whose acquire fails as one without an answer does, once
// the command has written a line.
type noticed struct {
	*goneCluster
	line chan struct{}
}

func (s noticed) acquire(context.Context, lockRequest) (heldLock, error) {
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

// A try before there is a cluster says what is missing, for how long it goes on,
// and at the end still why, with what to do.
func TestTryBeforeInit(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	at := serveNascent(t)
	errs := &firstLine{line: make(chan struct{})}
	env := &Env{In: in, Out: io.Discard, Err: errs, Signals: make(chan os.Signal),
		openLock: func(context.Context, lockConfig) (lockSource, error) {
			return noticed{&goneCluster{t: t, lost: make(chan struct{})}, errs.line}, nil
		}}
	err = Run(context.Background(), env, []string{"lock", "run", "--try", "--endpoints", at, "x", "--", "true"})
	const why = "this node belongs to no cluster yet: run mortise server init"
	var e *Error
	if !errors.As(err, &e) || e.Kind != Unreachable || e.Err.Error() != "lock x: no answer from "+at+": "+why || e.Next != "mortise server init --endpoints "+at {
		t.Errorf("got %v", err)
	}
	if want := "mortise: no gateway at " + at + " can serve (" + why + "); --try gives up after 10s\n"; errs.String() != want {
		t.Errorf("it said %q, want %q", errs.String(), want)
	}
}

// cluster status names the init that is missing, too.
func TestStatusBeforeInit(t *testing.T) {
	at := serveNascent(t)
	s := run(t, []string{"MORTISE_ENDPOINTS=" + at}, "cluster", "status")
	if s.err == nil || s.err.Kind != Unreachable || s.err.Next != "mortise server init --endpoints "+at {
		t.Errorf("got %v", s.err)
	}
}

// A release that ran out of time says so, and when the lock ends all the same.
func TestReleaseWithoutAnswer(t *testing.T) {
	in, ended, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	ended.Close()
	var errs bytes.Buffer
	env := &Env{In: in, Out: io.Discard, Err: &errs, Environ: os.Environ(), Signals: make(chan os.Signal),
		openLock: func(context.Context, lockConfig) (lockSource, error) {
			return &goneCluster{t: t, deadline: time.Now().Add(time.Minute), lost: make(chan struct{})}, nil
		}}
	if err := Run(context.Background(), env, []string{"lock", "hold", "--ttl", "5s", "x"}); err != nil {
		t.Error(err)
	}
	if want := "mortise: the lock could not be released and ends with its session, within 5s: no answer in time\n"; errs.String() != want {
		t.Errorf("it said %q, want %q", errs.String(), want)
	}
}

// A forced release of a token that nobody holds is rejected before anything is
// asked, with the tokens that there are.
func TestReleaseOfAnotherToken(t *testing.T) {
	s := run(t, serveFake(t, &fakeCluster{}), strings.Fields("lock release --force --reason x --token 5 --yes job/1")...)
	if s.err == nil || s.err.Kind != NotFound || s.err.Next != "mortise lock show job/1" ||
		s.err.Err.Error() != "no hold of job/1 has token 5; it is held with 1876543210987654, 1876543210987655" {
		t.Errorf("got %v", s.err)
	}
	if s.errs != "" {
		t.Errorf("it said %q", s.errs)
	}
}

// A forced release of every holder names each by its token: asked again after a
// lost answer it can't end the hold of whoever came next. A hold that ended by
// itself meanwhile is no failure, unless it is the one that was meant.
func TestReleaseNamesTokens(t *testing.T) {
	f := &fakeCluster{}
	endpoint := serveFake(t, f)
	s := run(t, endpoint, strings.Fields("lock release --force --reason x --yes job/1")...)
	if s.err != nil || !strings.Contains(s.errs+s.out, "1 hold of job/1 ended") {
		t.Errorf("failed with %v, said %q %q", s.err, s.out, s.errs)
	}
	if len(f.ended) != 2 || f.ended[0].GetToken() != 1876543210987654 || f.ended[1].GetToken() != 1876543210987655 {
		t.Errorf("asked for %v", f.ended)
	}
	if s := run(t, endpoint, strings.Fields("lock release --force --reason x --yes --token 1876543210987654 job/1")...); s.err == nil || s.err.Next != "mortise lock show job/1" {
		t.Errorf("a hold that was over: %v", s.err)
	}
}

// lagging is a cluster in which the target of a transfer lags for some calls.
type lagging struct {
	*fakeCluster
	left int
}

func (l *lagging) TransferLeader(context.Context, *placementv1.TransferLeaderRequest) (*placementv1.TransferLeaderResponse, error) {
	if l.left--; l.left >= 0 {
		return nil, status.Error(codes.FailedPrecondition, "to_node: the target is not a caught-up voter of the shard")
	}
	return &placementv1.TransferLeaderResponse{LeaderNode: 2}, nil
}

func serveLagging(t *testing.T, calls int) []string {
	t.Helper()
	f := &fakeCluster{}
	return serve(t, f, &lagging{f, calls})
}

// A transfer gives a target that lags a moment, and says so; one that goes on
// lagging is told as what it is.
func TestTransferToALaggingNode(t *testing.T) {
	s := run(t, serveLagging(t, 2), strings.Fields("shard transfer-leader 1 --to n2 --yes")...)
	if s.err != nil || strings.Count(s.errs, "has not caught up") != 1 || !strings.HasSuffix(s.errs, "node n2 leads shard 1\n") {
		t.Errorf("got %v, and %q", s.err, s.errs)
	}
	s = run(t, serveLagging(t, 1<<30), strings.Fields("shard transfer-leader 1 --to n2 --yes --request-timeout 300ms")...)
	if s.err == nil || s.err.Kind != Failed || !strings.Contains(s.err.Error(), "not a caught-up voter of the shard; try again in a moment") {
		t.Errorf("got %v", s.err)
	}
}

// What is not there is answered with the list of what there is.
func TestWhatIsNotThere(t *testing.T) {
	gone := status.Error(codes.NotFound, "there is none")
	for doing, want := range map[string]string{
		"session revoke": "mortise session ls", "shard transfer-leader": "mortise shard ls", "lock release x": "mortise lock ls",
	} {
		var e *Error
		if err := fromRPC(gone, doing, []string{"h:1"}); !errors.As(err, &e) || e.Kind != NotFound || e.Next != want {
			t.Errorf("%s: got %v, want to try %s", doing, err, want)
		}
	}
	var e *Error
	if err := fromRPC(status.Error(codes.FailedPrecondition, "joined so far: 1"), "server init", []string{"h:1"}); !errors.As(err, &e) || strings.Contains(e.Next, "cluster status") {
		t.Errorf("got %v", err)
	}
	if err := fromRPC(status.Error(codes.InvalidArgument, "wrong"), "server init", []string{"h:1"}); !errors.As(err, &e) || e.Kind != Usage || e.Next != "mortise server init --help" {
		t.Errorf("got %v", err)
	}
}
