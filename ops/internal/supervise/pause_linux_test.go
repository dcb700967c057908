package supervise

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// workerScript starts a worker in the command's process group, one in a group of its own that forks continually, and an
// orphan in another session with several threads. Each appends to a file of its own, and ignores HUP and TERM.
const workerScript = `trap '' HUP TERM
	while :; do echo >>plain; sleep 0.001; done &
	set -m; while :; do (echo >>forking); done & set +m
	(COMMAND=workers setsid "$0" &)
	wait`

var workerFiles = []string{"plain", "forking", "threads"}

func runWorkers() {
	signal.Ignore(syscall.SIGHUP, syscall.SIGTERM)
	if os.Getenv("UNTRACEABLE") != "" {
		_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
	}
	f, _ := os.Create("threads")
	for range 3 {
		go func() {
			for range time.Tick(time.Millisecond) {
				f.WriteString("\n")
			}
		}()
	}
	<-time.After(time.Hour)
}

// runPausingSupervisor runs workerScript under a lease that obeys its input. It prints its messages and its result.
// With INNER_MAX_SUSPEND it runs another such supervisor instead, whose input and output have the prefix "inner ".
func runPausingSupervisor() {
	const grace = 100 * time.Millisecond
	self := "/proc/" + strconv.Itoa(os.Getpid()) + "/exe"
	cmd := exec.Command("bash", "-c", workerScript, self)
	var inner io.Writer
	if limit := os.Getenv("INNER_MAX_SUSPEND"); limit != "" {
		cmd = command("pausing", "MAX_SUSPEND="+limit, "INNER_MAX_SUSPEND=", "PREFIX=inner ")
		cmd.Path, cmd.Stdout = self, os.Stdout
		inner, _ = cmd.StdinPipe()
	}
	l := lease(time.Hour)
	l.suspends = true
	go func() {
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			switch in.Text() {
			case "expire":
				l.renew(2 * time.Second)
			case "expire now":
				l.renew(0)
			case "renew":
				l.renew(time.Hour)
			case "lose":
				l.lose()
			default:
				fmt.Fprintln(inner, strings.TrimPrefix(in.Text(), "inner "))
			}
		}
	}()
	maxSuspend, _ := time.ParseDuration(os.Getenv("MAX_SUSPEND"))
	logf := func(format string, args ...any) { fmt.Printf(os.Getenv("PREFIX")+format+"\n", args...) }
	res, err := Run(l, cmd, Options{
		Grace: grace, MaxSuspend: maxSuspend, Signals: notifyForwarded(), Logf: logf,
		Renewed: func(deadline time.Time) { logf("deadline in %d minutes", time.Until(deadline)/time.Minute) },
	})
	logf("result: %v %v", res.Stop, err)
}

// pausable is a running runPausingSupervisor.
type pausable struct {
	t     *testing.T
	dir   string
	pid   int
	input io.Writer
	out   *bufio.Scanner
	job   job // includes the guard and the witness
}

// startPausable returns once all workers run. As under a shell, the supervisor leads a process group in the session of
// its parent, so that its death orphans that group.
func startPausable(t *testing.T, attr syscall.SysProcAttr, env ...string) *pausable {
	if err := CheckPause(); err != nil {
		t.Skip(err)
	}
	c := command("pausing", append([]string{"MAX_SUSPEND=1h"}, env...)...)
	attr.Setpgid = true
	c.Path, c.Dir, c.SysProcAttr = "/proc/self/exe", t.TempDir(), &attr
	input, _ := c.StdinPipe()
	p := &pausable{t: t, dir: c.Dir, input: input, out: lines(t, c)}
	if err := c.Start(); err != nil {
		t.Skipf("cannot start the supervisor with %+v: %v", attr, err)
	}
	p.pid, p.job.root = c.Process.Pid, c.Process.Pid
	t.Cleanup(func() {
		p.job.kill()
		c.Process.Kill()
		c.Wait()
		p.awaitExit()
	})
	p.awaitProgress()
	return p
}

func (p *pausable) send(line string) { fmt.Fprintln(p.input, line) }

func (p *pausable) awaitMessage(text string) {
	p.t.Helper()
	for p.out.Scan() {
		p.t.Log(p.out.Text())
		if strings.Contains(p.out.Text(), text) {
			return
		}
	}
	p.t.Fatalf("the supervisor did not print %q", text)
}

// progress returns the size of each worker's file.
func (p *pausable) progress() []int64 {
	sizes := make([]int64, len(workerFiles))
	for i, name := range workerFiles {
		if info, err := os.Stat(filepath.Join(p.dir, name)); err == nil {
			sizes[i] = info.Size()
		}
	}
	return sizes
}

func (p *pausable) awaitProgress() {
	p.t.Helper()
	for i, before := range p.progress() {
		await(p.t, "the worker "+workerFiles[i], func() bool { return p.progress()[i] > before })
	}
}

// processes returns the PID of the innermost guard, and those of its job.
func (p *pausable) processes() (guard int, pids []int) {
	table := processTable()
	for _, m := range p.job.members(table) {
		name, _ := os.ReadFile("/proc/" + strconv.Itoa(m.pid) + "/cmdline")
		if strings.HasPrefix(string(name), guardName) {
			guard = m.pid
		}
	}
	if guard == 0 {
		return 0, nil
	}
	for _, m := range (&job{root: guard}).members(table) {
		pids = append(pids, m.pid)
	}
	return guard, pids
}

// pause lets the lease expire, and returns the workers' progress once no thread of the job can run.
func (p *pausable) pause() []int64 {
	p.t.Helper()
	p.send("expire now")
	p.awaitMessage("pausing the command")
	p.awaitAll("all threads to stop", func(pid int) bool {
		threads, _ := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/task")
		return !slices.ContainsFunc(threads, func(e os.DirEntry) bool {
			tid, _ := strconv.Atoi(e.Name())
			return !hasExited(tid) && !strings.HasPrefix(statusField(tid, "State"), "t")
		})
	})
	return p.progress()
}

