package supervise

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// Lease is what the command depends on. A *mortise.Grant is one.
type Lease interface {
	// Deadline is until when the lease is certain; renewals move it later.
	Deadline() time.Time
	// Err compares the clock: nil while the lease is certain.
	Err() error
	// Lost is closed when the lease is over.
	Lost() <-chan struct{}
}

const (
	// killLead is how long before the deadline KILL is sent: what a kernel needs
	// to end a process.
	killLead = 50 * time.Millisecond
	// look is how often the lease is looked at. Timers stand still while a host
	// is suspended, so one long timer would not do.
	look = 100 * time.Millisecond
	// renewalStep tells a renewal from the jitter between two clocks.
	renewalStep = 10 * time.Millisecond
	// scanCost is added to killLead for each process on the host, up to maxScanCost, because KILL follows a scan of
	// the process table.
	scanCost    = 30 * time.Microsecond
	maxScanCost = 300 * time.Millisecond
	// guardDelay is how much later than the supervisor the guard sends KILL.
	guardDelay = killLead / 2
)

// Options are how to run and stop.
type Options struct {
	// Grace is the time between TERM and KILL.
	Grace time.Duration
	// MaxHold ends the command after this time even if the lease goes on; 0:
	// never.
	MaxHold time.Duration
	// Signals are forwarded to the job.
	Signals <-chan os.Signal
	// Renewed is told each new deadline, the first one included; may be nil.
	Renewed func(time.Time)
	// Say tells a person what happens; may be nil. It must not block.
	Say func(format string, args ...any)
}

// Stop says why the command was stopped.
type Stop int

// Reasons to stop a command.
const (
	// NotStopped: it ended by itself.
	NotStopped Stop = iota
	// LeaseEnding: renewals were late and the deadline came near.
	LeaseEnding
	// LeaseLost: the lease was over.
	LeaseLost
	// HeldTooLong: MaxHold.
	HeldTooLong
)

func (s Stop) String() string {
	return [...]string{"ended by itself", "the lease was not renewed in time", "the lock was lost", "--max-hold ran out"}[s]
}

// Result is how it ended.
type Result struct {
	// Code is the command's status, or 128 + n if signal n killed it.
	Code int
	Stop Stop
	// Cause is the lease's error when it is over.
	Cause error
}

// StartError: the command did not begin. NotFound or the other reason.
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
	return "", &StartError{errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist), fmt.Errorf("command %s: %w", name, errors.Unwrap(err))}
}

