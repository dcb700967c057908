package lockcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/server"
	"github.com/mortise-lock/mortise/ops/internal/supervise"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// runFlags adds the flags for reservations and minimum holds that only "lock run" has.
type runFlags struct {
	acquireFlags
	claim          string
	endReservation bool
	liftOnFailure  bool
}

func (f *runFlags) add(c *cobra.Command) {
	f.acquireFlags.add(c)
	f.addAny(c)
	f.count = 1
	cli.Bounded(c, &f.count, "count", 1, maxNames, "with --any, take this many of the names together")
	fl := c.Flags()
	fl.StringVar(&f.claim, "claim", "", "claim the reservation with this `handle`, which replaces NAME")
	fl.BoolVar(&f.endReservation, "end-reservation", false, "with --claim, end the reservation if the command succeeds")
	fl.BoolVar(&f.liftOnFailure, "lift-on-failure", false, "end the --min-hold if the command fails, to allow a retry")
}

const claimUsage = "mortise lock run --claim HANDLE -- COMMAND"

// request validates the flags and builds the request. A claim has no names.
func (f *runFlags) request(cmd *cobra.Command, names []string) (r lockRequest, err error) {
	switch claims := cmd.Flags().Changed("claim"); {
	case f.liftOnFailure && f.minHold == 0:
		err = cli.Usagef("mortise lock run --min-hold 30s NAME -- COMMAND", "--lift-on-failure requires --min-hold")
	case cmd.Flags().Changed("count") && !f.any:
		err = cli.Usagef("mortise lock run --any --count 2 NAME... -- COMMAND", "--count requires --any")
	case f.endReservation && !claims:
		err = cli.Usagef(claimUsage, "--end-reservation requires --claim")
	case claims && (f.shared || f.permits != "" || f.tier.Tier == mortise.Fast || f.lockDelay > 0 || f.minHold > 0):
		err = cli.Usagef(claimUsage, "--claim requires a strict, exclusive lock without --lock-delay or --min-hold")
	case claims && f.any:
		err = cli.Usagef(claimUsage, "--claim and --any are mutually exclusive")
	case claims:
		names = make([]string, 1)
		names[0], err = reservedName(f.claim)
	}
	if err != nil {
		return r, err
	}
	r, err = f.setRequest(cmd, names)
	r.handle = f.claim
	return r, err
}

