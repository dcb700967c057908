package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// peer listens on a free loopback port and calls the handler for each connection.
func peer(t *testing.T, handle func(net.Conn)) string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lis.Close() })
	go func() {
		for {
			c, err := lis.Accept()
			if err != nil {
				return
			}
			go handle(c)
		}
	}()
	return lis.Addr().String()
}

// If an endpoint is not a gateway, every command reports one readable error without gRPC internals.
func TestEndpointIsNotAGateway(t *testing.T) {
	web, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.NotFoundHandler()}
	go s.Serve(web)
	t.Cleanup(func() { s.Close() })
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closed.Close()
	for _, c := range []struct{ description, at, want string }{
		{"HTTP", web.Addr().String(), "is this the HTTP port?"},
		{"nothing", closed.Addr().String(), "connection refused"},
		{"silence", peer(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }), "timed out"},
		{"closes", peer(t, func(c net.Conn) { c.Close() }), ""},
		{"TLS", peer(t, func(c net.Conn) {
			_, _ = c.Read(make([]byte, 8))
			_, _ = c.Write([]byte("\x15\x03\x01\x00\x02\x02\x46")) // an alert
			c.Close()
		}), ""},
	} {
		for _, line := range []string{
			"lock run --timeout 400ms x -- true", "lock hold --try --ttl 1s x", "lock show --request-timeout 400ms x",
			"cluster status --request-timeout 400ms", "server init --yes --request-timeout 400ms",
			"lock release --force --reason r --yes --request-timeout 400ms x",
		} {
			t.Run(c.description+": "+line, func(t *testing.T) {
				if strings.Contains(line, "--try") && testing.Short() {
					t.Skip("--try waits ten seconds for a response")
				}
				t.Parallel()
				s := run(t, []string{"MORTISE_ENDPOINTS=" + c.at}, strings.Fields(line)...)
				if s.err == nil || s.err.Kind != Unreachable {
					t.Fatalf("got %v", s.err)
				}
				text := s.err.Err.Error()
				if !strings.Contains(text, "no response from "+c.at) || !strings.Contains(text, c.want) {
					t.Errorf("got %q, want %q", text, c.want)
				}
				checkNoRawErrors(t, text+s.errs)
				if strings.Count(text, c.at) > 1 {
					t.Errorf("the address appears twice in %q", text)
				}
			})
		}
	}
}

// checkNoRawErrors fails if text contains raw gRPC or context errors, or a repeated prefix.
func checkNoRawErrors(t *testing.T, text string) {
	t.Helper()
	for _, raw := range []string{
		"rpc error", "code =", "desc =", "context deadline", "context canceled", "mortise: mortise:", ": mortise:",
		"transport:", "connection error",
	} {
		if strings.Contains(text, raw) {
			t.Errorf("%q is in %q", raw, text)
		}
	}
}

// failing is a source whose acquire fails once its context ended.
type failing struct {
	*unresponsiveCluster
	err func(cause error) error
}

func (s failing) acquire(ctx context.Context, _ lockRequest) (heldLock, error) {
	<-ctx.Done()
	return nil, s.err(ctx.Err())
}

