//go:build linux

package supervise

import (
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// orphan starts a supervisor whose command has a child that ignores TERM, and
// returns it with the child's process id.
func orphan(t *testing.T, lease string) (supervisor *os.Process, grandchild int) {
	t.Helper()
	c := command("supervisor", "LEASE="+lease)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out := lines(t, c)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Process.Kill()
		c.Wait()
	})
	if !out.Scan() {
		t.Fatal("the command did not start")
	}
	pid, err := strconv.Atoi(out.Text())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if alive(pid) {
			syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	return c.Process, pid
}

func guardOf(t *testing.T, grandchild int) process {
	t.Helper()
	p, _ := readProcess(grandchild)
	p, _ = readProcess(p.parent)
	p, ok := readProcess(p.parent)
	if !ok {
		t.Fatal("the job has already exited")
	}
	return p
}

func alive(pid int) bool {
	p, ok := readProcess(pid)
	return ok && !p.exited
}

func await(t *testing.T, event string, done func() bool) {
	t.Helper()
	for timeout := time.After(time.Minute); !done(); {
		select {
		case <-time.After(5 * time.Millisecond):
		case <-timeout:
			t.Fatalf("timed out waiting for %s", event)
		}
	}
}

// The job and the guard exit long before the lease ends, whichever part of the supervision is killed.
func TestDiesWithItsSupervisor(t *testing.T) {
	for _, victim := range []string{"supervisor", "group", "guard"} {
		t.Run(victim, func(t *testing.T) {
			supervisor, pid := orphan(t, "1h")
			guard := guardOf(t, pid).pid
			targets := map[string]int{"supervisor": supervisor.Pid, "group": -supervisor.Pid, "guard": guard}
			if err := syscall.Kill(targets[victim], syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			await(t, "all processes to exit", func() bool {
				return !alive(pid) && !alive(guard) && !alive(supervisor.Pid)
			})
		})
	}
}

// The guard enforces the deadline while the supervisor's process group is stopped.
func TestSupervisorStopped(t *testing.T) {
	supervisor, pid := orphan(t, "8s") // the lease also covers the start of all processes
	stopped := time.Now()
	if err := syscall.Kill(-supervisor.Pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	await(t, "the job to exit", func() bool { return !alive(pid) })
	if took := time.Since(stopped); *long && took > 8*time.Second {
		t.Errorf("the job ran for %v with a lease of 8s", took)
	}
}

// No signal that the job sends to its process group reaches the guard, even if it is the job's first action.
func TestGuardLeavesTheGroupBeforeTheJobStarts(t *testing.T) {
	for _, name := range slices.Repeat([]string{"TSTP", "TTIN", "TTOU", "STOP"}, 8) {
		t.Run(name, func(t *testing.T) {
			c := command("script", "SCRIPT=trap '' TSTP TTIN TTOU; echo $PPID; kill -"+name+" 0; exec sleep 600")
			c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
			out := lines(t, c)
			if err := c.Start(); err != nil {
				t.Fatal(err)
			}
			defer c.Wait()
			defer syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
			out.Scan()
			guard, err := strconv.Atoi(out.Text())
			if err != nil {
				t.Fatal(err)
			}
			await(t, "the supervisor to stop", func() bool { return statFields(c.Process.Pid)[0] == "T" })
			if p, ok := readProcess(guard); !ok || p.group == c.Process.Pid {
				t.Fatal("the guard was in the job's process group")
			}
		})
	}
}

// A forced release ends a lease long before its deadline.
func TestCommandDoesNotStartAfterALoss(t *testing.T) {
	l := lease(time.Hour)
	l.lose()
	// An attempt to start this command would return an error.
	if res, err := Run(l, exec.Command("/missing"), Options{}); err != nil || res.Stop != LeaseLost || !res.NotStarted {
		t.Errorf("got %+v, %v", res, err)
	}
}

// A signal to the process group kills a guard that has not yet installed its handlers.
func TestGuardDiesBeforeTheCommandStarts(t *testing.T) {
	killGuard := func(time.Time) {
		for _, p := range processTable() {
			arguments, _ := os.ReadFile("/proc/" + strconv.Itoa(p.pid) + "/cmdline")
			if p.parent == os.Getpid() && strings.HasPrefix(string(arguments), guardName) {
				_ = syscall.Kill(p.pid, syscall.SIGKILL)
			}
		}
	}
	res, err := Run(lease(time.Hour), exec.Command("/missing"), Options{Renewed: killGuard})
	if err != nil || !res.GuardDied || !res.NotStarted {
		t.Errorf("got %+v, %v", res, err)
	}
}

func TestJobMembers(t *testing.T) {
	p := func(pid int, start int64, parent int) process {
		return process{processID: processID{pid, start}, parent: parent}
	}
	j := &job{root: 10, foreign: map[processID]bool{{11, 0}: true}}
	for _, step := range []struct {
		name  string
		table []process
		want  []int
	}{
		{"parents first", []process{p(5, 1, 20), p(10, 0, 1), p(20, 1, 10), p(30, 1, 1)}, []int{20, 5}},
		{"orphan with a new child", []process{p(5, 1, 1), p(6, 2, 5)}, []int{5, 6}},
		{"reused PID", []process{p(5, 3, 1), p(6, 2, 1)}, []int{6}},
		{"child that predates the job", []process{p(11, 0, 10), p(12, 4, 11)}, nil},
	} {
		var got []int
		for _, m := range j.members(step.table) {
			got = append(got, m.pid)
		}
		if !slices.Equal(got, step.want) {
			t.Errorf("%s: got %v, want %v", step.name, got, step.want)
		}
	}
}

// Run does not return while a descendant of a crashed command is running.
func TestCrashedCommandLeavesNoWork(t *testing.T) {
	cmd := exec.Command("/bin/sh", "-c", "setsid sleep 600 & echo $!; kill -9 $$")
	out := lines(t, cmd)
	res, err := Run(lease(time.Hour), cmd, Options{})
	if err != nil || res.Code != 128+9 || res.Stop != NotStopped {
		t.Errorf("got %+v, %v", res, err)
	}
	out.Scan()
	if pid, _ := strconv.Atoi(out.Text()); alive(pid) {
		syscall.Kill(pid, syscall.SIGKILL)
		t.Error("the descendant is still running")
	}
}

// Background processes of a command that exits normally finish their work under the lease. A long wait is reported.
func TestBackgroundProcessesKeepTheLease(t *testing.T) {
	for _, c := range []struct {
		script   string
		grace    time.Duration
		messages int
	}{
		{"(sleep 1; : >done) &", 0, 1},
		{"setsid sh -c 'sleep 0.5; : >done' &", time.Minute, 0},
		{": >done & wait", time.Minute, 0},
	} {
		cmd := exec.Command("/bin/sh", "-c", c.script+"\nexit 3")
		cmd.Dir = t.TempDir()
		messages := 0
		res, err := Run(lease(time.Hour), cmd, Options{Grace: c.grace, Logf: func(string, ...any) { messages++ }})
		if err != nil || res.Code != 3 || res.Stop != NotStopped || messages != c.messages {
			t.Errorf("%s: got %+v, %v, and %d messages", c.script, res, err, messages)
		}
		if _, err := os.Stat(cmd.Dir + "/done"); err != nil {
			t.Errorf("%s: Run returned before the work was done: %v", c.script, err)
		}
	}
}

// A job whose background processes were stopped has not succeeded, although its command has.
func TestBackgroundProcessesAreStopped(t *testing.T) {
	for _, c := range []struct {
		signal syscall.Signal // 0 for a loss
		code   int
		stop   Stop
	}{{0, 0, LeaseLost}, {syscall.SIGTERM, 128 + 15, NotStopped}, {syscall.SIGINT, 128 + 2, NotStopped}} {
		cmd := exec.Command("/bin/sh", "-c", "sleep 600 & echo $!") // the shell makes sleep ignore INT
		out, l, signals := lines(t, cmd), lease(time.Hour), make(chan os.Signal, 1)
		stop := sync.OnceFunc(func() {
			if c.signal == 0 {
				l.lose()
			} else {
				signals <- c.signal
			}
		})
		res, err := Run(l, cmd, Options{Signals: signals, MaxHold: time.Minute, Logf: func(string, ...any) { stop() }})
		if err != nil || res.Code != c.code || res.Stop != c.stop {
			t.Errorf("%v: got %+v, %v", c.signal, res, err)
		}
		out.Scan()
		if pid, _ := strconv.Atoi(out.Text()); alive(pid) {
			syscall.Kill(pid, syscall.SIGKILL)
			t.Errorf("%v: the background process is still running", c.signal)
		}
	}
}

func TestAllowDaemons(t *testing.T) {
	cmd := exec.Command("/bin/sh", "-c", "sleep 600 & echo $!")
	out := lines(t, cmd)
	res, err := Run(lease(time.Hour), cmd, Options{AllowDaemons: true, MaxHold: time.Minute, Logf: t.Errorf})
	if err != nil || res.Code != 0 || res.Stop != NotStopped {
		t.Errorf("got %+v, %v", res, err)
	}
	out.Scan()
	if pid, _ := strconv.Atoi(out.Text()); alive(pid) {
		syscall.Kill(pid, syscall.SIGKILL)
	} else {
		t.Error("the daemon was killed")
	}
}

// The arguments arrive unchanged, even beyond the size of the socket buffer, and are absent from the guard's own.
func TestGuardHidesCommandLine(t *testing.T) {
	large := strings.Repeat("x", 100<<10)
	cmd := exec.Command("/bin/sh", "-c", `echo "$0,$1,${#4}"; head -c 200 /proc/$PPID/cmdline; echo`,
		"backup\xff", "", large, large, large)
	out := lines(t, cmd)
	if _, err := Run(lease(time.Hour), cmd, Options{MaxHold: time.Minute}); err != nil {
		t.Fatal(err)
	}
	out.Scan()
	if out.Text() != "backup\xff,,102400" {
		t.Errorf("the command received %q", out.Text())
	}
	out.Scan()
	if !strings.HasPrefix(out.Text(), guardName) || strings.Contains(out.Text(), "backup") {
		t.Errorf("the guard's command line is %q", out.Text())
	}
}

func TestProcessForkedAfterTERMIsTerminated(t *testing.T) {
	cmd := exec.Command("/bin/sh", "-c", `trap 'trap - TERM; sleep 600 & exit' TERM; echo; while :; do sleep 0.1; done`)
	out, signals := lines(t, cmd), make(chan os.Signal, 1)
	go func() { out.Scan(); signals <- syscall.SIGTERM }()
	res, err := Run(lease(time.Hour), cmd, Options{Signals: signals, MaxHold: 30 * time.Second})
	if err != nil || res.Stop != NotStopped {
		t.Errorf("got %+v, %v", res, err)
	}
}

func TestRejectsProcOfAnotherNamespace(t *testing.T) {
	cmd := command("try")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID}
	out, err := cmd.Output()
	if cmd.Process == nil {
		t.Skipf("cannot create a PID namespace: %v", err)
	}
	if !strings.Contains(string(out), "another PID namespace") {
		t.Errorf("got %q, %v", out, err)
	}
}
