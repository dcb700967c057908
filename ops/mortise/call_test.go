package main

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	clusterhealth "github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Nothing listens at these addresses. Another test could be given an ephemeral port that this one has closed.
const closed, alsoClosed = "127.0.0.1:1", "127.0.0.1:2"

// A gateway's error takes precedence over connection errors from other endpoints, in any order.
func TestMostInformativeErrorWins(t *testing.T) {
	cause := "shard 1 timed out: no leader is known"
	silent := peer(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	for _, line := range []string{"lock ls", "lock show x", "session ls"} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			env := serveFake(t, &fakeCluster{fail: status.Error(codes.Unavailable, cause)})
			_, at, _ := strings.Cut(env[0], "=")
			for _, all := range [][]string{{at, closed, alsoClosed}, {closed, at}, {at, silent}} {
				// The gateway must respond within half of the timeout, and the silent endpoint uses up the rest.
				s := run(t, nil, append(strings.Fields(line), "--request-timeout", "8s", "--endpoints",
					strings.Join(all, ","))...)
				if want := line + ": " + at + " responded: " + cause; s.err == nil || s.err.Kind != cli.Unreachable ||
					s.err.Err.Error() != want {
					t.Errorf("%v: got %v, want %q", all, s.err, want)
				}
			}
		})
	}
}

// uninitialized is a gateway before there is a cluster.
type uninitialized struct{ *fakeCluster }

func (uninitialized) GetMap(context.Context, *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	return nil, reason.Error(codes.Unavailable, reason.NotInitialized,
		"this node belongs to no cluster yet: "+clusterhealth.AwaitsInit)
}

// Before initialization, every command suggests server init, unless one is in progress.
func TestBeforeInit(t *testing.T) {
	f := &fakeCluster{fail: status.Error(codes.Unavailable, "this gateway has no placement map yet")}
	for _, line := range []string{"lock ls", "lock show x", "session ls"} {
		s := run(t, serve(t, f, uninitialized{f}), strings.Fields(line)...)
		if s.err == nil || !strings.Contains(s.err.Err.Error(), clusterhealth.AwaitsInit) ||
			!strings.HasPrefix(s.err.Next, "wait if an init is in progress; otherwise, mortise server init ") {
			t.Errorf("%s: got %v", line, s.err)
		}
	}
}

// failingSettings is a gateway whose UpdateSettings fails.
type failingSettings struct {
	*fakeCluster
	err error
}

func (failingSettings) GetMap(context.Context, *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	return &placementv1.GetMapResponse{Map: new(placementv1.Map)}, nil
}

func (f failingSettings) UpdateSettings(
	context.Context, *placementv1.UpdateSettingsRequest,
) (*placementv1.UpdateSettingsResponse, error) {
	return nil, f.err
}

// An attempt whose response was dropped may have revoked the credential of the retry.
func TestDeniedRetryIsAmbiguous(t *testing.T) {
	gateway := func(code codes.Code, message string) string {
		f := new(fakeCluster)
		_, at, _ := strings.Cut(serve(t, f, failingSettings{f, status.Error(code, message)})[0], "=")
		return at
	}
	lossy := gateway(codes.Unavailable, "error reading from server: EOF")
	denying := gateway(codes.Unauthenticated, "revoked")
	for endpoints, ambiguous := range map[string]bool{lossy + "," + denying: true, denying: false} {
		s := run(t, nil, "cluster", "rename", "prod", "--yes", "--endpoints", endpoints)
		if !cli.Is(s.err, cli.Denied) || strings.Contains(s.err.Error(), "may still take effect") != ambiguous {
			t.Errorf("%s: got %v", endpoints, s.err)
		}
	}
}

// A terminating signal cancels a request in flight.
func TestSignalCancelsRequest(t *testing.T) {
	requested := make(chan struct{}, 16)
	at := peer(t, func(c net.Conn) {
		requested <- struct{}{}
		_, _ = io.Copy(io.Discard, c)
	})
	for _, line := range []string{"lock ls", "cluster status", "lock release --force --reason x --yes x"} {
		signals := make(chan os.Signal, 1)
		env := &cli.Env{In: os.Stdin, Out: io.Discard, Err: io.Discard, Signals: signals}
		done := make(chan error, 1)
		go func() {
			done <- execute(t.Context(), env,
				append(strings.Fields(line), "--request-timeout", "1h", "--endpoints", at))
		}()
		<-requested
		signals <- syscall.SIGWINCH // ignored
		signals <- syscall.SIGINT
		var e *cli.Error
		if err := <-done; !errors.As(err, &e) || e.Kind != cli.Interrupted || e.Code != 130 {
			t.Errorf("%s: got %v", line, err)
		}
	}
}
