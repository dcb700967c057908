package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// goneCluster grants one lock and then answers nothing any more: what is asked
// of it lasts until the caller's context ends.
type goneCluster struct {
	t        *testing.T
	deadline time.Time
	lost     chan struct{}

	mu    sync.Mutex
	calls []string
	waits []time.Duration
}

var errGone = errors.New("the lease is over")

func (g *goneCluster) acquire(context.Context, lockRequest) (heldLock, error) { return g, nil }
func (g *goneCluster) Token() mortise.Token                                   { return 7 }
func (g *goneCluster) Mode() mortise.Mode                                     { return mortise.Exclusive }
func (g *goneCluster) Sequencer() string                                      { return "7" }
func (g *goneCluster) Deadline() time.Time                                    { return g.deadline }
func (g *goneCluster) Lost() <-chan struct{}                                  { return g.lost }
func (g *goneCluster) close(ctx context.Context) error                        { return g.hang(ctx, "close") }
func (g *goneCluster) Release(ctx context.Context) error                      { return g.hang(ctx, "release") }

func (g *goneCluster) Err() error {
	if time.Now().Before(g.deadline) {
		return nil
	}
	return errGone
}

// hang is a call to nobody. It notes how long the caller would wait.
func (g *goneCluster) hang(ctx context.Context, what string) error {
	end, ok := ctx.Deadline()
	if !ok {
		g.t.Errorf("%s has no deadline: it never ends", what)
		return errGone
	}
	g.mu.Lock()
	g.calls, g.waits = append(g.calls, what), append(g.waits, time.Until(end))
	g.mu.Unlock()
	return context.DeadlineExceeded
}

// When the cluster is gone, lock run and lock hold end all the same: what they
// still ask of it lasts no longer than the session could.
func TestEndsWithoutACluster(t *testing.T) {
	const ttl = time.Second
	for _, c := range []struct {
		name  string
		args  []string
		lease time.Duration
		want  Kind
		calls string
	}{
		{"hold, over by its own clock", []string{"lock", "hold", "--ttl", "1s", "x"}, 0, LockLost, "close"},
		{"hold, input ends", []string{"lock", "hold", "--ttl", "1s", "x"}, ttl, -1, "release close"},
		{"run, over by its own clock", []string{"lock", "run", "--ttl", "1s", "--grace", "0s", "x", "--", "sleep", "600"}, 0, LockLost, "close"},
		{"run, lease ends meanwhile", []string{"lock", "run", "--ttl", "1s", "--grace", "100ms", "x", "--", "sleep", "600"}, 300 * time.Millisecond, LockLost, "release close"},
		{"run, command ends", []string{"lock", "run", "--ttl", "1s", "--grace", "0s", "x", "--", "true"},
			time.Hour, CommandStatus, "release close"},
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
			g := &goneCluster{t: t, deadline: time.Now().Add(c.lease), lost: make(chan struct{})}
			var out, errs bytes.Buffer
			env := &Env{In: in, Out: &out, Err: &errs, Environ: os.Environ(), Signals: make(chan os.Signal),
				openLock: func(context.Context, lockConfig) (lockSource, error) { return g, nil }}
			err = Run(context.Background(), env, c.args)
			var e *Error
			switch {
			case c.want == -1 && err != nil:
				t.Errorf("got %v", err)
			case c.want != -1 && (!errors.As(err, &e) || e.Kind != c.want):
				t.Errorf("got %v, want kind %d", err, c.want)
			}
			if got := strings.Join(g.calls, " "); got != c.calls && !(c.calls == "release close" && got == "close" && c.want == LockLost) {
				t.Errorf("asked for %q, want %q", got, c.calls)
			}
			for i, d := range g.waits {
				if d > ttl {
					t.Errorf("%s may last %v, longer than the session's %v", g.calls[i], d, ttl)
				}
			}
		})
	}
}

// nobody is a source that waits until its caller gives up.
type nobody struct{ *goneCluster }

