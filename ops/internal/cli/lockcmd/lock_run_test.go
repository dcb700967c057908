package lockcmd

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// envOf returns an environment in which the real SDK uses an in-memory server, as the client "cli".
func envOf(t *testing.T, server *mortisetest.Server, environ ...string) *testEnv {
	open := func(ctx context.Context, cfg mortise.Config) (lockSource, error) {
		local := server.Config("cli")
		cfg.Endpoints, cfg.ClientName = local.Endpoints, local.ClientName
		cfg.DialOptions, cfg.Clock = local.DialOptions, local.Clock
		src, err := openSDK(ctx, cfg)
		if err == nil {
			t.Cleanup(func() { src.close(ctx) })
		}
		return src, err
	}
	return &testEnv{In: os.Stdin, Out: io.Discard, Err: io.Discard, Environ: environ, openLock: open}
}

// awaitMessage runs a command line until it has printed the given text, and then interrupts it.
func awaitMessage(t *testing.T, env *testEnv, commandLine, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	read, write := io.Pipe()
	signals := make(chan os.Signal, 1)
	env.Err, env.Signals = write, signals
	go func() { write.CloseWithError(execute(ctx, env, strings.Fields(commandLine))) }()
	lines, found := bufio.NewScanner(read), false
	for lines.Scan() {
		if !found && strings.Contains(lines.Text(), text) {
			found = true
			signals <- syscall.SIGTERM
		}
	}
	if !found {
		t.Errorf("%s did not print %q: %v", commandLine, text, lines.Err())
	}
}

func TestStoppedCommandKeepsTheLockDelay(t *testing.T) {
	for _, c := range []struct {
		flags, script string
		exit          cli.Kind
		rival         error
	}{
		{"--lock-delay 1m --max-hold 2s", "exec sleep 600", cli.LockLost, mortise.ErrHeld},
		{"--lock-delay 1m", "kill -KILL $PPID; exec sleep 600", cli.CommandStatus, mortise.ErrHeld},
		{"--lock-delay 1m", "exit 1", cli.CommandStatus, nil},
		{"--max-hold 2s", "exec sleep 600", cli.LockLost, nil},
	} {
		server := mortisetest.NewServer(t)
		args := append(strings.Fields("lock run "+c.flags+" x -- sh -c"), c.script)
		if err := execute(t.Context(), envOf(t, server, os.Environ()...), args); !cli.Is(err, c.exit) {
			t.Errorf("%v: got %v, want kind %d", args, err, c.exit)
		}
		server.Expire("cli") // as after the exit of the process
		if _, err := server.Client("rival").TryLock(t.Context(), "x"); !errors.Is(err, c.rival) {
			t.Errorf("%v: the rival got %v, want %v", args, err, c.rival)
		}
	}
}

// The process can outlive its command for any time, because its last message blocks if stderr is a full pipe.
func TestLockOfAStoppedCommandPassesOnBeforeTheExit(t *testing.T) {
	server := mortisetest.NewServer(t)
	args := strings.Fields("lock run --lock-delay 100ms --max-hold 2s x -- sleep 600")
	if err := execute(t.Context(), envOf(t, server), args); !cli.Is(err, cli.LockLost) {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := server.Client("rival").Lock(ctx, "x"); err != nil {
		t.Error(err)
	}
}

func TestNestedRunWarns(t *testing.T) {
	server := mortisetest.NewServer(t)
	if _, err := server.Client("outer").Lock(t.Context(), "x"); err != nil {
		t.Fatal(err)
	}
	x, y, z := hold{name: "x"}, hold{name: "y"}, hold{name: "z"}
	outer, set := commandEnvironment(nil, "", x), commandEnvironment(nil, "", x, y)
	for _, environ := range [][]string{
		outer, commandEnvironment(commandEnvironment(outer, "", y), "", z), set, commandEnvironment(set, "", z),
	} {
		awaitMessage(t, envOf(t, server, environ...), "lock run x -- true", "not reentrant")
	}
}

func TestWatchOutlastsAnOutage(t *testing.T) {
	awaitMessage(t, &testEnv{Out: io.Discard}, "lock watch --endpoints 127.0.0.1:1 x", "connection refused; retrying")
}

func TestHoldPrintsNoLostGrant(t *testing.T) {
	var out bytes.Buffer
	env := &testEnv{In: os.Stdin, Out: &out, Err: io.Discard,
		openLock: func(context.Context, mortise.Config) (lockSource, error) { return &unresponsiveCluster{t: t}, nil }}
	if err := execute(t.Context(), env, []string{"lock", "hold", "x"}); !cli.Is(err, cli.LockLost) || out.Len() > 0 {
		t.Errorf("got %v after printing %q", err, &out)
	}
}

func TestPlaintextTokenIsDeniedBeforeConnecting(t *testing.T) {
	env := envOf(t, mortisetest.NewServer(t), "MORTISE_AUTH_TOKEN=t")
	env.openLock = func(ctx context.Context, cfg mortise.Config) (lockSource, error) {
		cfg.Endpoints = []string{"gateway.invalid:7420"}
		if err := cfg.WithDefaults().Validate(); err != nil {
			return nil, err
		}
		t.Fatal("the configuration is valid")
		return nil, nil
	}
	if err := execute(t.Context(), env, strings.Fields("lock run x -- true")); !cli.Is(err, cli.Denied) {
		t.Errorf("got %v", err)
	}
}

func TestPlaintextTokenNeedsTheFlag(t *testing.T) {
	for _, c := range []struct {
		flag, variable string
		want           cli.Kind
	}{
		{"", "", cli.Denied},
		{"", "1", cli.CommandStatus},
		{"", "Yes\r", cli.CommandStatus},
		{"", "perhaps", cli.Usage},
		{"--allow-plaintext-token", "", cli.CommandStatus},
		{"--allow-plaintext-token=false", "true", cli.Denied},
	} {
		env := envOf(t, mortisetest.NewServer(t), "MORTISE_AUTH_TOKEN=t", "MORTISE_ALLOW_PLAINTEXT_TOKEN="+c.variable)
		if err := execute(t.Context(), env, strings.Fields("lock run "+c.flag+" x -- true")); !cli.Is(err, c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