// Each kind of acquire timeout has its own message.
func TestAcquireTimeoutMessages(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	for _, c := range []struct {
		err  func(error) error
		kind Kind
		want string
	}{
		{func(e error) error {
			return fmt.Errorf("%w: %w", e, &mortise.HeldError{Name: "x", Holder: mortise.Holder{ClientName: "a/7"}})
		}, NotAcquired, `lock x was not acquired within 20ms: held by "a/7"`},
		{func(e error) error {
			return fmt.Errorf("%w: %w", e, &mortise.HeldError{Name: "x"})
		}, NotAcquired, "lock x was not acquired within 20ms"},
		{func(e error) error { return e }, NotAcquired, "lock x was not acquired within 20ms"},
		{func(e error) error {
			return fmt.Errorf("%w: %w", e, mortise.ErrUnavailable)
		}, Unreachable, "lock x: no response from 127.0.0.1:1: timed out"},
		{func(e error) error {
			return fmt.Errorf("%w: %w: %w", e, mortise.ErrUnavailable,
				errors.New("h:1: rpc error: code = Unavailable desc = error reading from server: EOF"))
		}, Unreachable, "lock x: no response from 127.0.0.1:1: connection closed by the peer; if the endpoint uses " +
			"TLS, check --ca-file and --cert-file"},
	} {
		env := &Env{In: in, Out: io.Discard, Err: io.Discard, Signals: make(chan os.Signal),
			openLock: func(context.Context, mortise.Config) (lockSource, error) {
				return failing{&unresponsiveCluster{t: t, lost: make(chan struct{})}, c.err}, nil
			}}
		err := Run(context.Background(), env, []string{
			"lock", "run", "--timeout", "20ms", "--endpoints", "127.0.0.1:1", "x", "--", "true",
		})
		var e *Error
		if !errors.As(err, &e) || e.Kind != c.kind || e.Err.Error() != c.want {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

// leaderlessShard is a healthy gateway that cannot reach the lock's shard.
type leaderlessShard struct{ *fakeCluster }

func (leaderlessShard) Describe(context.Context, *lockv1.DescribeRequest) (*lockv1.DescribeResponse, error) {
	return nil, status.Error(codes.Unavailable, "shard 22 timed out: no leader is known")
}

// If only the lock's shard is unavailable, the error names the shard, not the gateway.
func TestAcquireReportsUnavailableShard(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	f := leaderlessShard{&fakeCluster{}}
	at := strings.TrimPrefix(serve(t, f, f.fakeCluster)[0], "MORTISE_ENDPOINTS=")
	env := &Env{In: in, Out: io.Discard, Err: io.Discard, Signals: make(chan os.Signal),
		openLock: func(context.Context, mortise.Config) (lockSource, error) {
			return failing{&unresponsiveCluster{t: t, lost: make(chan struct{})}, func(e error) error {
				return fmt.Errorf("%w: %w", e, mortise.ErrUnavailable)
			}}, nil
		}}
	err = Run(context.Background(), env, []string{
		"lock", "run", "--timeout", "20ms", "--endpoints", at, "x", "--", "true",
	})
	var e *Error
	if !errors.As(err, &e) || e.Kind != Unreachable ||
		e.Err.Error() != "lock x: shard 22 timed out: no leader is known" {
		t.Errorf("got %v", err)
	}
}

func TestLostText(t *testing.T) {
	for want, err := range map[string]error{
		errLeaseExpired.Error(): errLeaseExpired,
		mortise.LostDeadline.String() + ", token 7": fmt.Errorf("%w: more",
			error(&mortise.LostError{Name: "x", Token: 7, Reason: mortise.LostDeadline})),
		mortise.LostForced.String() + " (ops: stuck), token 7": &mortise.LostError{
			Name: "x", Token: 7, Reason: mortise.LostForced, Actor: "ops", Comment: "stuck",
		},
	} {
		if got := lostText(err); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// Each kind of rejection suggests a suitable next command.
func TestRejectionHints(t *testing.T) {
	gone := status.Error(codes.NotFound, "there is none")
	for op, want := range map[string]string{
		"session revoke": "mortise session ls", "shard transfer-leader": "mortise shard ls",
		"lock release x": "mortise lock ls",
	} {
		var e *Error
		if err := fromRPC(gone, op, []string{"h:1"}); !errors.As(err, &e) || e.Kind != NotFound || e.Next != want {
			t.Errorf("%s: got %v, want to try %s", op, err, want)
		}
	}
	var e *Error
	if err := fromRPC(status.Error(codes.FailedPrecondition, "joined so far: 1"),
		"server init", []string{"h:1"}); !errors.As(err, &e) || strings.Contains(e.Next, "cluster status") {
		t.Errorf("got %v", err)
	}
	if err := fromRPC(status.Error(codes.InvalidArgument, "wrong"), "server init", []string{"h:1"}); !errors.As(err,
		&e) || e.Kind != Usage || e.Next != "mortise server init --help" {
		t.Errorf("got %v", err)
	}
}
