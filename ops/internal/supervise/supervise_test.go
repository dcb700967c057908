//go:build linux

package supervise

import (
	"bufio"
	"errors"
	"flag"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var long = flag.Bool("long", false, "also assert the latency of signals; needs an idle machine")

// TestMain doubles as the supervised command. $COMMAND selects its behavior.
func TestMain(m *testing.M) {
	switch os.Getenv("COMMAND") {
	case "":
		os.Exit(m.Run())
	case "stubborn": // ignores TERM
		signal.Ignore(syscall.SIGTERM)
		os.Stdout.WriteString("ready\n")
		<-time.After(time.Hour) // an empty select would be a deadlock to the runtime
	case "signals": // prints each signal received, and exits with 7 on TERM
		c := make(chan os.Signal, 16)
		signal.Notify(c, syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGQUIT, syscall.SIGINT,
			syscall.SIGWINCH, syscall.SIGTERM)
		os.Stdout.WriteString("ready\n")
		for s := range c {
			os.Stdout.WriteString(strconv.Itoa(int(s.(syscall.Signal))) + "\n")
			if s == syscall.SIGTERM {
				os.Exit(7)
			}
		}
	case "parent": // leaves a stubborn child in a new session and ends on TERM
		c := exec.Command(os.Args[0])
		c.Env = append(os.Environ(), "COMMAND=stubborn")
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		out, _ := c.StdoutPipe()
		if err := c.Start(); err != nil {
			os.Exit(99)
		}
		bufio.NewReader(out).ReadString('\n')
		os.Stdout.WriteString(strconv.Itoa(c.Process.Pid) + "\n")
		<-time.After(time.Hour)
	case "supervisor": // runs "parent" under Run, for tests that kill the supervisor
		c := command("parent")
		c.Stdout = os.Stdout
		d, _ := time.ParseDuration(os.Getenv("LEASE"))
		res, _ := Run(lease(d), c, Options{Grace: 300 * time.Millisecond})
		os.Exit(res.Code)
	case "script": // runs $SCRIPT under Run
		c := exec.Command("/bin/sh", "-c", os.Getenv("SCRIPT"))
		c.Stdout = os.Stdout
		Run(lease(time.Hour), c, Options{})
	case "draining":
		runDrainingSupervisor()
	case "pausing":
		runPausingSupervisor()
	case "workers":
		runWorkers()
	case "try": // prints the error of Run
		if _, err := Run(lease(time.Hour), command("exit"), Options{}); err != nil {
			os.Stdout.WriteString(err.Error())
		}
	case "exit":
		n, _ := strconv.Atoi(os.Getenv("STATUS"))
		os.Exit(n)
	}
}

type fakeLease struct {
	mu       sync.Mutex
	deadline time.Time
	err      error
	lost     chan struct{}
	suspends bool
}

func lease(d time.Duration) *fakeLease {
	return &fakeLease{deadline: time.Now().Add(d), lost: make(chan struct{})}
}

func (l *fakeLease) Deadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadline
}

func (l *fakeLease) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && !time.Now().Before(l.deadline) {
		if l.suspends {
			return ErrSuspended
		}
		return errors.New("lease expired")
	}
	return l.err
}

func (l *fakeLease) Lost() <-chan struct{} { return l.lost }
func (l *fakeLease) Denial() error         { return nil }

func (l *fakeLease) lose() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = errors.New("released by an operator")
	close(l.lost)
}

func (l *fakeLease) renew(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deadline = time.Now().Add(d)
}

func command(behavior string, env ...string) *exec.Cmd {
	c := exec.Command(os.Args[0])
	c.Env = append(append(os.Environ(), "COMMAND="+behavior), env...)
	return c
}

// lines returns a scanner over the command's stdout. The pipe outlives the command, so reads have a deadline.
func lines(t *testing.T, c *exec.Cmd) *bufio.Scanner {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := r.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	c.Stdout = w
	t.Cleanup(func() { r.Close(); w.Close() })
	return bufio.NewScanner(r)
}

