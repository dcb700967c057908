package lockcmd

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

// testEnv is a process environment with a fake SDK.
type testEnv struct {
	In       *os.File
	Out, Err io.Writer
	Environ  []string
	Signals  <-chan os.Signal
	openLock func(context.Context, mortise.Config) (lockSource, error)
}

func execute(ctx context.Context, e *testEnv, args []string) error {
	env := &cli.Env{In: e.In, Out: e.Out, Err: e.Err, Environ: e.Environ, Signals: e.Signals}
	return cli.Run(ctx, env, args, func(a *cli.App) []*cobra.Command { return app{a, e.openLock}.commands() })
}

// unresponsiveCluster grants one lock, after which every call times out.
type unresponsiveCluster struct {
	heldLock // for the methods that these tests do not reach

	t        *testing.T
	deadline time.Time
	lost     chan struct{}

	mu    sync.Mutex
	calls []string
	waits []time.Duration
}

var errLeaseExpired = errors.New("lease expired")

func (g *unresponsiveCluster) acquire(context.Context, lockRequest) (heldLock, error) { return g, nil }

func (g *unresponsiveCluster) holds() []hold { return []hold{{"x", 7}} }

func (g *unresponsiveCluster) Token() mortise.Token { return 7 }

func (g *unresponsiveCluster) Mode() mortise.Mode { return mortise.Exclusive }

func (g *unresponsiveCluster) Sequencer() string { return "7" }

func (g *unresponsiveCluster) Deadline() time.Time { return g.deadline }

func (g *unresponsiveCluster) Lost() <-chan struct{} { return g.lost }

func (g *unresponsiveCluster) Denial() error { return nil }

func (g *unresponsiveCluster) close(ctx context.Context) error { return g.hang(ctx, "close") }

func (g *unresponsiveCluster) Release(ctx context.Context) error { return g.hang(ctx, "release") }

func (g *unresponsiveCluster) Err() error {
	if time.Now().Before(g.deadline) {
		return nil
	}
	return errLeaseExpired
}

// hang records the call and its timeout, and fails as if the timeout had elapsed.
func (g *unresponsiveCluster) hang(ctx context.Context, description string) error {
	end, ok := ctx.Deadline()
	if !ok {
		g.t.Errorf("%s has no deadline", description)
		return errLeaseExpired
	}
	g.mu.Lock()
	g.calls, g.waits = append(g.calls, description), append(g.waits, time.Until(end))
	g.mu.Unlock()
	return context.DeadlineExceeded
}

// lock run and lock hold exit even if the cluster is unreachable: no cleanup call waits longer than the
// session TTL.
func TestExitsWhenClusterUnreachable(t *testing.T) {
	const ttl = time.Second
	for _, c := range []struct {
		name  string
		args  []string
		lease time.Duration
		want  cli.Kind
		calls string
	}{
		{"hold, deadline passed", []string{"lock", "hold", "--ttl", "1s", "x"}, 0, cli.LockLost, "close"},
		{"hold, input ends", []string{"lock", "hold", "--ttl", "1s", "x"}, time.Hour, -1, "release close"},
		{
			"run, deadline passed", []string{"lock", "run", "--ttl", "1s", "--grace", "0s", "x", "--", "sleep", "600"},
			0, cli.LockLost, "close",
		},
		{
			"run, lease ends meanwhile", []string{"lock", "run", "--ttl", "1s", "--grace", "100ms", "x", "--", "sleep",
				"600"}, 300 * time.Millisecond, cli.LockLost, "release close",
		},
		{"run, command ends", []string{"lock", "run", "--ttl", "1s", "--grace", "0s", "x", "--", "true"},
			time.Hour, cli.CommandStatus, "release close"},
	} {
		t.Run(c.name, func(t *testing.T) {
			in, keep, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer in.Close()
			if c.want == -1 {
				keep.Close()
			} else {
				defer keep.Close()
			}
			g := &unresponsiveCluster{t: t, deadline: time.Now().Add(c.lease), lost: make(chan struct{})}
			var out, errs bytes.Buffer
			env := &testEnv{In: in, Out: &out, Err: &errs, Environ: os.Environ(), Signals: make(chan os.Signal),
				openLock: func(context.Context, mortise.Config) (lockSource, error) { return g, nil }}
			err = execute(context.Background(), env, c.args)
			var e *cli.Error
			switch {
			case c.want == -1 && err != nil:
				t.Errorf("got %v", err)
			case c.want != -1 && (!errors.As(err, &e) || e.Kind != c.want):
				t.Errorf("got %v, want kind %d", err, c.want)
			}
			if got := strings.Join(g.calls, " "); got != c.calls &&
				!(c.calls == "release close" && got == "close" && c.want == cli.LockLost) {
				t.Errorf("got calls %q, want %q", got, c.calls)
			}
			for i, d := range g.waits {
				if d > ttl {
					t.Errorf("%s has timeout %v, want at most the TTL %v", g.calls[i], d, ttl)
				}
			}
		})
	}
}

// blockingSource is a lockSource whose acquire blocks until ctx is done.
type blockingSource struct{ *unresponsiveCluster }

