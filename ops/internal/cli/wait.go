package cli

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/proto/textfile"
)

// PollInterval is the polling interval of --wait and of retries.
const PollInterval = 500 * time.Millisecond

// Sleep waits for d. It returns an Interrupted error on a terminating signal or when ctx is done.
func (a *App) Sleep(ctx context.Context, d time.Duration) error {
	pause, release := a.Interruptible(ctx)
	await.Sleep(pause, d)
	if code := release(); code != 0 || ctx.Err() != nil {
		return &Error{Kind: Interrupted, Code: code, Err: errInterrupted}
	}
	return nil
}

var errInterrupted = errors.New("interrupted; operations already started continue in the background")

// JoinOptionalValues rewrites "--wait 5m" as "--wait=5m", and likewise --watch, because pflag accepts an optional
// value only after "=". Arguments after "--" are unchanged.
func JoinOptionalValues(args []string) []string {
	out := slices.Clone(args)
	for i := 0; i+1 < len(out) && out[i] != "--"; i++ {
		if !hasOptionalValue(out[i]) {
			continue
		}
		if _, err := textfile.Duration(out[i+1]); err == nil {
			out[i] += "=" + out[i+1]
			out = slices.Delete(out, i+1, i+2)
		}
	}
	return out
}

func hasOptionalValue(flag string) bool { return flag == "--wait" || flag == "--watch" || flag == "-w" }

// checkOptionalValues reports a malformed duration that JoinOptionalValues has left as an argument. It is only for a
// command with too many arguments, because a number after the flag can also be the ID of a shard or a node.
func checkOptionalValues(cmd *cobra.Command, args []string) error {
	for i := 0; i+1 < len(args) && args[i] != "--"; i++ {
		_, err := textfile.Duration(args[i+1])
		if err != nil && hasOptionalValue(args[i]) && strings.IndexFunc(args[i+1], unicode.IsDigit) == 0 {
			return Usagef(cmd.CommandPath()+" --help", "%s %v", args[i], err)
		}
	}
	return nil
}

// WaitFlag adds --wait, whose optional value is a timeout.
func (a *App) WaitFlag(c *cobra.Command, until string) {
	Bounded(c, &a.waitLimit, "wait", 0, 0, "wait until "+until+", with an optional timeout such as 5m")
	c.Flag("wait").NoOptDefVal = "0s"
}

// Waits reports whether --wait is set.
func (a *App) Waits() bool { return a.cmd.Flags().Changed("wait") }

// WaitLimit returns the timeout of --wait, which is Forever by default. It is 0 without --wait.
func (a *App) WaitLimit() time.Duration {
	if !a.Waits() {
		return 0
	}
	return cmp.Or(a.waitLimit, Forever)
}

// Forever is the limit of a poll without a timeout.
const Forever time.Duration = math.MaxInt64

// A Check is one attempt of a poll. It returns what it is waiting for, or "" to end the poll. An error alone does not
// end it.
type Check func() (pending string, err error)

// PendingIf is the result of a Check that retries after err if the condition holds.
func PendingIf(retry bool, err error) (pending string, _ error) {
	if e, ok := errors.AsType[*Error](err); ok && retry {
		pending = e.Err.Error()
	}
	return pending, err
}

// Wait polls until the timeout of --wait, which covers all waits of the command. Without --wait it checks once.
func (a *App) Wait(ctx context.Context, check Check) (pending string, err error) {
	a.waitStart = cmp.Or(a.waitStart, time.Now())
	return a.Poll(ctx, a.WaitLimit()-time.Since(a.waitStart), check)
}

// Poll repeats check until nothing is pending or limit has elapsed, and returns its last result. The last check falls
// on the deadline. Poll reports each new reason for waiting. A signal ends it with nothing pending.
func (a *App) Poll(ctx context.Context, limit time.Duration, check Check) (pending string, err error) {
	// Many waits end within milliseconds, so the first checks are closer together.
	for start, pause, reported := time.Now(), PollInterval/8, ""; ; pause = min(2*pause, PollInterval) {
		pending, err = check()
		left := limit - time.Since(start)
		if pending == "" || left <= 0 {
			return pending, err
		}
		if pending != reported {
			reported = pending
			a.Logf("waiting: %s", pending)
		}
		if err := a.Sleep(ctx, min(pause, left)); err != nil {
			return "", err
		}
	}
}