func TestStatus(t *testing.T) {
	for _, want := range []int{0, 1, 42, 80, 255} {
		res, err := Run(lease(time.Hour), command("exit", "STATUS="+strconv.Itoa(want)), Options{Grace: time.Second})
		if err != nil || res.Code != want || res.Stop != NotStopped || res.NotStarted {
			t.Errorf("status %d: got %+v, %v", want, res, err)
		}
	}
	c := exec.Command("/bin/sh", "-c", "kill -9 $$")
	if res, err := Run(lease(time.Hour), c, Options{Grace: time.Second}); err != nil || res.Code != 128+9 ||
		res.Stop != NotStopped || res.NotStarted {
		t.Errorf("killed: got %+v, %v", res, err)
	}
}

func TestDoesNotStart(t *testing.T) {
	plain := filepath.Join(t.TempDir(), "plain")
	if err := os.WriteFile(plain, []byte("no program"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, notFound := range map[string]bool{
		"no-such-command-anywhere": true, plain + "-absent": true, plain: false,
	} {
		var start *StartError
		if _, err := Find(name); !errors.As(err, &start) || start.NotFound != notFound {
			t.Errorf("find %s: %v", name, err)
		}
		if _, err := Run(lease(time.Hour), exec.Command(name), Options{}); !errors.As(err, &start) {
			t.Errorf("run %s: %v", name, err)
		}
	}
}

// A command that ignores TERM is killed before the deadline. The lease is shortened only once the command is
// ready, which can take seconds on a busy machine.
func TestKilledBeforeDeadline(t *testing.T) {
	l, c := lease(time.Hour), command("stubborn")
	out := lines(t, c)
	began := make(chan bool, 1)
	go func() { began <- out.Scan() && out.Text() == "ready"; l.renew(1200 * time.Millisecond) }()
	res, err := Run(l, c, Options{Grace: 500 * time.Millisecond})
	ended := time.Now()
	if err != nil || !stoppedByDeadline(res) || res.Code != 128+9 {
		t.Errorf("got %+v, %v", res, err)
	}
	if !<-began {
		t.Error("the command did not start")
	}
	deadline := l.Deadline()
	if *long && !ended.Before(deadline) {
		t.Errorf("the command exited %v after the deadline", ended.Sub(deadline))
	}
	if early := deadline.Sub(ended); early > 400*time.Millisecond {
		t.Errorf("the command was killed %v before the deadline, want at most 400ms", early)
	}
}

// An orphaned descendant in another session is killed before Run returns.
func TestDescendantsAreKilled(t *testing.T) {
	l, c := lease(time.Hour), command("parent")
	out := lines(t, c)
	began := make(chan bool, 1)
	// The command must receive TERM and exit within the grace period, even on a busy machine.
	go func() { began <- out.Scan(); l.renew(5200 * time.Millisecond) }()
	res, err := Run(l, c, Options{Grace: 5 * time.Second})
	if err != nil || !stoppedByDeadline(res) || res.Code != 128+15 {
		t.Errorf("got %+v, %v", res, err)
	}
	if !<-began {
		t.Fatal("the command did not start")
	}
	pid, err := strconv.Atoi(out.Text())
	if err != nil {
		t.Fatal(err)
	}
	if alive(pid) {
		t.Error("the grandchild is still running")
	}
}

// stoppedByDeadline also accepts LeaseLost, because a busy machine may report the exit after the deadline.
func stoppedByDeadline(res Result) bool {
	return res.Stop == LeaseEnding || !*long && res.Stop == LeaseLost
}

// KILL is scheduled ahead of the deadline for every grace period. The job is empty and the clock is virtual.
func TestKillPrecedesDeadline(t *testing.T) {
	for _, grace := range []time.Duration{0, killLead / 2, 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			l := lease(10 * time.Second)
			o := Options{Grace: grace, Logf: t.Logf}
			r := &runner{lease: l, o: o, job: newJob(), lead: killLead, deadline: l.Deadline()}
			r.job.root = os.Getpid()
			for r.check(); !r.killed; r.check() {
				<-time.After(r.nextCheck())
			}
			if left := time.Until(l.Deadline()); left != killLead || r.stop != LeaseEnding {
				t.Errorf("grace %v: KILL %v before the deadline (%v), want %v", grace, left, r.stop, killLead)
			}
		})
	}
}