func (blockingSource) acquire(ctx context.Context, _ lockRequest) (heldLock, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// An acquire warns once if no gateway is reachable, and a signal ends it promptly.
func TestWarnsWhenNoGatewayReachable(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	const at = "127.0.0.1:1" // another test could be given an ephemeral port that this one has closed
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	g := &unresponsiveCluster{t: t, lost: make(chan struct{})}
	signals := make(chan os.Signal, 1)
	env := &testEnv{In: in, Out: io.Discard, Err: write, Signals: signals,
		openLock: func(context.Context, mortise.Config) (lockSource, error) { return blockingSource{g}, nil }}
	done := make(chan error, 1)
	go func() {
		done <- execute(context.Background(), env, []string{"lock", "run", "--endpoints", at, "x", "--", "true"})
		write.Close()
	}()
	lines := bufio.NewScanner(read)
	if !lines.Scan() || lines.Text() != "mortise: no gateway at "+at+" is ready (connection refused); retrying" {
		t.Errorf("got %q", lines.Text())
	}
	signals <- syscall.SIGTERM
	var e *cli.Error
	if err := <-done; !errors.As(err, &e) || e.Kind != cli.Interrupted || e.Code != 128+15 {
		t.Errorf("got %v", err)
	}
	if lines.Scan() {
		t.Errorf("unexpected second message %q", lines.Text())
	}
	if len(g.waits) != 1 || g.waits[0] > closeTimeout {
		t.Errorf("got calls %v with timeouts %v, want one short close", g.calls, g.waits)
	}
}

// A timeout error includes the timeout.
func TestNotAcquiredWithin(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	env := &testEnv{In: in, Out: io.Discard, Err: io.Discard, Signals: make(chan os.Signal),
		openLock: func(context.Context, mortise.Config) (lockSource, error) {
			return blockingSource{&unresponsiveCluster{t: t, lost: make(chan struct{})}}, nil
		}}
	err = execute(context.Background(), env, []string{"lock", "hold", "--timeout", "20ms", "-E", "9", "x"})
	var e *cli.Error
	if !errors.As(err, &e) || e.Kind != cli.NotAcquired || e.Code != 9 ||
		e.Err.Error() != "lock x was not acquired within 20ms" {
		t.Errorf("got %v", err)
	}
}

// With stdin on /dev/null, as in a background job, lock hold holds until a signal.
func TestHoldInTheBackground(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	signals, done := make(chan os.Signal), make(chan error, 1)
	g := &unresponsiveCluster{t: t, deadline: time.Now().Add(time.Hour), lost: make(chan struct{})}
	env := &testEnv{In: in, Out: write, Err: io.Discard, Signals: signals,
		openLock: func(context.Context, mortise.Config) (lockSource, error) { return g, nil }}
	go func() {
		done <- execute(context.Background(), env, []string{"lock", "hold", "--ttl", "1s", "x"})
		write.Close()
	}()
	if !bufio.NewScanner(read).Scan() {
		t.Fatalf("no grant: %v", <-done)
	}
	select {
	case err := <-done:
		t.Fatalf("exited before the signal: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	signals <- syscall.SIGTERM
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// If the deadline file cannot be created, the command still runs and does not inherit the file of an
// enclosing lock run.
func TestRunWithoutDeadlineFile(t *testing.T) {
	t.Setenv("TMPDIR", "/nonexistent")
	g := &unresponsiveCluster{t: t, deadline: time.Now().Add(time.Hour), lost: make(chan struct{})}
	var errs bytes.Buffer
	env := &testEnv{In: os.Stdin, Out: io.Discard, Err: &errs,
		Environ: append(os.Environ(), "MORTISE_DEADLINE_FILE=/another"), Signals: make(chan os.Signal),
		openLock: func(context.Context, mortise.Config) (lockSource, error) { return g, nil }}
	err := execute(context.Background(), env, []string{
		"lock", "run", "--ttl", "1s", "x", "--", "sh", "-c", `test -z "${MORTISE_DEADLINE_FILE+set}" && exit 7`,
	})
	var e *cli.Error
	if !errors.As(err, &e) || e.Kind != cli.CommandStatus || e.Code != 7 ||
		!strings.Contains(errs.String(), "no deadline file") {
		t.Errorf("got %v, and %q", err, &errs)
	}
}

// A release that times out reports when the lock will expire.
func TestReleaseTimeout(t *testing.T) {
	in, ended, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	ended.Close()
	var errs bytes.Buffer
	env := &testEnv{In: in, Out: io.Discard, Err: &errs, Environ: os.Environ(), Signals: make(chan os.Signal),
		openLock: func(context.Context, mortise.Config) (lockSource, error) {
			return &unresponsiveCluster{t: t, deadline: time.Now().Add(time.Minute), lost: make(chan struct{})}, nil
		}}
	if err := execute(context.Background(), env, []string{"lock", "hold", "--ttl", "5s", "x"}); err != nil {
		t.Error(err)
	}
	if want := "mortise: failed to release the lock; it will expire within 5s: timed out\n"; errs.String() != want {
		t.Errorf("got %q, want %q", errs.String(), want)
	}
}

func TestNameThatStartsWithDash(t *testing.T) {
	if got, want := (cli.TierFlag{}).ShowCommand("-x"), "mortise lock show -- -x"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	c := newLockRun(app{App: new(cli.App)})
	if err := c.ParseFlags([]string{"--", "-x", "--", "true", "--", "a"}); err != nil {
		t.Fatal(err)
	}
	_, argv, err := new(runFlags).operands(c, c.Flags().Args())
	if err != nil || strings.Join(argv, " ") != "true -- a" {
		t.Errorf("got the command %q, and the error %v", argv, err)
	}
}