func newLockRun(a app) *cobra.Command {
	f := &runFlags{}
	var grace, maxHold, maxSuspend time.Duration
	var allowDaemons bool
	c := &cobra.Command{
		Use:   "run [flags] NAME... -- COMMAND [ARGUMENTS]",
		Short: "Run a command while holding a lock",
		Long: cli.Example(`
			mortise lock run invoice/7 -- ./pay.sh
			mortise lock run --try nightly -- ./backup.sh
			mortise lock run --try --min-hold 30s -E 0 cron/report -- ./report.sh
			mortise lock run --max-suspend 5m reindex -- ./reindex.sh
			mortise lock run --claim "$HANDLE" -- ./deploy.sh
			mortise lock run account/7 account/9 -- ./transfer.sh
			mortise lock run --any device/1 device/2 device/3 -- ./test.sh
			mortise lock run --any --count 2 device/1 device/2 device/3 -- ./pair.sh
			mortise lock run --permits 2 gpu -- ./train
			mortise lock run --tier fast --try cache/home -- ./rebuild.sh`) +
			`Acquires the lock, runs the command without a shell, and releases the lock when the
command and its background processes have exited. Without --try or --timeout, it waits
indefinitely for the lock and for the cluster. Locks are not reentrant. The exit code
is the command's, or 128 + n if signal n killed it. The command's environment includes:

  MORTISE_LOCK           the lock name
  MORTISE_TOKEN          the fencing token; pass it to the protected store
  MORTISE_SEQUENCER      the name, mode and token as one string
  MORTISE_TOKENS         one line for each lock: the token, a space and the name
  MORTISE_FENCED         true, or false with --tier fast
  MORTISE_DEADLINE_FILE  a file whose modification time is the lease deadline
  MORTISE_OUTER_LOCKS    in a nested run, the enclosing runs' locks, one per line

With several names, at most 1000, it holds all of them, and the loss of any stops the
command. MORTISE_LOCK, MORTISE_TOKEN and MORTISE_SEQUENCER are then unset. With --any,
it holds one of the names, which is in MORTISE_LOCK. With --any --count, it takes that
many names together, and holds none of them while it waits; nested runs with --any can
deadlock instead. See docs/use/sets.md.

If the lease cannot be renewed, the command and its descendants are stopped before
the lock can be granted again: TERM to the command at the deadline minus --grace, TERM
to its descendants halfway through --grace, and KILL to all at the deadline. Processes
of other users (sudo) cannot be stopped. With --tier fast, a second command can start
first, so use that tier only to avoid duplicate work.

--permits needs a limit: see 'mortise lock set-limit --help'.
docs/use/cli.md explains signals, background processes, outages and periodic jobs.
` + cli.ExitCodes(66, 69, 75, 77, 80, 125, 126, 127),
		Args: func(cmd *cobra.Command, args []string) error {
			_, _, err := f.operands(cmd, args)
			return err
		},
	}
	c.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if _, unknown := errors.AsType[*pflag.NotExistError](err); unknown {
			next := "mortise lock run NAME -- COMMAND"
			if f.any {
				next = "mortise lock run --any NAME... -- COMMAND"
			} else if args := cmd.Flags().Args(); len(args) > 1 { // the arguments before the unknown flag
				next = "mortise lock run " + args[0] + " -- " + strings.Join(args[1:], " ") + " ..."
			}
			return cli.Usagef(next, "%v; put the command and its flags after --", err)
		}
		return cli.FlagError(cmd, err)
	})
	f.add(c)
	a.Complete(c, a.LockNames)
	c.Flags().DurationVar(&grace, "grace", 0,
		"time between TERM and KILL when the lease ends (default: 2s, at most --ttl/4)")
	cli.Bounded(c, &maxHold, "max-hold", 0, 0,
		"stop the command with TERM, then KILL, after this time, such as 1h (default: no limit)")
	cli.Bounded(c, &maxSuspend, "max-suspend", 0, mortise.MaxSuspension,
		"in an outage, pause the command for up to this time instead of stopping it; at most 10m")
	c.Flags().BoolVar(&allowDaemons, "allow-daemons", false,
		"release the lock when the command exits, and leave its background processes running")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		names, argv, _ := f.operands(cmd, args) // Args has checked them
		r, err := f.request(cmd, names)
		if !cmd.Flags().Changed("grace") {
			grace = min(2*time.Second, f.ttl/4)
		}
		switch {
		case err != nil:
			return err
		case grace < 0 || grace > f.ttl/4:
			// A longer grace period would send TERM before the first hedge of a late renewal could succeed.
			return cli.Usagef("mortise lock run --grace 2s NAME -- COMMAND",
				"--grace must be between 0 and a quarter of --ttl (%v), got %v", f.ttl, grace)
		case maxSuspend > 0 && r.fastTTL > 0:
			return cli.Usagef("mortise lock run --tier strict NAME -- COMMAND",
				"--max-suspend requires the strict tier")
		}
		r.maxSuspend = maxSuspend
		o := supervise.Options{Grace: grace, MaxHold: maxHold, MaxSuspend: maxSuspend, AllowDaemons: allowDaemons}
		return a.lockRun(cmd.Context(), f, r, argv, o)
	}
	return c
}

// operands splits the arguments "NAME... -- COMMAND", or "-- NAME -- COMMAND" for a name that starts with a dash. A
// claim has no name.
func (f *runFlags) operands(cmd *cobra.Command, args []string) (names, argv []string, _ error) {
	next := "mortise lock run NAME -- COMMAND"
	switch dash := cmd.ArgsLenAtDash(); {
	case cmd.Flags().Changed("claim"):
		if dash != 0 || len(args) == 0 {
			return nil, nil, cli.Usagef(claimUsage, "with --claim, mortise lock run takes only -- and a command")
		}
		return nil, args, nil
	case dash > 0 && dash < len(args):
		return args[:dash], args[dash:], nil
	case dash < 0 && len(args) > 1 && !f.any:
		next = "mortise lock run " + args[0] + " -- " + strings.Join(args[1:], " ")
	case f.any:
		next = "mortise lock run --any NAME... -- COMMAND"
	case dash == 0 && len(args) > 2 && args[1] == "--":
		return args[:1], args[2:], nil
	case dash == 0 && slices.Index(args, "--") > 1: // the names may be missing, and the command have a -- of its own
		return nil, nil, cli.Usagef("mortise lock run NAME... -- COMMAND",
			"only one name can follow a leading --; put several names before the first --")
	}
	return nil, nil, cli.Usagef(next, "mortise lock run takes 1 to %d names, then -- and a command", maxNames)
}

