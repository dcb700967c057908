package supervise

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/proto/bootclock"
)

// ErrSuspended is the error of a Lease whose deadline has passed, but that may become valid again.
var ErrSuspended = errors.New("the lock was suspended")

// Lease is the lock lease under which the command runs.
type Lease interface {
	// Deadline returns the time until which the lease is guaranteed. Renewals extend it.
	Deadline() time.Time
	// Err checks the clock and returns nil while the lease is valid. Every error except ErrSuspended is final.
	Err() error
	// Lost is closed when Err first returns an error.
	Lost() <-chan struct{}
	// Denial returns the error with which the server denies renewals, or nil.
	Denial() error
}

const (
	// killLead is how long before the deadline KILL is sent, to give the kernel time to terminate the
	// processes.
	killLead = 50 * time.Millisecond
	// pollInterval is the interval between lease checks. A single long timer would fire late after a host suspend.
	pollInterval = 100 * time.Millisecond
	// renewalStep is the smallest deadline change that counts as a renewal rather than clock jitter.
	renewalStep = 10 * time.Millisecond
	// scanCost is added to killLead for each process on the host, up to maxScanCost, because KILL follows a scan of
	// the process table.
	scanCost    = 30 * time.Microsecond
	maxScanCost = 300 * time.Millisecond
	// guardDelay postpones the guard process's KILL, which is only a backup, past the supervisor's.
	guardDelay = killLead / 2
)

// Options configures Run.
type Options struct {
	// Grace is the time between TERM and KILL.
	Grace time.Duration
	// MaxHold stops the command after this time even if the lease is valid. Zero means no limit.
	MaxHold time.Duration
	// MaxSuspend, if positive, pauses the job instead of stopping it when the deadline approaches, for at most this
	// time after the deadline. See CheckPause.
	MaxSuspend time.Duration
	// AllowDaemons makes Run return when the command has exited on its own, even if its descendants are running.
	AllowDaemons bool
	// Signals are forwarded to the command.
	Signals <-chan os.Signal
	// Renewed, if not nil, is called with the initial deadline and after each renewal.
	Renewed func(time.Time)
	// TempFile, if not empty, is removed when Run returns. If this process is killed, the guard process removes it.
	TempFile string
	// Logf, if not nil, prints a message for the user. It must not block.
	Logf func(format string, args ...any)
}

// Stop is the reason why the supervisor stopped the command.
type Stop int

// Reasons to stop a command.
const (
	// NotStopped: the command exited on its own.
	NotStopped Stop = iota
	// LeaseEnding: the deadline was approaching without a renewal.
	LeaseEnding
	// LeaseLost: the lease expired or was revoked.
	LeaseLost
	// HeldTooLong: Options.MaxHold elapsed.
	HeldTooLong
)

func (s Stop) String() string {
	return [...]string{
		"not stopped", "the lease was not renewed in time", "the lock was lost", "--max-hold exceeded",
	}[s]
}

// Result describes how the command ended.
type Result struct {
	// Code is the command's status, or 128 + n if signal n killed it. If the command has succeeded, and signal n has
	// then interrupted its background processes, it is 128 + n too.
	Code int
	Stop Stop
	// NotStarted means that a signal or the end of the lease came before the command was executed.
	NotStarted bool
	// GuardDied means that the job was killed because its guard process had died.
	GuardDied bool
	// Cause is the lease's error, if the lease has ended, or else the denial of its renewals.
	Cause error
}

// StartError reports that the command was not found or could not be executed.
type StartError struct {
	NotFound bool
	Err      error
}

func (e *StartError) Error() string { return e.Err.Error() }
func (e *StartError) Unwrap() error { return e.Err }

// Find looks the command up as a shell would.
func Find(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err == nil || errors.Is(err, exec.ErrDot) {
		return path, nil
	}
	return "", &StartError{
		errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist),
		fmt.Errorf("command %s: %w", name, errors.Unwrap(err)),
	}
}