func (p *pausable) awaitExit() {
	p.t.Helper()
	await(p.t, "all processes to exit", func() bool { return !p.job.running() })
}

func TestPausedJobContinues(t *testing.T) {
	p := startPausable(t, syscall.SysProcAttr{})
	for range 2 {
		p.pause()
		p.send("renew")
		p.awaitMessage("continuing the command")
		p.awaitProgress()
	}
}

func TestPausedJobNeverRunsAgain(t *testing.T) {
	kill := func(s syscall.Signal, pids ...int) {
		for _, pid := range pids {
			syscall.Kill(pid, s)
		}
	}
	for name, end := range map[string]func(p *pausable, guard int){
		"loss":              func(p *pausable, _ int) { p.send("lose") },
		"interrupt":         func(p *pausable, _ int) { kill(syscall.SIGTERM, p.pid) },
		"killed supervisor": func(p *pausable, _ int) { kill(syscall.SIGKILL, p.pid) },
		"killed guard":      func(_ *pausable, guard int) { kill(syscall.SIGKILL, guard) },
		"both killed": func(p *pausable, guard int) {
			kill(syscall.SIGSTOP, p.pid, guard)
			kill(syscall.SIGKILL, p.pid, guard)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := startPausable(t, syscall.SysProcAttr{})
			before := p.pause()
			guard, pids := p.processes()
			kill(syscall.SIGCONT, pids...) // as from fg or a service manager
			end(p, guard)
			p.awaitExit()
			if !slices.Equal(p.progress(), before) {
				t.Errorf("the workers advanced from %v to %v", before, p.progress())
			}
		})
	}
}

// The lease stays suspended, as if the supervisor were stopped.
func TestGuardEndsThePause(t *testing.T) {
	p := startPausable(t, syscall.SysProcAttr{}, "MAX_SUSPEND=500ms")
	p.send("expire")
	p.awaitMessage("result: " + LeaseLost.String())
	p.awaitExit()
}

func TestStoppedGuardPausesTheJob(t *testing.T) {
	p := startPausable(t, syscall.SysProcAttr{})
	guard, _ := p.processes()
	syscall.Kill(guard, syscall.SIGSTOP)
	p.pause()
}

// startNested returns shortly before the inner lease expires.
func startNested(t *testing.T, innerMaxSuspend string) (_ *pausable, innerGuard int) {
	p := startPausable(t, syscall.SysProcAttr{}, "INNER_MAX_SUSPEND="+innerMaxSuspend)
	innerGuard, _ = p.processes()
	p.send("inner expire")
	p.awaitMessage("inner deadline in 0 minutes")
	return p, innerGuard
}

func TestNestedJobIsKilledWhilePaused(t *testing.T) {
	t.Parallel()
	p, guard := startNested(t, "0s")
	p.pause()
	await(t, "the inner job to exit, and then its guard", func() bool { return !alive(guard) })
}

func TestNestedJobAwaitsBothLeases(t *testing.T) {
	t.Parallel()
	p, guard := startNested(t, "1h")
	before := p.pause()
	p.awaitAll("the inner guard to send STOP", func(pid int) bool {
		pending, _ := strconv.ParseUint(statusField(pid, "ShdPnd"), 16, 64)
		return pending&(1<<(syscall.SIGSTOP-1)) != 0
	})
	p.send("renew")
	p.awaitAll("the inner guard to attach", func(pid int) bool { return tracerOf(pid) == guard })
	if !slices.Equal(p.progress(), before) {
		t.Errorf("the workers advanced from %v to %v", before, p.progress())
	}
	p.send("inner renew")
	p.awaitProgress()
}

// awaitAll waits until a condition holds for all processes of the job.
func (p *pausable) awaitAll(event string, done func(pid int) bool) {
	p.t.Helper()
	await(p.t, event, func() bool {
		_, pids := p.processes()
		return !slices.ContainsFunc(pids, func(pid int) bool { return !done(pid) })
	})
}

func TestResumptionKeepsAStoppedProcessStopped(t *testing.T) {
	p := startPausable(t, syscall.SysProcAttr{})
	_, pids := p.processes()
	stopped := func() bool { return statFields(pids[0])[0] == "T" }
	syscall.Kill(pids[0], syscall.SIGSTOP)
	await(t, "the process to stop", stopped)
	p.pause()
	p.send("renew")
	p.awaitMessage("continuing the command")
	await(t, "the process to be stopped and untraced", stopped)
}

// In a user namespace without a mapping, not even root may trace a process that is not dumpable.
func TestUntraceableJobIsStopped(t *testing.T) {
	p := startPausable(t, syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER}, "UNTRACEABLE=1")
	p.send("expire")
	p.awaitMessage("cannot pause the command")
	p.awaitMessage("result:")
	p.awaitExit()
}

func TestSchedule(t *testing.T) {
	for _, c := range []struct {
		maxSuspend, now time.Duration
		pause, kill     bool
		wait            time.Duration
	}{
		{0, 9, false, false, 1}, {0, 10, false, true, 0},
		{60, 5, false, false, 3}, {60, 8, true, false, 62}, {60, 70, true, true, 0},
	} {
		pause, kill, wait := schedule{PauseAt: 8, KillAt: 10, MaxSuspend: c.maxSuspend}.at(c.now)
		if pause != c.pause || kill != c.kill || wait != c.wait {
			t.Errorf("%+v: got %t, %t, %d", c, pause, kill, wait)
		}
	}
}