// Run runs the command that cmd describes and returns when the lock may be released; see the package comment. The
// error is a *StartError if the command could not be executed. cmd's files must be *os.File or nil.
//
// Until Run returns, the calling process is a child subreaper and must not start other processes.
func Run(lease Lease, cmd *exec.Cmd, o Options) (Result, error) {
	if o.Say == nil {
		o.Say = func(string, ...any) {}
	}
	if o.Renewed == nil {
		o.Renewed = func(time.Time) {}
	}
	if err := checkPIDNamespace(); err != nil {
		return Result{}, fmt.Errorf("cannot track the command: %w", err)
	}
	table := processTable()
	if len(table) == 0 {
		return Result{}, errors.New("cannot track the command: the process table (/proc on Linux) is not readable")
	}
	r := &runner{lease: lease, o: o, lead: killLead + min(maxScanCost, time.Duration(len(table))*scanCost)}
	r.job.foreign = map[processID]bool{}
	for _, p := range table {
		r.job.foreign[p.processID] = true
	}
	err := setSubreaper(true) // for guardDied
	if err != nil {
		return Result{}, fmt.Errorf("cannot track the command: becoming a child subreaper: %w", err)
	}
	defer setSubreaper(false)
	// The guard starts first, so it receives every group signal that the witness sees before the command exists.
	if r.guard, err = startGuard(cmd); err != nil {
		return Result{}, fmt.Errorf("starting the guard process: %w", err)
	}
	defer r.guard.stop()
	if r.witness, err = startWitness(); err != nil {
		return Result{}, fmt.Errorf("starting the witness process: %w", err)
	}
	defer r.witness.stop()
	r.witness.take(0) // wait for its signal handlers

	r.start()
	if err := r.state.StartError; err != 0 {
		return Result{}, &StartError{errors.Is(err, os.ErrNotExist), fmt.Errorf("command %s: %w", cmd.Path, err)}
	}
	r.wait()
	res := Result{Code: r.state.Status.ExitStatus(), Stop: r.stop, Cause: lease.Err()}
	if r.state.Status.Signaled() {
		res.Code = 128 + int(r.state.Status.Signal())
	}
	switch {
	case res.Stop == NotStopped && res.Cause != nil:
		// It ended by itself in the very moment in which the lease was over: what
		// it did last was not protected.
		res.Stop = LeaseLost
	case res.Stop == NotStopped && r.state.Expired:
		res.Stop = LeaseEnding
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
	stop     Stop
	// killAt is set once TERM was sent.
	killAt time.Time
	killed bool
}

// start has the guard start the command and waits for the result.
func (r *runner) start() {
	r.deadline = r.lease.Deadline()
	if left := time.Until(r.deadline); left < r.o.Grace {
		r.o.Say("only %v of the lease are left, less than the grace of %v: the command may be stopped at once",
			left.Round(time.Millisecond), r.o.Grace)
	}
	r.publishDeadline()
	var ok bool
	if r.state, ok = <-r.guard.states; !ok {
		r.guardDied()
	}
	r.job.root, r.job.command = r.guard.cmd.Process.Pid, r.state.PID
}

func (r *runner) publishDeadline() {
	r.o.Renewed(r.deadline)
	r.guard.schedule(r.deadline.Add(guardDelay-r.lead), r.o.Grace)
}

// wait returns when the job has exited, or when the command has exited undisturbed.
func (r *runner) wait() {
	var tooLong, lingering, lingeredForGrace, rescan <-chan time.Time
	if r.o.MaxHold > 0 {
		tooLong = time.After(r.o.MaxHold)
	}
	for lost := r.lease.Lost(); !r.state.Done; {
		r.check()
		if r.state.Exited && lingering == nil {
			lingering = time.After(look) // time for the rest of a pipeline to exit
		}
		select {
		case state, ok := <-r.guard.states:
			if !ok {
				r.guardDied()
				return
			}
			r.state = state
		case s := <-r.o.Signals:
			if n, ok := s.(syscall.Signal); ok {
				r.received |= 1 << n
				r.job.forward(n, syscall.Getpgrp(), r.witness.take(1<<n))
			}
		case <-lingering:
			if r.undisturbed() {
				if r.job.running() {
					r.o.Say("the command has ended, but processes that it started go on, from now on without the lock")
				}
				return
			}
			lingeredForGrace = time.After(r.o.Grace)
		case <-lingeredForGrace:
			if r.stop == NotStopped {
				r.o.Say("the command was interrupted; holding the lock until its remaining processes exit")
				rescan = time.After(0)
			}
		case <-rescan:
			r.job.terminateRemaining()
			rescan = time.After(max(r.o.Grace, look)) // this scan can miss a process too
		case <-tooLong:
			r.begin(HeldTooLong)
		case <-lost:
			lost = nil
		case <-time.After(r.next()):
			r.job.track()
		}
	}
}

// undisturbed reports whether the command exited without being asked or forced to. The witness covers a group signal
// that has not reached Options.Signals yet.
func (r *runner) undisturbed() bool {
	return r.stop == NotStopped && !r.state.Expired && !r.state.Status.Signaled() &&
		r.received&interrupts == 0 && !r.witness.take(interrupts)
}

// guardDied kills the job, which this process has adopted, and substitutes the guard's status for the command's.
func (r *runner) guardDied() {
	r.guard.stop()
	r.o.Say("the guard process died (%v): KILL to the command", r.guard.cmd.ProcessState)
	r.job.root = os.Getpid()
	for r.job.kill(); r.job.running(); r.job.kill() {
		time.Sleep(look)
	}
	r.state.Done, r.state.Status = true, r.guard.cmd.ProcessState.Sys().(syscall.WaitStatus)
}

// check looks at the clock and does what is due.
func (r *runner) check() {
	// The lease's clock goes on while the host is suspended, this process's does
	// not: after waking, the same deadline is nearer than it was. So it is taken
	// anew each time, and only a real step counts as a renewal.
	if d := r.lease.Deadline(); !d.IsZero() {
		renewed := d.Sub(r.deadline) > renewalStep
		r.deadline = d
		if renewed {
			r.publishDeadline()
		}
	}
	switch {
	case r.lease.Err() != nil:
		r.begin(LeaseLost)
	case !time.Now().Before(r.termAt()):
		r.begin(LeaseEnding)
	}
	if r.stop == NotStopped {
		return
	}
	if latest := r.deadline.Add(-r.lead); latest.Before(r.killAt) {
		r.killAt = latest
	}
	if !time.Now().Before(r.killAt) {
		r.job.kill()
		if !r.killed {
			r.o.Say("KILL to the command: it did not end in time")
		}
		r.killed = true
	}
}

// termAt returns the time at which the job is stopped unless the lease is renewed.
func (r *runner) termAt() time.Time { return r.deadline.Add(-max(r.o.Grace, r.lead)) }

// begin stops the command with TERM, once. The following check sends KILL when it is due.
func (r *runner) begin(why Stop) {
	if r.stop != NotStopped {
		if why == LeaseLost {
			r.stop = LeaseLost
		}
		return
	}
	r.stop = why
	now := time.Now()
	r.killAt = r.deadline.Add(-r.lead)
	if grace := now.Add(r.o.Grace); why != LeaseEnding && grace.Before(r.killAt) {
		r.killAt = grace
	}
	if !now.Before(r.killAt) {
		r.o.Say("%v: the deadline has passed, KILL to the command", why)
		r.killed = true
		return
	}
	r.o.Say("%v: TERM to the command, KILL in %v", why, r.killAt.Sub(now).Round(time.Millisecond))
	r.job.terminate()
}

// next is how long nothing is due.
func (r *runner) next() time.Duration {
	at := r.termAt()
	if r.stop != NotStopped {
		at = r.killAt
		if r.killed {
			return look
		}
	}
	return max(0, min(look, time.Until(at)))
}