// Run runs the command that cmd describes and returns when the lock may be released; see the package comment. The
// error is a *StartError if the command could not be executed. cmd's files must be *os.File or nil.
//
// Until Run returns, the calling process is a child subreaper and must not start other processes.
func Run(lease Lease, cmd *exec.Cmd, o Options) (Result, error) {
	if o.Logf == nil {
		o.Logf = func(string, ...any) {}
	}
	if o.Renewed == nil {
		o.Renewed = func(time.Time) {}
	}
	if o.TempFile != "" {
		defer os.Remove(o.TempFile)
	}
	if err := checkPIDNamespace(); err != nil {
		return Result{}, fmt.Errorf("cannot track the command: %w", err)
	}
	table := processTable()
	if len(table) == 0 {
		return Result{}, errors.New("cannot track the command: the process table (/proc on Linux) is not readable")
	}
	r := &runner{lease: lease, o: o, lead: killLead + min(maxScanCost, time.Duration(len(table))*scanCost)}
	r.job = newJob()
	for _, p := range table {
		r.job.foreign[p.processID] = true
	}
	err := setSubreaper(true) // so that this process adopts the job if the guard dies
	if err != nil {
		return Result{}, fmt.Errorf("cannot track the command: becoming a child subreaper: %w", err)
	}
	defer func() { _ = setSubreaper(false) }()
	// Start the guard before the witness. The supervisor does not forward signals that the witness saw, so
	// the guard must be there to catch any that arrive before the command exists.
	r.guard, err = startGuard(cmd)
	if err != nil {
		return Result{}, fmt.Errorf("starting the guard process: %w", err)
	}
	defer r.guard.stop()
	r.witness, err = startWitness()
	if err != nil {
		return Result{}, fmt.Errorf("starting the witness process: %w", err)
	}
	defer r.witness.stop()
	r.witness.take(0) // returns once the witness has installed its signal handlers

	if err := lease.Err(); err != nil {
		return Result{Code: 128 + int(syscall.SIGKILL), Stop: LeaseLost, NotStarted: true, Cause: err}, nil
	}
	r.start()
	r.wait()
	if err := r.state.StartError; err != 0 {
		return Result{}, &StartError{errors.Is(err, os.ErrNotExist), fmt.Errorf("command %s: %w", cmd.Path, err)}
	}
	res := Result{Code: r.state.Status.ExitStatus(), Stop: r.stop, GuardDied: r.unguarded, Cause: lease.Err()}
	res.NotStarted = r.state.NotStarted
	if r.state.Status.Signaled() {
		res.Code = 128 + int(r.state.Status.Signal())
	} else if res.Code == 0 && r.lateInterrupt != 0 {
		res.Code = 128 + int(r.lateInterrupt)
	}
	switch {
	case res.Stop == NotStopped && res.Cause != nil:
		// The lease ended at about the time the command exited, so its last actions may have been
		// unprotected.
		res.Stop = LeaseLost
	case res.Stop == NotStopped && r.state.Expired:
		res.Stop = LeaseEnding
	}
	if res.Stop != NotStopped && res.Cause == nil {
		res.Cause = lease.Denial()
	}
	return res, nil
}

type runner struct {
	lease   Lease
	o       Options
	guard   *guard
	witness *witness
	job     job
	state   jobState
	// lead is how long before the deadline KILL is sent.
	lead     time.Duration
	deadline time.Time
	received signalSet
	// background is set if the command has exited on its own, and its descendants may finish their work.
	background bool
	// lateInterrupt is the signal that has interrupted that work.
	lateInterrupt syscall.Signal
	stop          Stop
	// killAt is when KILL is due. It is zero until the supervisor begins to stop the job.
	killAt time.Time
	killed bool
	// unguarded is set if the guard has died.
	unguarded bool
}

