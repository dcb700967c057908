package lockcmd

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

func requireFree(t *testing.T, server *mortisetest.Server, name string) {
	t.Helper()
	if _, err := server.Client("rival").TryLock(t.Context(), name); err != nil {
		t.Errorf("the lock stays blocked, although no work has begun: %v", err)
	}
}

func TestCommandThatCannotStartLeavesNoMinHold(t *testing.T) {
	script := filepath.Join(t.TempDir(), "job")
	if err := os.WriteFile(script, []byte("#!/missing/interpreter\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	server := mortisetest.NewServer(t)
	args := append(strings.Fields("lock run --min-hold 1h --lock-delay 1m x --"), script)
	if err := execute(t.Context(), envOf(t, server), args); !cli.Is(err, cli.NoCommand) {
		t.Fatal(err)
	}
	requireFree(t, server, "x")
}

func TestUnprintedGrantLeavesNoMinHold(t *testing.T) {
	server := mortisetest.NewServer(t)
	env := envOf(t, server)
	read, write := io.Pipe()
	read.Close()
	env.Out = write
	if err := execute(t.Context(), env, strings.Fields("lock hold --min-hold 1h x")); err == nil {
		t.Fatal("the command has succeeded without its output")
	}
	requireFree(t, server, "x")
}

// signalledSource receives a signal as each acquire returns.
type signalledSource struct {
	lockSource
	signals chan<- os.Signal
}

func (s signalledSource) acquire(ctx context.Context, r lockRequest) (heldLock, error) {
	held, err := s.lockSource.acquire(ctx, r)
	if r.handle == "" {
		s.signals <- syscall.SIGTERM
		<-ctx.Done()
	}
	return held, err
}

func TestSignalWithTheGrantLeavesNoMinHold(t *testing.T) {
	for _, line := range []string{"run --min-hold 1h x -- true", "hold --min-hold 1h x", "reserve --for 1h x"} {
		t.Run(line, func(t *testing.T) {
			server, signals := mortisetest.NewServer(t), make(chan os.Signal, 1)
			env := envOf(t, server)
			open := env.openLock
			env.Signals, env.openLock = signals, func(ctx context.Context, cfg mortise.Config) (lockSource, error) {
				src, err := open(ctx, cfg)
				return signalledSource{src, signals}, err
			}
			if err := execute(t.Context(), env, strings.Fields("lock "+line)); !cli.Is(err, cli.Interrupted) {
				t.Fatal(err)
			}
			requireFree(t, server, "x")
		})
	}
}

// slowCancel is a source whose acquire is interrupted, and whose close needs as long as an election of a leader.
type slowCancel struct{ cancelled chan struct{} }

func (slowCancel) acquire(context.Context, lockRequest) (heldLock, error) {
	return nil, context.Canceled
}

func (s slowCancel) close(ctx context.Context) error {
	select {
	case <-time.After(time.Second):
		close(s.cancelled)
	case <-ctx.Done():
	}
	return ctx.Err()
}

func TestExitWaitsForTheCancelOfAMinHold(t *testing.T) {
	for _, line := range []string{"run --min-hold 1h x -- true", "reserve --for 1h x"} {
		src := slowCancel{make(chan struct{})}
		env := &testEnv{In: os.Stdin, Out: io.Discard, Err: io.Discard, Environ: os.Environ(),
			openLock: func(context.Context, mortise.Config) (lockSource, error) { return src, nil }}
		err := execute(t.Context(), env, strings.Fields("lock "+line))
		select {
		case <-src.cancelled:
		default:
			t.Errorf("%s has returned %v before its close", line, err)
		}
	}
}
