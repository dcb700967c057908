//go:build linux

package supervise

import (
	"bufio"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// managerScript stops its own worker when it gets a signal, as a prefork server does. It prints the PID of its parent
// when it is ready, and then the worker's status, which is 137 unless another signal has reached the worker first.
const managerScript = `trap 'sleep 0.2; kill -KILL $!; wait $!; echo $?; exit' HUP INT QUIT TERM USR1 USR2
env --default-signal sh -c "echo $PPID; exec sleep 600" & wait`

// runDrainingSupervisor runs $SCRIPT under Run with the grace period $GRACE, and forwards signals. ALRM makes it lose
// its lease, and VTALRM brings its deadline within the grace period.
func runDrainingSupervisor() {
	grace, _ := time.ParseDuration(os.Getenv("GRACE"))
	l, events := lease(time.Hour), make(chan os.Signal, 1)
	signal.Notify(events, unix.SIGALRM, unix.SIGVTALRM)
	go func() {
		if <-events == unix.SIGALRM {
			l.lose()
		} else {
			l.renew(grace)
		}
	}()
	// A shell cannot trap a signal that it inherits as ignored.
	cmd := exec.Command("env", "--default-signal", "sh", "-c", os.Getenv("SCRIPT"))
	cmd.Stdout = os.Stdout
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2)
	Run(l, cmd, Options{Grace: grace, Signals: signals})
}

// Whatever asks the job to stop, a process at first gets no signal while its parent runs, so the parent can drain it.
func TestParentStopsItsChildren(t *testing.T) {
	// These two shells die of TERM without passing it on, so the manager becomes an orphan.
	const belowShells = `sh -c 'sh -c "$MANAGER"; true'; true`
	for _, c := range []struct {
		name, script, grace string
		signal              syscall.Signal
	}{
		{"TERM", managerScript, "1m", unix.SIGTERM},
		{"HUP", managerScript, "1m", unix.SIGHUP},
		{"INT", managerScript, "1m", unix.SIGINT},
		{"QUIT", managerScript, "1m", unix.SIGQUIT},
		{"USR1", managerScript, "1m", unix.SIGUSR1},
		{"USR2", managerScript, "1m", unix.SIGUSR2},
		{"loss", managerScript, "1m", unix.SIGALRM},
		{"deadline", managerScript, "1m", unix.SIGVTALRM},
		{"killed supervisor", managerScript, "1m", unix.SIGKILL},
		{"orphan after TERM", belowShells, "0s", unix.SIGTERM},
		{"orphan after a loss", belowShells, "1m", unix.SIGALRM},
		{"orphan of a killed supervisor", belowShells, "1m", unix.SIGKILL},
	} {
		t.Run(c.name, func(t *testing.T) {
			supervisor, out := startManager(t, c.script, c.grace)
			supervisor.Signal(c.signal)
			requireDrained(t, out)
		})
	}
}

// A shell postpones its trap until its foreground worker has exited, so only TERM from the supervisor spares the
// worker a KILL.
func TestWorkerOfATrappingShellGetsTERM(t *testing.T) {
	const script = `trap 'echo trapped' TERM
sh -c 'trap "echo terminated; exit" TERM; echo ready; while :; do sleep 0.02; done'; true`
	for name, signal := range map[string]syscall.Signal{
		"loss": unix.SIGALRM, "deadline": unix.SIGVTALRM, "killed supervisor": unix.SIGKILL,
	} {
		for _, grace := range []string{"900ms", "3s"} {
			t.Run(name+"/"+grace, func(t *testing.T) {
				t.Parallel()
				supervisor, out := startManager(t, script, grace)
				supervisor.Signal(signal)
				if !out.Scan() || out.Text() != "terminated" {
					t.Errorf("the job printed %q (%v), want terminated", out.Text(), out.Err())
				}
			})
		}
	}
}

// A process that a trap starts is the job's cleanup, which may use the whole grace period.
func TestCleanupGetsNoTERM(t *testing.T) {
	supervisor, out := startManager(t, `trap 'sleep 3.5; echo $?; exit' TERM; echo; sleep 600 & wait`, "6s")
	supervisor.Signal(unix.SIGALRM)
	if !out.Scan() || out.Text() != "0" {
		t.Errorf("the status of the cleanup is %q (%v), want 0", out.Text(), out.Err())
	}
}

// Once the command has exited, a signal goes to the processes that it has left.
func TestSignalReachesOrphans(t *testing.T) {
	supervisor, out := startManager(t, `sh -c "$MANAGER"; true`, "10m")
	command, err := strconv.Atoi(out.Text())
	if err != nil {
		t.Fatal(err)
	}
	supervisor.Signal(unix.SIGHUP)
	await(t, "the command to exit", func() bool { return !alive(command) })
	supervisor.Signal(unix.SIGHUP)
	requireDrained(t, out)
}

// startManager runs a script that runs managerScript, and returns when the manager has printed its first line.
func startManager(t *testing.T, script, grace string) (supervisor *os.Process, out *bufio.Scanner) {
	t.Helper()
	cmd := command("draining", "SCRIPT="+script, "MANAGER="+managerScript, "GRACE="+grace)
	cmd.Dir = t.TempDir() // for a core dump
	out = lines(t, cmd)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	if !out.Scan() {
		t.Fatal("the manager did not start")
	}
	return cmd.Process, out
}

func requireDrained(t *testing.T, out *bufio.Scanner) {
	t.Helper()
	if !out.Scan() || out.Text() != "137" {
		t.Errorf("the worker's status is %q (%v), want 137", out.Text(), out.Err())
	}
}
