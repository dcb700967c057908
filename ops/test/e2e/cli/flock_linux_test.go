//go:build system

package cli

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// shellScripts are the programs that shell scenarios run. They record observations in the file "out" and
// synchronize with the test through other files.
var shellScripts = map[string]string{
	"await":    `until [ -e "$1" ]; do sleep 0.02; done`,
	"job":      `: >ready; await go; echo finished >>out`,
	"asker":    `: >ready; read -r line </dev/tty; echo "read $line" >>out`,
	"pager":    `await ready; stty -echo </dev/tty; read -r key </dev/tty; echo "key $key" >>out; : >go; cat`,
	"worker":   `trap ': >stopping; await go; echo cleaned >>out; exit' TERM; : >ready; while :; do sleep 0.02; done`,
	"stubborn": `trap '' TERM; echo $$ >pid; : >ready; exec sleep 600`,
	"check":    `if kill -0 $(cat pid); then echo running; else echo stopped; fi >>out`,
	// "counter" records each signal that it receives. It blocks in a shell builtin, so that its trap runs at
	// once and a duplicate signal is not coalesced.
	"counter": `trap "echo $1 >>out; : >caught" $1; : >ready & (trap '' $1; : >armed; await go; sleep 0.2) &
		until wait; do :; done; : >counted`,
	// "manager" records a signal and then waits for its task, which dies of any signal that reaches it.
	"manager": `trap "echo $1 >>out; : >caught" $1; env --default-signal job & wait; wait`,
}

// shell is an interactive bash on a pseudo-terminal. In it, $L is a command prefix that takes a lock, $TRY succeeds
// if that lock is free, and $M is `mortise lock run` for that lock, to be followed by flags, -- and a command.
type shell struct {
	t   *testing.T
	dir string
	pty *os.File
}

func startShell(t *testing.T, tool string) *shell {
	t.Helper()
	s := &shell{t: t, dir: t.TempDir()}
	for name, text := range shellScripts {
		syscall.ForkLock.RLock() // a concurrent fork would keep the file open and cause ETXTBSY
		err := os.WriteFile(filepath.Join(s.dir, name), []byte("#!/bin/sh\n"+text+"\n"), 0o700)
		syscall.ForkLock.RUnlock()
		s.check(err)
	}
	s.check(os.Symlink(cluster.Binary, filepath.Join(s.dir, "mortise")))
	var err error
	s.pty, err = os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY|syscall.O_NONBLOCK, 0)
	s.check(err)
	s.check(unix.IoctlSetPointerInt(int(s.pty.Fd()), unix.TIOCSPTLCK, 0))
	n, err := unix.IoctlGetInt(int(s.pty.Fd()), unix.TIOCGPTN)
	s.check(err)
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|syscall.O_NOCTTY, 0)
	s.check(err)
	defer tty.Close()

	// Under nohup or in the background, the test inherits ignored signals. env(1) restores their default
	// actions.
	cmd := exec.Command("env", "--default-signal", "bash", "--norc", "--noediting", "-i")
	cmd.Env = []string{"PATH=" + s.dir + ":/usr/bin:/bin", "TMPDIR=" + s.dir, "HISTFILE=", "PS1=$ "}
	// bash creates the file "prompt" when it regains the terminal. A scenario waits for that with "@prompt",
	// so that the previous job cannot read the next command.
	cmd.Env = append(cmd.Env, "PROMPT_COMMAND=[ -e ready ] && : >prompt")
	switch tool {
	case "none":
	case "flock":
		cmd.Env = append(cmd.Env, "L=flock lock", "TRY=flock -n lock true")
	default:
		m := "mortise lock run --ttl 2m " + s.dir
		cmd.Env = append(cmd.Env, "M="+m, "L="+m+" --", "TRY="+m+" --try -E 1 -- true")
		cmd.Env = append(cmd.Env, e2e.Shared.Use(t).Env()...)
	}
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = s.dir, tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	s.check(cmd.Start())
	screen := make(chan []byte, 1)
	go func() {
		text, _ := io.ReadAll(s.pty)
		screen <- text
	}()
	t.Cleanup(func() {
		s.killAll()
		_ = cmd.Wait()
		s.pty.Close()
		if t.Failed() {
			t.Logf("terminal:\n%s", <-screen)
		}
	})
	return s
}

