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

// peer listens on a free port of loopback and treats each connection so.
func peer(t *testing.T, treat func(net.Conn)) string {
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
			go treat(c)
		}
	}()
	return lis.Addr().String()
}

// Whatever is behind an address that is no gateway's, every command says it in
// words and in one sentence: no text of gRPC's or of a context, no prefix twice.
func TestWhatIsNoGateway(t *testing.T) {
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
	for _, c := range []struct{ what, at, want string }{
		{"HTTP", web.Addr().String(), "is this the HTTP port?"},
		{"nothing", closed.Addr().String(), "nothing listens there"},
		{"silence", peer(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }), " in time"},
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
			t.Run(c.what+": "+line, func(t *testing.T) {
				if strings.Contains(line, "--try") && testing.Short() {
					t.Skip("a try waits ten seconds for an answer")
				}
				t.Parallel()
				s := run(t, []string{"MORTISE_ENDPOINTS=" + c.at}, strings.Fields(line)...)
				if s.err == nil || s.err.Kind != Unreachable {
					t.Fatalf("got %v", s.err)
				}
				text := s.err.Err.Error()
				if !strings.Contains(text, "no answer from "+c.at) || !strings.Contains(text, c.want) {
					t.Errorf("it said %q, want %q", text, c.want)
				}
				plainWords(t, text+s.errs)
				if strings.Count(text, c.at) > 1 {
					t.Errorf("the address twice: %q", text)
				}
			})
		}
	}
}

// plainWords finds what is meant for programmers.
func plainWords(t *testing.T, text string) {
	t.Helper()
	for _, raw := range []string{"rpc error", "code =", "desc =", "context deadline", "context canceled", "mortise: mortise:", ": mortise:", "transport:", "connection error"} {
		if strings.Contains(text, raw) {
			t.Errorf("%q is in %q", raw, text)
		}
	}
}

// failing is a source whose acquire fails once its context ended.
type failing struct {
	*goneCluster
	err func(cause error) error
}

func (s failing) acquire(ctx context.Context, _ lockRequest) (heldLock, error) {
	<-ctx.Done()
	return nil, s.err(ctx.Err())
}

// Each way in which a wait can run out is one sentence, with how long it was and
// what the service said.
func TestHowWaitsEnd(t *testing.T) {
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
			return fmt.Errorf("%w: %w", e, &mortise.HeldError{Name: "x", Holder: mortise.Holder{Client: "a/7"}})
		}, NotAcquired, `lock x was not acquired within 20ms: "a/7" held it`},
		{func(e error) error { return fmt.Errorf("%w: %w", e, &mortise.HeldError{Name: "x"}) }, NotAcquired, "lock x was not acquired within 20ms"},
		{func(e error) error { return e }, NotAcquired, "lock x was not acquired within 20ms"},
		{func(e error) error { return fmt.Errorf("%w: %w", e, mortise.ErrUnavailable) }, Unreachable, "lock x: no answer from 127.0.0.1:1 in time"},
		{func(e error) error {
			return fmt.Errorf("%w: %w: %w", e, mortise.ErrUnavailable, errors.New("h:1: rpc error: code = Unavailable desc = error reading from server: EOF"))
		}, Unreachable, "lock x: no answer from 127.0.0.1:1: it closes connections; gRPC without TLS is what is spoken here"},
	} {
		env := &Env{In: in, Out: io.Discard, Err: io.Discard, Signals: make(chan os.Signal),
			openLock: func(context.Context, lockConfig) (lockSource, error) {
				return failing{&goneCluster{t: t, lost: make(chan struct{})}, c.err}, nil
			}}
		err := Run(context.Background(), env, []string{"lock", "run", "--timeout", "20ms", "--endpoints", "127.0.0.1:1", "x", "--", "true"})
		var e *Error
		if !errors.As(err, &e) || e.Kind != c.kind || e.Err.Error() != c.want {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

// silentRegion is a cluster whose gateway serves, but not the name.
type silentRegion struct{ *fakeCluster }

func (silentRegion) Describe(context.Context, *lockv1.DescribeRequest) (*lockv1.DescribeResponse, error) {
	return nil, status.Error(codes.Unavailable, "shard 22 did not answer in time: no leader is known")
}

// Who waits for a region that is lost or cut off hears that, and no complaint about the
// gateway.
func TestWhyNobodyAnswers(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	f := silentRegion{&fakeCluster{}}
	at := strings.TrimPrefix(serve(t, f, f.fakeCluster)[0], "MORTISE_ENDPOINTS=")
	env := &Env{In: in, Out: io.Discard, Err: io.Discard, Signals: make(chan os.Signal),
		openLock: func(context.Context, lockConfig) (lockSource, error) {
			return failing{&goneCluster{t: t, lost: make(chan struct{})}, func(e error) error { return fmt.Errorf("%w: %w", e, mortise.ErrUnavailable) }}, nil
		}}
	err = Run(context.Background(), env, []string{"lock", "run", "--timeout", "20ms", "--endpoints", at, "x", "--", "true"})
	var e *Error
	if !errors.As(err, &e) || e.Kind != Unreachable || e.Err.Error() != "lock x: shard 22 did not answer in time: no leader is known" {
		t.Errorf("got %v", err)
	}
}

// A loss is told once, with its reason.
func TestHowLossesAreTold(t *testing.T) {
	for want, err := range map[string]error{
		errGone.Error(): errGone,
		"deadline passed without an acknowledged renewal, token 7": fmt.Errorf("%w: more", error(&mortise.LostError{Name: "x", Token: 7, Reason: mortise.LostDeadline})),
		"released by an operator (ops: stuck), token 7":            &mortise.LostError{Name: "x", Token: 7, Reason: mortise.LostForced, By: "ops", Why: "stuck"},
	} {
		if got := lostText(err); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
