package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/server"
	"github.com/mortise-lock/mortise/ops/internal/supervise"
	"github.com/spf13/cobra"
)

func newLockRun(a *app) *cobra.Command {
	f := &acquireFlags{}
	var grace, maxHold time.Duration
	c := &cobra.Command{
		Use:   "run [flags] NAME -- COMMAND [ARGUMENTS]",
		Short: "Run a command while holding a lock",
		Long: example(`
			mortise lock run invoice/7 -- ./pay.sh
			mortise lock run --try nightly -- ./backup.sh
			mortise lock run --permits 2/10 gpu -- ./train`) +
			`Acquires the lock, runs the command without a shell, and releases. As under
flock(1), the command shares the caller's process group, terminal and open files.
Its environment has MORTISE_LOCK, MORTISE_TOKEN (the fencing token: give it to the
store), MORTISE_SEQUENCER, and MORTISE_DEADLINE_FILE, a file whose time is the
present deadline. The exit code is the command's, or 128 + n if signal n killed it.

The command and all its descendants are stopped before the lease can pass on: TERM
at the deadline less --grace, KILL at the deadline; the exit code is then 80. They
are also stopped in time if mortise is killed, or suspended past the deadline.
Processes of other users (sudo) cannot be signalled; macOS may miss a daemon.

INT, TERM, HUP, QUIT, USR1, USR2 and WINCH are forwarded; HUP and INT stay ignored
if the caller ignores them (nohup, & in a script). After one of the first four, or
if a signal kills the command, the lock is held until every descendant has exited;
those that outlive the command by --grace get TERM. Otherwise the lock is released
when the command exits, as with flock -o, and mortise warns of remaining processes.

The deadline file is in the folder for temporary files, $TMPDIR or /tmp, and stays
behind if KILL ends mortise itself. Where it can't be written the command runs
without it, and the variable is unset. While no gateway can be reached it says so
once and goes on trying; with --timeout or --try it gives up, with 69 if nobody
could be asked and 75 if the lock was taken. A lock that is in use in another mode
(counted, or not) or with another number of permits is a mistake, not a wait: exit
code 1.
` + exits(69, 75, 77, 80, 125, 126, 127),
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 || cmd.ArgsLenAtDash() != 1 {
				next := "mortise lock run NAME -- COMMAND"
				if len(args) > 1 && cmd.ArgsLenAtDash() < 0 {
					next = "mortise lock run " + args[0] + " -- " + strings.Join(args[1:], " ")
				}
				return usagef(next, "mortise lock run takes one name, then -- and a command")
			}
			return nil
		},
	}
	c.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if strings.HasPrefix(err.Error(), "unknown ") {
			next := "mortise lock run NAME -- COMMAND"
			if args := cmd.Flags().Args(); len(args) > 1 { // what was read before the flag
				next = "mortise lock run " + args[0] + " -- " + strings.Join(args[1:], " ") + " ..."
			}
			return usagef(next, "%v; flags of the command itself stand behind --", err)
		}
		return flagError(cmd, err)
	})
	f.add(c)
	a.complete(c, a.lockNames)
	c.Flags().DurationVar(&grace, "grace", 0, "time between TERM and KILL when the lease ends; unset: 2s, or a quarter of --ttl if that is less")
	c.Flags().DurationVar(&maxHold, "max-hold", 0, "stop the command after this time, such as 1h, by TERM and then KILL, which mostly ends with 143 or 137; 0: never")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := f.request(cmd, args[0])
		if !cmd.Flags().Changed("grace") {
			grace = min(2*time.Second, f.ttl/4)
		}
		switch {
		case err != nil:
			return err
		case grace < 0 || grace > f.ttl/2:
			// Renewals come every third of the TTL: with more, TERM would be due
			// before the next one can be.
			return usagef("mortise lock run --grace 2s NAME -- COMMAND", "--grace must be 0 or more, and at most half of --ttl (%v); %v is not", f.ttl, grace)
		case maxHold < 0:
			return usagef("mortise lock run --max-hold 1h NAME -- COMMAND", "--max-hold must be 0 or more; %v is not", maxHold)
		}
		return a.lockRun(cmd.Context(), f, r, args[1:], supervise.Options{Grace: grace, MaxHold: maxHold})
	}
	return c
}

func (a *app) lockRun(ctx context.Context, f *acquireFlags, r lockRequest, argv []string, o supervise.Options) error {
	path, err := supervise.Find(argv[0])
	if err != nil {
		return startError(err)
	}
	keepIgnored(syscall.SIGINT)
	// A full pipe or a paused terminal must delay neither stopping the command nor releasing the lock.
	stderr, messages := file(a.Err), server.NewLogSink(config.Log{}, a.Err)
	defer messages.Close()
	env := *a.Env // the original belongs to the caller of Run
	env.Err, a.Env = messages, &env
	src, held, err := a.takeUntilSignal(ctx, f, r)
	if err != nil {
		return err
	}
	defer a.giveBack(src, held, f.ttl)
	deadlines := a.deadlineFile()
	if deadlines != "" {
		defer os.Remove(deadlines)
		o.Renewed = func(d time.Time) { _ = os.Chtimes(deadlines, d, d) }
	}
	cmd := exec.Command(path, argv[1:]...)
	cmd.Args[0] = argv[0]
	cmd.Stdin, cmd.Stdout, cmd.Stderr = a.In, file(a.Out), stderr
	cmd.Env = append(slices.DeleteFunc(slices.Clone(a.Environ), func(kv string) bool { return strings.HasPrefix(kv, deadlineVariable) }),
		"MORTISE_LOCK="+r.name, fmt.Sprintf("MORTISE_TOKEN=%d", held.Token()), "MORTISE_SEQUENCER="+held.Sequencer())
	if deadlines != "" {
		cmd.Env = append(cmd.Env, deadlineVariable+deadlines)
	}
	o.Signals = a.Signals
	o.Say = a.sayf
	res, err := supervise.Run(held, cmd, o)
	switch {
	case err != nil:
		return startError(err)
	case res.Stop == supervise.HeldTooLong, res.Stop == supervise.NotStopped:
		if res.Stop == supervise.HeldTooLong {
			a.sayf("the command was stopped: %v", res.Stop)
		}
		return &Error{Kind: CommandStatus, Code: res.Code}
	default:
		cause := res.Cause
		if cause == nil {
			cause = errors.New(res.Stop.String())
		}
		return &Error{Kind: LockLost, Err: fmt.Errorf("lock %s was lost and the command stopped: %s", r.name, lostText(cause)), Next: "mortise lock show " + r.name}
	}
}