func TestRenewalsKeepItRunning(t *testing.T) {
	l, c := lease(time.Hour), command("signals")
	out := lines(t, c)
	var reported []time.Time
	signals := make(chan os.Signal, 1)
	go func() {
		out.Scan()
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		for range 65 { // longer than one lease, which must outlast a stall of this goroutine
			<-tick.C
			l.renew(6 * time.Second)
		}
		signals <- syscall.SIGTERM
	}()
	res, err := Run(l, c, Options{Grace: 200 * time.Millisecond, Signals: signals, Renewed: func(d time.Time) {
		reported = append(reported, d)
	}})
	if err != nil || res.Stop != NotStopped || res.Code != 7 {
		t.Errorf("got %+v, %v", res, err)
	}
	if len(reported) < 4 {
		t.Errorf("got %d deadlines, want at least 4", len(reported))
	}
}

func TestSignalsAreForwarded(t *testing.T) {
	c := command("signals")
	out := lines(t, c)
	signals := make(chan os.Signal)
	var got []string
	done := make(chan struct{})
	go func() {
		defer close(done)
		out.Scan()
		for _, s := range []syscall.Signal{
			syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGQUIT, syscall.SIGINT, syscall.SIGWINCH,
			syscall.SIGTERM,
		} {
			signals <- s
			out.Scan()
			got = append(got, out.Text())
		}
	}()
	res, err := Run(lease(time.Hour), c, Options{Grace: time.Second, Signals: signals})
	<-done
	if err != nil || res.Stop != NotStopped || res.Code != 7 {
		t.Errorf("got %+v, %v", res, err)
	}
	if want := "1 10 12 3 2 28 15"; strings.Join(got, " ") != want {
		t.Errorf("got signals %v, want %s", got, want)
	}
}

// A lock lost before its deadline causes TERM immediately and KILL after the grace period.
func TestLostEarly(t *testing.T) {
	l, c := lease(time.Hour), command("stubborn")
	out := lines(t, c)
	lost := make(chan time.Time, 1)
	go func() { out.Scan(); lost <- time.Now(); l.lose() }()
	res, err := Run(l, c, Options{Grace: 300 * time.Millisecond})
	took := time.Since(<-lost)
	if err != nil || res.Stop != LeaseLost || res.Cause == nil || res.Code != 128+9 {
		t.Errorf("got %+v, %v", res, err)
	}
	if took < 250*time.Millisecond || *long && took > 3*time.Second {
		t.Errorf("stopping took %v, want about the grace period of 300ms", took)
	}
}

// A deadline that has passed at startup causes KILL without a grace period.
func TestDeadlineAlreadyPassed(t *testing.T) {
	began := time.Now()
	res, err := Run(lease(-time.Second), command("stubborn"), Options{Grace: 30 * time.Second})
	if err != nil || res.Stop != LeaseLost || res.Code != 128+9 {
		t.Errorf("got %+v, %v", res, err)
	}
	if took := time.Since(began); took >= 30*time.Second {
		t.Errorf("stopping took %v, want less than the grace period", took)
	}
}

func TestMaxHold(t *testing.T) {
	c := exec.Command("sleep", "600") // unlike the test binary, sleep dies of TERM even during startup
	res, err := Run(lease(time.Hour), c, Options{Grace: time.Minute, MaxHold: 100 * time.Millisecond})
	if err != nil || res.Stop != HeldTooLong || res.Code != 128+15 {
		t.Errorf("got %+v, %v", res, err)
	}
}

// A command that exits normally after the lease has ended is reported as LeaseLost.
func TestEndedUnprotected(t *testing.T) {
	l := lease(time.Hour)
	l.lose()
	l.lost = make(chan struct{}) // Err reports the loss before Lost does
	res, err := Run(l, command("exit", "STATUS=0"), Options{Grace: 10 * time.Second})
	if err != nil || res.Stop != LeaseLost || res.Cause == nil {
		t.Errorf("got %+v, %v", res, err)
	}
}