func (a app) lockRun(ctx context.Context, f *runFlags, r lockRequest, argv []string, o supervise.Options) error {
	path, err := supervise.Find(argv[0])
	if err != nil {
		return startError(err)
	}
	if o.MaxSuspend > 0 {
		if err := supervise.CheckPause(); err != nil {
			return &cli.Error{Kind: cli.NotStarted, Err: fmt.Errorf("cannot pause a command on this system: %w", err),
				Next: "omit --max-suspend"}
		}
	}
	cli.KeepIgnored(syscall.SIGINT)
	// A full pipe or a paused terminal must delay neither stopping the command nor releasing the lock.
	stderr, messages := asFile(a.Err), server.NewLogSink(config.Log{}, a.Err)
	defer messages.Close()
	env := *a.Env // copy, because the original belongs to the caller of Run
	env.Err, a.Env = messages, &env
	src, held, err := a.acquireUntilSignal(ctx, &f.acquireFlags, r)
	if err != nil {
		return err
	}
	deadlines := a.deadlineFile()
	if deadlines != "" {
		o.TempFile = deadlines
		o.Renewed = func(d time.Time) { _ = os.Chtimes(deadlines, d, d) }
	}
	cmd := exec.Command(path, argv[1:]...)
	cmd.Args[0] = argv[0]
	cmd.Stdin, cmd.Stdout, cmd.Stderr = a.In, asFile(a.Out), stderr
	cmd.Env = append(commandEnvironment(a.Environ, held.Sequencer(), held.holds()...),
		fmt.Sprintf("MORTISE_FENCED=%t", r.fastTTL == 0))
	if !o.AllowDaemons { // a daemon may wait for this lock, because the release does not wait for the daemon
		cmd.Env = withEnclosingHolds(cmd.Env, held.holds())
	}
	if deadlines != "" {
		cmd.Env = append(cmd.Env, deadlineVariable+deadlines)
	}
	o.Signals = a.Signals
	o.Logf = a.Logf
	res, err := supervise.Run(held, cmd, o)
	started := err == nil && !res.NotStarted
	interrupted := res.Stop != supervise.NotStopped || res.GuardDied
	var endErr error
	if succeeded := err == nil && !interrupted && res.Code == 0; succeeded && f.endReservation {
		endErr = held.EndReservation(ctx)
	} else if !started || !succeeded && f.liftOnFailure {
		a.liftMinHold(ctx, r, held)
	}
	if started && interrupted && r.lockDelay > 0 {
		// The job can have writes in flight, but its grant may still be valid, so that a release now would void the
		// lock-delay. Usually this process exits first and the lease expires, but a full stderr can block the exit.
		time.AfterFunc(r.lockDelay, func() { a.releaseAndClose(src, held, f.ttl) })
	} else {
		a.releaseAndClose(src, held, f.ttl)
	}
	switch {
	case err != nil:
		return startError(err)
	case endErr != nil:
		a.Logf("the command succeeded, but the reservation may not have ended")
		return a.sdkError(endErr, &f.acquireFlags, r.name, nil)
	case res.Stop == supervise.NotStopped:
		return &cli.Error{Kind: cli.CommandStatus, Code: res.Code}
	default:
		cause := res.Cause
		if cause == nil {
			cause = errors.New(res.Stop.String())
		}
		r.name = held.holds()[0].name // the first name of a pool may not be held
		return lostError(r.nameIn(cause), "was lost and the command stopped", cause, f.tier)
	}
}

const deadlineVariable = "MORTISE_DEADLINE_FILE="

// deadlineFile creates the file whose mtime tracks the lease deadline. Few commands use it, so on failure it
// only warns and returns "".
func (a app) deadlineFile() string {
	f, err := os.CreateTemp("", "mortise-deadline-")
	if err != nil {
		a.Logf("running with no deadline file: %v; set TMPDIR to a writable directory", err)
		return ""
	}
	f.Close()
	return f.Name()
}

// asFile returns w as a file that a child can inherit, or nil if w is not a file.
func asFile(w io.Writer) *os.File {
	f, _ := w.(*os.File)
	return f
}

func startError(err error) error {
	e := &cli.Error{Kind: cli.NotStarted, Err: err}
	var s *supervise.StartError
	if errors.As(err, &s) {
		e.Kind = cli.CantExecute
		if s.NotFound {
			e.Kind = cli.NoCommand
		}
	}
	return e
}