// start has the guard start the command and waits until its process exists.
func (r *runner) start() {
	r.deadline = r.lease.Deadline()
	if left := time.Until(r.deadline); left < r.o.Grace {
		r.o.Logf("only %v of the lease remains, less than the grace period of %v; the command may be stopped "+
			"immediately",
			left.Round(time.Millisecond), r.o.Grace)
	}
	r.publishDeadline()
	if state, ok := <-r.guard.states; ok {
		r.setState(state)
	} else {
		r.guardDied()
		r.state.NotStarted = true
	}
	r.job.root, r.job.command = r.guard.cmd.Process.Pid, r.state.PID
}

func (r *runner) publishDeadline() {
	r.o.Renewed(r.deadline)
	deadline := bootclock.Now() + time.Until(r.deadline)
	r.guard.schedule(schedule{
		KillAt: deadline - r.lead + guardDelay, Grace: r.o.Grace,
		PauseAt: deadline - r.notice(), MaxSuspend: r.o.MaxSuspend, TempFile: []byte(r.o.TempFile),
	})
}

// wait returns when all processes of the job have exited, or earlier with Options.AllowDaemons.
func (r *runner) wait() {
	var tooLong, lingering, lingeredForGrace, rescan <-chan time.Time
	if r.o.MaxHold > 0 {
		tooLong = time.After(r.o.MaxHold)
	}
	for lost := r.lease.Lost(); !r.state.Done; {
		r.check()
		if r.state.Exited && lingering == nil {
			lingering = time.After(pollInterval) // time for the rest of a pipeline to exit
		}
		select {
		case state, ok := <-r.guard.states:
			if !ok {
				r.guardDied()
				return
			}
			r.setState(state)
		case s := <-r.o.Signals:
			if n, ok := s.(syscall.Signal); ok {
				r.forward(n)
				if r.background && interrupts&(1<<n) != 0 {
					r.background, r.lateInterrupt, lingeredForGrace = false, n, time.After(r.o.Grace)
				}
			}
		case <-lingering:
			r.background = r.undisturbed()
			if r.background && r.o.AllowDaemons {
				return
			}
			lingeredForGrace = time.After(r.o.Grace)
		case <-lingeredForGrace:
			switch {
			case r.stop != NotStopped:
			case r.background:
				r.o.Logf("the command exited; holding the lock until its background processes exit (PIDs: %v); "+
					"to leave them running without the lock, use --allow-daemons", r.job.orphans())
			default:
				r.o.Logf("the command was interrupted; holding the lock until its remaining processes exit")
				rescan = time.After(0)
			}
		case <-rescan:
			r.job.terminateRemaining()
			rescan = time.After(max(r.o.Grace, pollInterval))
		case <-tooLong:
			r.beginStop(HeldTooLong)
		case <-lost:
			lost = nil
		case <-time.After(r.nextCheck()):
			r.job.track()
		}
	}
}

// setState records a message of the guard.
func (r *runner) setState(state jobState) {
	switch {
	case r.stop != NotStopped:
	case state.PauseError != r.state.PauseError:
		r.o.Logf("cannot pause the command: %s", state.PauseError)
		r.o.MaxSuspend = 0
	case state.Paused && !r.state.Paused:
		r.o.Logf("the lease was not renewed in time: pausing the command for up to %v", r.o.MaxSuspend)
	case !state.Paused && r.state.Paused:
		r.o.Logf("the lease was renewed: continuing the command")
	}
	r.state = state
}

// forward passes a signal on to the job. A paused job must not run in order to exit, so an interrupt kills it.
func (r *runner) forward(s syscall.Signal) {
	r.received |= 1 << s
	r.job.forward(s, r.witness.take(1<<s))
	if interrupts&(1<<s) != 0 && r.pauseIsDue() {
		r.beginStop(LeaseEnding)
	}
}

// undisturbed reports whether the command exited of its own accord. It also queries the witness process, in
// case a signal to the process group has not reached Options.Signals yet.
func (r *runner) undisturbed() bool {
	return r.stop == NotStopped && !r.state.Expired && !r.state.Status.Signaled() &&
		r.received&interrupts == 0 && !r.witness.take(interrupts)
}

