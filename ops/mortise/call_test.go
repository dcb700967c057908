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

	"github.com/mortise-lock/mortise/ops/internal/cli"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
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

// uninitialised is a gateway before there is a cluster.
type uninitialised struct{ *fakeCluster }

func (uninitialised) GetMap(context.Context, *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	return nil, reason.Error(codes.Unavailable, reason.NotInitialized,
		"this node belongs to no cluster yet: run mortise server init")
}

// Before initialisation, every command suggests server init.
func TestBeforeInit(t *testing.T) {
	f := &fakeCluster{fail: status.Error(codes.Unavailable, "this gateway has no placement map yet")}
	for _, line := range []string{"lock ls", "lock show x", "session ls"} {
		s := run(t, serve(t, f, uninitialised{f}), strings.Fields(line)...)
		if s.err == nil || !strings.Contains(s.err.Err.Error(), "run mortise server init") ||
			!strings.HasPrefix(s.err.Next, "mortise server init --endpoints ") {
			t.Errorf("%s: got %v", line, s.err)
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