func (nobody) acquire(ctx context.Context, _ lockRequest) (heldLock, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// Who waits where nobody answers is told so, once, and a signal ends the wait
// without waiting for that nobody.
func TestSaysThatNobodyAnswers(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	at := closed.Addr().String()
	closed.Close()
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	g := &goneCluster{t: t, lost: make(chan struct{})}
	signals := make(chan os.Signal, 1)
	env := &Env{In: in, Out: io.Discard, Err: write, Signals: signals,
		openLock: func(context.Context, lockConfig) (lockSource, error) { return nobody{g}, nil }}
	done := make(chan error, 1)
	go func() {
		done <- Run(context.Background(), env, []string{"lock", "run", "--endpoints", at, "x", "--", "true"})
		write.Close()
	}()
	lines := bufio.NewScanner(read)
	if !lines.Scan() || lines.Text() != "mortise: no gateway at "+at+" can serve (nothing listens there); trying on" {
		t.Errorf("it said %q", lines.Text())
	}
	signals <- syscall.SIGTERM
	var e *Error
	if err := <-done; !errors.As(err, &e) || e.Kind != Interrupted || e.Code != 128+15 {
		t.Errorf("got %v", err)
	}
	if lines.Scan() {
		t.Errorf("it also said %q", lines.Text())
	}
	if len(g.waits) != 1 || g.waits[0] > briefly {
		t.Errorf("%v may last %v, for nothing but a session", g.calls, g.waits)
	}
}

// A wait that ran out says how long it was.
func TestNotAcquiredWithin(t *testing.T) {
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	env := &Env{In: in, Out: io.Discard, Err: io.Discard, Signals: make(chan os.Signal),
		openLock: func(context.Context, lockConfig) (lockSource, error) {
			return nobody{&goneCluster{t: t, lost: make(chan struct{})}}, nil
		}}
	err = Run(context.Background(), env, []string{"lock", "hold", "--timeout", "20ms", "-E", "9", "x"})
	var e *Error
	if !errors.As(err, &e) || e.Kind != NotAcquired || e.Code != 9 || e.Err.Error() != "lock x was not acquired within 20ms" {
		t.Errorf("got %v", err)
	}
}

// Variables that were probably meant for us are told of; others' are not.
func TestMisspeltVariables(t *testing.T) {
	for variable, want := range map[string]string{
		"MORTISE_ENDPOINT":        "did you mean MORTISE_ENDPOINTS?",
		"MORTISE_CLUSTER_KYE":     "did you mean MORTISE_CLUSTER_KEY?",
		"MORTISE_LIMITS_STREAM":   "did you mean MORTISE_LIMITS_STREAMS?",
		"MORTISE_ENDPOINTS":       "",
		"MORTISE_LIMITS_STREAMS":  "",
		"MORTISE_DEADLINE_FILE":   "",
		"MORTISE_TOKEN":           "",
		"MORTISE_LOCK":            "",
		"MORTISE_SEQUENCER":       "",
		"MORTGAGE_ENDPOINTS_LIST": "",
	} {
		s := run(t, []string{variable + "=127.0.0.1:1"}, "version", "-o", "xml")
		if got := s.errs; (want == "") != (got == "") || !strings.Contains(got, want) {
			t.Errorf("%s: it said %q, want %q", variable, got, want)
		}
	}
}

// What a script starts in the background has no input, and holds all the same
// until a signal.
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
	g := &goneCluster{t: t, deadline: time.Now().Add(time.Hour), lost: make(chan struct{})}
	env := &Env{In: in, Out: write, Err: io.Discard, Signals: signals,
		openLock: func(context.Context, lockConfig) (lockSource, error) { return g, nil }}
	go func() {
		done <- Run(context.Background(), env, []string{"lock", "hold", "--ttl", "1s", "x"})
		write.Close()
	}()
	if !bufio.NewScanner(read).Scan() {
		t.Fatalf("no grant: %v", <-done)
	}
	select {
	case err := <-done:
		t.Fatalf("it ended by itself: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	signals <- syscall.SIGTERM
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// Where no temporary file can be written the command runs without one, and does
// not take that of a command around it for its own.
func TestRunWithoutDeadlineFile(t *testing.T) {
	t.Setenv("TMPDIR", "/nonexistent")
	g := &goneCluster{t: t, deadline: time.Now().Add(time.Hour), lost: make(chan struct{})}
	var errs bytes.Buffer
	env := &Env{In: os.Stdin, Out: io.Discard, Err: &errs, Environ: append(os.Environ(), "MORTISE_DEADLINE_FILE=/another"), Signals: make(chan os.Signal),
		openLock: func(context.Context, lockConfig) (lockSource, error) { return g, nil }}
	err := Run(context.Background(), env, []string{"lock", "run", "--ttl", "1s", "x", "--", "sh", "-c", `test -z "${MORTISE_DEADLINE_FILE+set}" && exit 7`})
	var e *Error
	if !errors.As(err, &e) || e.Kind != CommandStatus || e.Code != 7 || !strings.Contains(errs.String(), "no deadline file") {
		t.Errorf("got %v, and %q", err, &errs)
	}
}