// guardDied kills the job, which this process has adopted, and substitutes the guard's status for the command's.
func (r *runner) guardDied() {
	r.guard.stop()
	r.o.Logf("the guard process died (%v): sending KILL to the command", r.guard.cmd.ProcessState)
	r.job.root, r.unguarded = os.Getpid(), true
	for r.job.kill(); r.job.running(); r.job.kill() {
		time.Sleep(pollInterval)
	}
	r.state.Done, r.state.Status = true, r.guard.cmd.ProcessState.Sys().(syscall.WaitStatus)
}

// check refreshes the deadline and sends TERM or KILL when due.
func (r *runner) check() {
	// The lease's clock advances during a host suspend but Go's monotonic clock does not, so a cached
	// deadline would be too late after a resume. Reread it on every check.
	d := r.lease.Deadline()
	err := r.lease.Err()
	// A later deadline continues a paused job, so it counts only if the lease is still valid afterwards.
	if !d.IsZero() && (err == nil || d.Before(r.deadline)) {
		moved := d.Sub(r.deadline).Abs() > renewalStep
		r.deadline = d
		if moved {
			r.publishDeadline()
		}
	}
	switch {
	case err != nil && !errors.Is(err, ErrSuspended):
		r.beginStop(LeaseLost)
	case r.o.MaxSuspend == 0 && !time.Now().Before(r.termAt()):
		r.beginStop(LeaseEnding)
	case r.pauseIsDue(): // only the guard can pause the job, so it must not stay stopped
		_ = r.guard.cmd.Process.Signal(syscall.SIGCONT)
	}
	if r.stop == NotStopped {
		return
	}
	if latest := r.deadline.Add(-r.lead); latest.Before(r.killAt) {
		r.killAt = latest
	}
	if time.Until(r.killAt) > r.lead { // a later scan could delay KILL
		r.job.terminateRemaining()
	}
	if !time.Now().Before(r.killAt) {
		r.job.kill()
		if !r.killed {
			r.o.Logf("sending KILL to the command: it did not exit in time")
		}
		r.killed = true
	}
}

// notice returns how long before the deadline the job is stopped or paused.
func (r *runner) notice() time.Duration { return max(r.o.Grace, r.lead) }

// termAt returns the time at which that happens unless the lease is renewed.
func (r *runner) termAt() time.Time { return r.deadline.Add(-r.notice()) }

// pauseIsDue reports whether the guard's schedule has the job paused.
func (r *runner) pauseIsDue() bool { return r.o.MaxSuspend > 0 && !time.Now().Before(r.termAt()) }

// beginStop stops the command with TERM, once. The following check sends KILL when it is due.
func (r *runner) beginStop(reason Stop) {
	if r.stop != NotStopped {
		if reason == LeaseLost {
			r.stop = LeaseLost
		}
		return
	}
	r.stop = reason
	now := time.Now()
	r.killAt = r.deadline.Add(-r.lead)
	if grace := now.Add(r.o.Grace); reason != LeaseEnding && grace.Before(r.killAt) {
		r.killAt = grace
	}
	text := reason.String()
	if reason == LeaseEnding && r.lease.Denial() != nil {
		text = "the server denies the renewal of the lease"
	}
	if r.pauseIsDue() {
		r.o.Logf("%s: sending KILL to the paused command", text)
		r.killAt, r.killed = now, true
		r.job.kill() // before a renewal can continue it
		return
	}
	if !now.Before(r.killAt) {
		r.o.Logf("%s: the deadline has passed, sending KILL to the command", text)
		r.killed = true
		return
	}
	r.o.Logf("%s: sending TERM to the command, KILL in %v", text, r.killAt.Sub(now).Round(time.Millisecond))
	r.job.terminate(r.killAt.Sub(now))
}

// nextCheck returns the delay until the next check.
func (r *runner) nextCheck() time.Duration {
	at := r.termAt()
	switch {
	case r.killed, r.stop == NotStopped && r.pauseIsDue():
		return pollInterval
	case r.stop != NotStopped:
		at = r.killAt
	}
	return max(0, min(pollInterval, time.Until(at)))
}
