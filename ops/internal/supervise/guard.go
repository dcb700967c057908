package supervise

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/proto/bootclock"
)

// sendTimeout bounds a write to the guard process. A write blocks only if the guard has been suspended for so
// many lease renewals that the socket buffer is full.
const sendTimeout = time.Second

// schedule is the supervisor's message to the guard. The first one starts the command.
type schedule struct {
	KillAt time.Duration // on the clock of package bootclock, which all processes share
	Grace  time.Duration
	// If MaxSuspend is positive, the job is paused from PauseAt, and killed that much later than KillAt.
	PauseAt    time.Duration
	MaxSuspend time.Duration
	// Command is the path followed by argv, in the first message only. It is not passed as arguments to the
	// guard, because `pkill -f` aimed at the command would then match the guard too. It is bytes because JSON
	// strings would corrupt invalid UTF-8.
	Command [][]byte
	// TempFile is Options.TempFile.
	TempFile []byte
}

// at returns what the schedule demands at the given time, and how long that lasts unless the job is to be killed.
func (s schedule) at(now time.Duration) (pause, kill bool, wait time.Duration) {
	if s.MaxSuspend > 0 && now < s.PauseAt {
		return false, false, s.PauseAt - now
	}
	wait = s.KillAt + s.MaxSuspend - now
	return s.MaxSuspend > 0, wait <= 0, wait
}

// jobState is the guard's message to the supervisor, sent on every change.
type jobState struct {
	PID        int           // of the command; 0 if no process was started
	StartError syscall.Errno // the reason why the command was not executed
	NotStarted bool          // the job ended before the attempt to execute the command
	Expired    bool          // the schedule has ended, and the job is being killed
	Paused     bool
	PauseError string // why the job could not be paused; MaxSuspend is ignored from then on
	Exited     bool   // the command exited with Status
	Status     syscall.WaitStatus
	Done       bool // no process of the job remains; this is the last message
}

// receive decodes messages until r ends, then closes the channel.
func receive[T any](r io.Reader) <-chan T {
	c := make(chan T)
	go func() {
		defer close(c)
		for d := json.NewDecoder(r); ; {
			var m T
			if d.Decode(&m) != nil {
				return
			}
			c <- m
		}
	}()
	return c
}

// runGuard starts the command and returns when the whole job has exited. It kills the job when the schedule expires.
// If the supervisor dies, it kills a paused job at once, and sends any other TERM, and KILL after the grace period at
// the latest.
func runGuard(conn *os.File) {
	_ = os.WriteFile("/proc/self/comm", []byte(guardName), 0) // for the pauseProcess of an outer guard
	signals, childExited := notifyForwarded(), make(chan os.Signal, 1)
	signal.Notify(childExited, syscall.SIGCHLD)
	schedules := receive[schedule](conn)
	report := func(s jobState) { _ = json.NewEncoder(conn).Encode(s) } // a dead supervisor is detected on read
	current, ok := <-schedules
	if len(current.TempFile) > 0 {
		defer os.Remove(string(current.TempFile))
	}
	if !ok || bootclock.Now() >= current.KillAt {
		report(jobState{NotStarted: true, Expired: true, Done: true, Status: syscall.WaitStatus(syscall.SIGKILL)})
		return
	}
	launcher, err := startLauncher(current.Command)
	if err != nil {
		errno, _ := errors.AsType[syscall.Errno](err)
		report(jobState{StartError: errno, Done: true})
		return
	}
	// Leave the process group to survive KILL or STOP sent to it. A new group in the same session would prevent the
	// command's group from ever being orphaned, which changes job control.
	_, _ = syscall.Setsid() // fails only for a group leader

	j := newJob()
	j.root, j.command = os.Getpid(), launcher.pid
	// The first report precedes the launch, so a guard that dies without a report has started no command.
	reported := jobState{PID: launcher.pid}
	report(reported)
	for state := reported; ; {
		j.track()
		state.Done = !j.reap(&state) && (hasSubreaper || !j.running())
		wait := j.follow(current, &state)
		if !state.Expired && !state.Paused {
			launcher.launch()
		}
		if state.Exited && !reported.Exited {
			state.NotStarted, state.StartError = launcher.outcome()
		}
		if state != reported {
			report(state)
			reported = state
		}
		if state.Done {
			return
		}
		select {
		case <-time.After(wait):
		case <-childExited:
		case s := <-signals:
			// A signal sent to all of this program's processes also reaches the witness process. The
			// supervisor then assumes that the command's process group has it too, so the guard must forward
			// it.
			j.forward(s.(syscall.Signal), false)
		case next, ok := <-schedules:
			if ok {
				current = next
				break
			}
			schedules = nil
			current.KillAt, current.MaxSuspend = min(current.KillAt, bootclock.Now()+current.Grace), 0
			if state.Paused {
				state.Expired = true
			} else {
				j.terminate(current.KillAt - bootclock.Now())
			}
		}
		// Look for further processes that need TERM, unless the scan could delay KILL.
		if schedules == nil && !state.Expired && current.KillAt-bootclock.Now() > maxScanCost {
			j.terminateRemaining()
		}
	}
}

// follow pauses, resumes or kills the job as the schedule demands, and returns the time until the next call is due.
func (j *job) follow(s schedule, state *jobState) time.Duration {
	if state.PauseError != "" {
		s.MaxSuspend = 0
	}
	pause, kill, wait := s.at(bootclock.Now())
	switch {
	case kill || state.Expired:
		state.Expired = true
		j.kill()
		return pollInterval
	case pause:
		if err := j.pause(); err != nil {
			state.PauseError = err.Error()
			return 0
		}
	default:
		j.resume()
	}
	state.Paused = pause
	return min(pollInterval, wait)
}

// reap collects exited children and stopped threads, records the command's status, and reports whether any child
// remains.
func (j *job) reap(state *jobState) bool {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if pid <= 0 {
			return !errors.Is(err, syscall.ECHILD)
		}
		if !status.Exited() && !status.Signaled() {
			j.stops[pid] = status
			continue
		}
		delete(j.stops, pid)
		if pid == state.PID && !state.Exited {
			state.Exited, state.Status = true, status
		}
	}
}

// guard is the supervisor's handle on the guard process.
type guard struct {
	cmd     *exec.Cmd
	conn    *os.File
	states  <-chan jobState
	command [][]byte // nil once sent
}

func startGuard(c *exec.Cmd) (*guard, error) {
	cmd := &exec.Cmd{Env: c.Env, Dir: c.Dir, Stdin: c.Stdin, Stdout: c.Stdout, Stderr: c.Stderr}
	conn, err := startHelper(cmd, guardName)
	if err != nil {
		return nil, err
	}
	command := [][]byte{[]byte(c.Path)}
	for _, arg := range c.Args {
		command = append(command, []byte(arg))
	}
	return &guard{cmd, conn, receive[jobState](conn), command}, nil
}

func (g *guard) schedule(message schedule) {
	// The first message has no write deadline: a long command line can exceed the socket buffer, and the
	// guard needs all of it to start the command.
	if g.command == nil {
		_ = g.conn.SetWriteDeadline(time.Now().Add(sendTimeout))
	}
	message.Command = g.command
	_ = json.NewEncoder(g.conn).Encode(message) // a dead guard is detected when g.states closes
	g.command = nil
}

// stop kills and reaps the guard, leaving any remaining process of the job running. It is idempotent.
func (g *guard) stop() {
	_ = g.cmd.Process.Kill()
	_ = g.cmd.Wait()
	g.conn.Close()
	for range g.states { // unblock the decoder
	}
}