const deadlineVariable = "MORTISE_DEADLINE_FILE="

// deadlineFile makes the file whose time is the deadline. Empty: it can't be
// written, which is no reason to leave the work undone; few commands look at it.
func (a *app) deadlineFile() string {
	f, err := os.CreateTemp("", "mortise-deadline-")
	if err != nil {
		a.sayf("there is no deadline file for the command (%v); TMPDIR names another folder for it", err)
		return ""
	}
	f.Close()
	return f.Name()
}

// file is the file behind a writer, for a child; nil discards.
func file(w io.Writer) *os.File {
	f, _ := w.(*os.File)
	return f
}

func startError(err error) error {
	e := &Error{Kind: NotStarted, Err: err}
	var s *supervise.StartError
	if errors.As(err, &s) {
		e.Kind = CantExecute
		if s.NotFound {
			e.Kind = NoCommand
		}
	}
	return e
}

// takeUntilSignal acquires; a signal that ends processes ends the wait.
func (a *app) takeUntilSignal(ctx context.Context, f *acquireFlags, r lockRequest) (lockSource, heldLock, error) {
	// Dying of SIGPIPE would leave the lock held for a TTL. Unlike Ignore, Notify is not inherited by the command.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ctx, release := a.interruptible(ctx)
	src, held, err := a.take(ctx, f, r)
	code := release()
	if err != nil && code != 0 {
		return nil, nil, &Error{Kind: Interrupted, Code: code, Err: interrupted(r.name, err)}
	}
	if err == nil && code != 0 {
		a.giveBack(src, held, f.ttl)
		return nil, nil, &Error{Kind: Interrupted, Code: code}
	}
	return src, held, err
}

func newLockHold(a *app) *cobra.Command {
	f := &acquireFlags{}
	c := &cobra.Command{
		Use:   "hold NAME",
		Short: "Hold a lock until standard input ends or a signal comes",
		Long: example(`
			mortise lock hold invoice/7                  # until Ctrl-D or Ctrl-C
			sleep 60 | mortise lock hold invoice/7       # for a minute
			mortise lock hold invoice/7 &                # in a script, until kill $!`) + `Acquires the lock, prints the grant as one JSON line, and holds until standard
input ends or a signal comes; then releases. Where standard input is /dev/null,
as it is for what a script starts with &, only a signal ends it. If the lock is
lost meanwhile, it says so and exits with 80. The line has name, token (the
fencing token), mode, sequencer, lease_for_ms and pid.
` + exits(69, 75, 77, 80),
		Args: exactArgs(1, "one name"),
	}
	f.add(c)
	a.complete(c, a.lockNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := f.request(cmd, args[0])
		if err != nil {
			return err
		}
		return a.lockHold(cmd.Context(), f, r)
	}
	return c
}

// grantLine is what lock hold prints.
type grantLine struct {
	Name       string `json:"name"`
	Token      int64  `json:"token"`
	Mode       string `json:"mode"`
	Sequencer  string `json:"sequencer"`
	LeaseForMS int64  `json:"lease_for_ms"`
	PID        int    `json:"pid"`
}

func (a *app) lockHold(ctx context.Context, f *acquireFlags, r lockRequest) error {
	src, held, err := a.takeUntilSignal(ctx, f, r)
	if err != nil {
		return err
	}
	defer a.giveBack(src, held, f.ttl)
	if err := a.printJSON(grantLine{r.name, int64(held.Token()), held.Mode().String(), held.Sequencer(), time.Until(held.Deadline()).Milliseconds(), os.Getpid()}, ""); err != nil {
		return &Error{Kind: Failed, Err: err}
	}
	input := make(chan struct{})
	if !isNull(a.In) {
		go func() {
			defer close(input)
			_, _ = io.Copy(io.Discard, a.In)
		}()
	}
	// A timer may fire late after a pause; looking often costs nothing.
	look := time.NewTicker(100 * time.Millisecond)
	defer look.Stop()
	for {
		over := false
		select {
		case <-input:
			over = true
		case s := <-a.Signals:
			n, ok := s.(syscall.Signal)
			over = ok && n != syscall.SIGWINCH
		case <-held.Lost():
		case <-look.C:
		}
		if err := held.Err(); err != nil {
			return &Error{Kind: LockLost, Err: fmt.Errorf("lock %s is lost: %s", r.name, lostText(err)), Next: "mortise lock show " + r.name}
		}
		if over {
			return nil
		}
	}
}

// isNull tells whether f is the null device: it has ended before it began, and
// says nothing of how long somebody wants something.
func isNull(f *os.File) bool {
	var is, null syscall.Stat_t
	return syscall.Fstat(int(f.Fd()), &is) == nil && syscall.Stat(os.DevNull, &null) == nil &&
		is.Mode&syscall.S_IFMT == syscall.S_IFCHR && is.Rdev == null.Rdev
}