func (s *shell) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// killAll kills the shell and its descendants, which it recognizes by their private working directory.
func (s *shell) killAll() {
	dir, _ := filepath.EvalSymlinks(s.dir)
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	for _, link := range links {
		if target, err := os.Readlink(link); err == nil && target == dir {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(link)))
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// shellScenario is a terminal session and the words that it must write to the file "out". Each line of steps is typed
// into the terminal, except: "^C" sends a control character, "@name" waits for a file, "+name" creates one, and
// "HANGUP" closes the terminal.
type shellScenario struct{ name, steps, want string }

func (s *shell) run(c shellScenario) {
	s.t.Helper()
	if !strings.Contains(c.steps, "HANGUP") {
		c.steps += "\n: >end\n@end"
	}
	for step := range strings.Lines(c.steps) {
		var err error
		switch step = strings.TrimSpace(step); {
		case step == "HANGUP":
			err = s.pty.Close()
		case step[0] == '^':
			_, err = s.pty.Write([]byte{step[1] & 0x1f})
		case step[0] == '+':
			err = os.WriteFile(filepath.Join(s.dir, step[1:]), nil, 0o600)
		case step[0] == '@':
			cluster.Eventually(s.t, 40*time.Second, step, func() error {
				_, err := os.Stat(filepath.Join(s.dir, step[1:]))
				return err
			})
		default:
			// Start with an expendable space: a job that has been signalled but not yet scheduled can still
			// consume one byte of input.
			_, err = s.pty.WriteString(" " + step + "\n")
		}
		s.check(err)
	}
	if got := strings.Join(strings.Fields(cluster.Tail(filepath.Join(s.dir, "out"), 4096)), " "); got != c.want {
		s.t.Errorf("got %q, want %q", got, c.want)
	}
}

const (
	recordStatus = "\necho $? >>out"
	recordLock   = "\nif $TRY; then echo free; else echo held; fi >>out"
)

func flockScenarios() []shellScenario {
	all := []shellScenario{
		{"exit status", `$L sh -c 'exit 7'` + recordStatus + recordLock, "7 free"},
		{"killed command", `$L sh -c 'kill -9 $$'` + recordStatus + recordLock, "137 free"},
		{"filter", `echo a | $L tr a b | cat >>out`, "b"},
		{"reader exits", `set -o pipefail; $L yes | head -1 >>out` + recordStatus + recordLock, "y 141 free"},
		{"descriptors", `$L sh -c 'echo a >&3; cat $0 >&4' <(echo b) 3>>out 4>>out`, "a b"},
		{"no shebang", `echo 'echo $1 >>out' >plain; chmod +x plain; $L ./plain a`, "a"},
		{"pager", "$L job | pager\n@ready\nq" + recordStatus, "key q finished 0"},
		{"script keeps the terminal", "sh -c '$L job </dev/tty & pager </dev/null; wait'\n@ready\nq", "key q finished"},
		{"nohup", "nohup $L job &\n@ready\nkill -HUP $! %1; sleep 0.2; : >go; wait $!" + recordStatus, "finished 0"},
		{"nohup and hangup", "nohup $L sh -c 'job; : >end'\n@ready\nHANGUP\n+go\n@end", "finished"},
		{"Ctrl-C spares a script's background job", `sh -c '$L job & wait'
			@ready
			^C
			sleep 0.2; : >go; $L true`, "finished"},
		{"background read", "$L asker & wait $!" + recordStatus + "; fg\n@out\nhi", "149 read hi"},
		{"Ctrl-Z and bg", "$L asker\n@ready\n^Z\n@prompt\nbg; wait %1" + recordStatus + "; fg\nhi", "149 read hi"},
		{"Ctrl-C while waiting", `$L job &
			@ready
			bash -c '(sleep 0.3; : >waiting) & $L true; echo continued >>out'
			@waiting
			^C` + recordStatus, "130"},
		{"lock outlasts cleanup", `$L sh -c 'worker; true' &
			@ready
			kill %1; await stopping; sleep 0.3` + recordLock + "\n: >go; $L echo next >>out", "held cleaned next"},
		{"lock outlasts a background process", `$L sh -c 'job &' &
			@ready
			sleep 0.5` + recordLock + "\n: >go; $L echo next >>out", "held finished next"},
		{"Ctrl-C arrives once", "$L counter INT\n@ready\n@armed\n^C\n@caught\n+go\n@counted", "INT"},
		{"quit key arrives once", "ulimit -c 0; $L counter QUIT\n@ready\n@armed\n^\\\n@caught\n+go\n@counted", "QUIT"},
	}
	for _, sig := range []string{"HUP", "INT", "TERM", "USR1"} {
		steps := fmt.Sprintf("$L counter %s &\n@ready\n@armed\nkill -%[1]s %%1\n@caught\n+go\n@counted", sig)
		all = append(all, shellScenario{"group " + sig + " arrives once", steps, sig})
	}
	callers := [][2]string{{"prompt", "%s"}, {"bash", "bash -c '%s; exit 0'"}, {"sh", "sh -c '%s; exit 0'"}}
	for _, caller := range callers {
		for _, pipes := range [][2]string{
			{"terminal", "$L asker"}, {"piped input", "yes | $L asker"}, {"piped output", "$L asker 2>&1 | cat"},
		} {
			name, start := caller[0]+"/"+pipes[0], fmt.Sprintf(caller[1], pipes[1])+"\n@ready\n"
			all = append(all,
				shellScenario{name + "/read", start + "hi" + recordStatus + recordLock, "read hi 0 free"},
				shellScenario{name + "/Ctrl-C", start + "^C\n@prompt" + recordStatus + "; $L echo next >>out",
					"130 next"},
				shellScenario{name + "/Ctrl-Z", start + "^Z\n@prompt" + recordStatus + recordLock +
					"\nfg\nhi" + recordStatus, "148 held read hi 0"})
		}
	}
	return all
}

// TestLockRunMatchesFlock runs each scenario under flock(1) and under lock run and expects the same observations.
func TestLockRunMatchesFlock(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	for _, c := range flockScenarios() {
		for _, tool := range []string{"flock", "mortise"} {
			t.Run(tool+"/"+c.name, func(t *testing.T) { startShell(t, tool).run(c) })
		}
	}
}

// TestLockRunMatchesBareCommand signals a command by its PID, with and without lock run, and expects the same
// observations. flock(1) is no model for that, because it forwards nothing.
func TestLockRunMatchesBareCommand(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	for _, sig := range []string{"HUP", "INT", "QUIT", "TERM", "USR1", "USR2"} {
		steps := fmt.Sprintf("ulimit -c 0; $L manager %s &\n@ready\nkill -%[1]s $!; await caught; : >go; wait $!", sig)
		c := shellScenario{sig, steps + recordStatus, sig + " finished 0"}
		for _, tool := range []string{"none", "mortise"} {
			t.Run(tool+"/"+c.name, func(t *testing.T) { startShell(t, tool).run(c) })
		}
	}
}

// TestLockRunAsInit runs lock run as PID 1, as in a container. That process cannot die of its own signal, and the ID of
// its process group is 0 if the group's leader is outside the PID namespace.
func TestLockRunAsInit(t *testing.T) {
	const unshare = "unshare --map-root-user --pid --fork --mount-proc "
	if out, err := exec.Command("sh", "-c", unshare+"true").CombinedOutput(); err != nil {
		t.Skipf("cannot create a PID namespace: %v: %s", err, out)
	}
	e2e.ParallelUnlessLong(t)
	for _, c := range []shellScenario{
		{"TERM", `$L sh -c '(await ready; kill 1) & exec manager TERM' &
			@caught` + recordLock + "\n: >go; wait $!" + recordStatus + recordLock, "TERM held finished 0 free"},
		{"TERM with an orphan", `$M --grace 0s -- sh -c '(await ready; kill 1) & worker; true' &
			@stopping` + recordLock + "\n: >go; wait $!" + recordStatus, "held cleaned 143"},
		{"INT", `$L sh -c '(await ready; kill -INT 1) & exec stubborn'` + recordStatus + recordLock, "130 free"},
		{"Ctrl-C arrives once", "$L counter INT\n@ready\n@armed\n^C\n@caught\n+go\n@counted", "INT"},
	} {
		c.steps = unshare + c.steps
		t.Run(c.name, func(t *testing.T) { startShell(t, "mortise").run(c) })
	}
}

// TestLockRunStopsAllWork tests behaviour that flock(1) lacks: forwarded signals and leases.
func TestLockRunStopsAllWork(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	const (
		slowStop = " &\n@ready\nkill $!; await stopping; sleep 0.3" + recordLock + "\n: >go; wait $!" + recordStatus
		revoke   = " &\n@ready\nmortise lock release --force --yes --reason test $TMPDIR; wait $!" + recordStatus
	)
	for _, c := range []shellScenario{
		{"TERM with a slow worker", `$M --grace 0s -- sh -c 'worker; true'` + slowStop, "held cleaned 143"},
		{"TERM with a worker in another session", `$L sh -c 'setsid worker; true'` + slowStop, "held cleaned 143"},
		{"TERM to nested runs", "$L mortise lock run $TMPDIR/inner -- manager TERM &\n@ready\nkill $!; await caught" +
			recordLock + "\n: >go; wait $!" + recordStatus, "TERM held finished 0"},
		{"TERM with a task that outlasts the TTL", "$M --ttl 6s -- manager TERM &\n@ready\nkill $!; sleep 7" +
			recordLock + "\n: >go; wait $!" + recordStatus, "TERM held finished 0"},
		{"--max-hold with a manager", "$M --max-hold 5s --grace 30s -- manager TERM &\n@caught\n: >go; wait $!" +
			recordStatus, "TERM finished 80"},
		{"lost lock with a script that traps TERM", "+go\n$L sh -c 'trap : TERM; worker; true'" + revoke, "cleaned 80"},
		{"--allow-daemons", `$M --allow-daemons -- sh -c 'stubborn & await ready'` + recordStatus + recordLock +
			"; check", "0 free running"},
		{"Ctrl-C after the command has exited", "+go\n$M --grace 0.1s -- sh -c '(sleep 1; exec worker) &'\n@ready\n^C" +
			recordStatus, "cleaned 130"},
		{"lost lock with another group", `$M --grace 0.1s -- sh -c 'timeout 600 stubborn; true'` + revoke + "; check",
			"80 stopped"},
		{"lost lock with a daemon", `$M --grace 0.1s -- sh -c '(setsid stubborn &); sleep 600'` + revoke + "; check",
			"80 stopped"},
		{"Ctrl-Z past the deadline", `$M --ttl 6s -- sh -c 'setsid stubborn; true'
			@ready
			^Z
			$L true; while kill -0 $(cat pid); do sleep 0.02; done; fg` + recordStatus, "80"},
		// The pause begins 9 s after the last renewal, and the lock passes to the next holder 3 s later.
		{"fg after the loss of a paused job", `$M --ttl 12s --grace 3s --max-suspend 1m -- sh -c ': >ready
				while [ ! -e go ]; do :; done; echo ran >>out'
			@ready
			^Z
			$L true; : >go; fg` + recordStatus, "80"},
		{"Ctrl-C with a background worker", "+go\n$M --grace 0.1s -- sh -c 'worker & wait'\n@ready\n^C" + recordStatus,
			"cleaned 130"},
		{"Ctrl-C with a command in its own group", "$L timeout 600 stubborn\n@ready\n^C" + recordStatus, "130"},
		{"INT to mortise in the foreground", `(await ready; kill -INT $(cat supervisor)) &
			sh -c 'echo $$ >supervisor; exec $L stubborn'` + recordStatus, "130"},
		{"closed stderr", `set -o pipefail; $M --max-hold 0.3s -- sleep 600 2>&1 | :` + recordStatus + recordLock,
			"80 free"},
		{"full stderr", `$M --max-hold 1s -- sh -c ': >ready; exec cat /dev/zero' 2>&1 | sleep 600 &
			@ready
			$L echo next >>out`, "next"},
		{"lock hold with closed stdout", `(await go; mortise lock hold --ttl 2m $TMPDIR) | (exec <&-; : >go)` +
			recordLock, "free"},
		{"lock hold under nohup", `nohup mortise lock hold $TMPDIR </dev/null >grant &
			until grep -q token grant; do sleep 0.02; done; kill -HUP $!; sleep 0.2` + recordLock, "held"},
	} {
		t.Run(c.name, func(t *testing.T) { startShell(t, "mortise").run(c) })
	}
}
