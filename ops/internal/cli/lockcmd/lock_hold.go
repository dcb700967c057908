package lockcmd

import (
	"context"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

func newLockHold(a app) *cobra.Command {
	f := &acquireFlags{}
	c := &cobra.Command{
		Use:   "hold NAME",
		Short: "Hold a lock until end of input or a signal",
		Long: cli.Example(`
			mortise lock hold invoice/7                  # until Ctrl-D or Ctrl-C
			sleep 60 | mortise lock hold invoice/7       # for a minute
			mortise lock hold invoice/7 &                # in a script, until kill $!`) +
			`Acquires the lock and holds it until standard input is closed or a signal arrives.
If standard input is /dev/null, as for a background job in a script, only a signal
releases the lock. Exits with 80 if the lock is lost.

The grant is printed as one JSON line with the keys name, token (the fencing token),
fenced (false with --tier fast), mode, sequencer, lease_for_ms and pid.
` + cli.ExitCodes(69, 75, 77, 80),
		Args: cli.ExactArgs(1, "one name"),
	}
	f.add(c)
	a.Complete(c, a.LockNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := f.request(cmd, args[0])
		if err != nil {
			return err
		}
		return a.lockHold(cmd.Context(), f, r)
	}
	return c
}

func (a app) lockHold(ctx context.Context, f *acquireFlags, r lockRequest) error {
	src, held, err := a.acquireUntilSignal(ctx, f, r)
	if err != nil {
		return err
	}
	defer a.releaseAndClose(src, held, f.ttl)
	if err := held.Err(); err != nil {
		a.liftMinHold(ctx, r, held)
		return lostError(r.name, "was lost", err, f.tier)
	}
	grant := cli.Object{
		"name": r.name, "token": int64(held.Token()), "fenced": r.fastTTL == 0, "mode": held.Mode(),
		"sequencer": held.Sequencer(), "lease_for_ms": time.Until(held.Deadline()).Milliseconds(), "pid": os.Getpid(),
	}
	if _, err := a.Out.Write(cli.JSON(grant, nil, "")); err != nil {
		a.liftMinHold(ctx, r, held)
		return err
	}
	input := make(chan struct{})
	if !isNull(a.In) {
		go func() {
			defer close(input)
			_, _ = io.Copy(io.Discard, a.In)
		}()
	}
	// Poll held.Err as well, because the timer that closes the held.Lost channel can fire late after a
	// process pause.
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		done := false
		select {
		case <-input:
			done = true
		case s := <-a.Signals:
			n, ok := s.(syscall.Signal)
			done = ok && n != syscall.SIGWINCH
		case <-held.Lost():
		case <-ticker.C:
		}
		if err := held.Err(); err != nil {
			return lostError(r.name, "was lost", err, f.tier)
		}
		if done {
			return nil
		}
	}
}

// isNull reports whether f is the null device, whose immediate EOF must not release the lock.
func isNull(f *os.File) bool {
	var ok, null syscall.Stat_t
	return syscall.Fstat(int(f.Fd()), &ok) == nil && syscall.Stat(os.DevNull, &null) == nil &&
		ok.Mode&syscall.S_IFMT == syscall.S_IFCHR && ok.Rdev == null.Rdev
}
