package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
)

// pollInterval is the polling interval of --wait and of retries.
const pollInterval = 500 * time.Millisecond

// sleep waits for d. It returns an Interrupted error on a terminating signal or when ctx is done.
func (a *app) sleep(ctx context.Context, d time.Duration) error {
	pause, release := a.interruptible(ctx)
	done := time.NewTimer(d)
	defer done.Stop()
	select {
	case <-done.C:
	case <-pause.Done():
	}
	if code := release(); code != 0 {
		return &Error{Kind: Interrupted, Code: code, Err: errInterrupted}
	}
	if ctx.Err() != nil {
		return &Error{Kind: Interrupted, Code: 130, Err: errInterrupted}
	}
	return nil
}

var errInterrupted = errors.New("interrupted; operations already started continue in the background")

// joinOptionalValues rewrites "--wait 5m" as "--wait=5m", and likewise --watch, because pflag accepts an optional
// value only after "=". Arguments after "--" are unchanged.
func joinOptionalValues(args []string) []string {
	out := slices.Clone(args)
	for i := 0; i+1 < len(out) && out[i] != "--"; i++ {
		if f := out[i]; f != "--wait" && f != "--watch" && f != "-w" {
			continue
		}
		if _, err := time.ParseDuration(out[i+1]); err == nil {
			out[i] += "=" + out[i+1]
			out = slices.Delete(out, i+1, i+2)
		}
	}
	return out
}

// waitOptions holds the --wait flag of a long-running operation.
type waitOptions struct {
	enabled func() bool
	limit   time.Duration // 0 means no timeout
	start   time.Time
	// next overrides the command that is suggested after a timeout.
	next string
}

func (w *waitOptions) add(c *cobra.Command, until string) {
	w.enabled = waitFlag(c, &w.limit, "wait until "+until+", with an optional timeout such as 5m")
}

// waitFlag registers --wait and returns a function that reports whether it was set.
func waitFlag(c *cobra.Command, limit *time.Duration, usage string) func() bool {
	c.Flags().Var((*waitTime)(limit), "wait", usage)
	c.Flags().Lookup("wait").NoOptDefVal = "0s"
	return func() bool { return c.Flags().Changed("wait") }
}

// waitTime is a pflag.Value for a non-negative duration.
type waitTime time.Duration

// String returns "0" for the zero value, so that pflag omits the default from the help.
func (p *waitTime) String() string {
	if *p == 0 {
		return "0"
	}
	return time.Duration(*p).String()
}

func (p *waitTime) Type() string { return "duration" }

func (p *waitTime) Set(s string) error {
	d, err := time.ParseDuration(s)
	if err == nil && d < 0 {
		err = errors.New("negative duration")
	}
	*p = waitTime(d)
	return err
}

// nextPoll returns the delay before the next poll, shortened so that the last poll falls on the deadline. It
// returns 0 after the deadline. A zero limit means no deadline.
func nextPoll(start time.Time, limit time.Duration) time.Duration {
	if limit == 0 {
		return pollInterval
	}
	return max(0, min(pollInterval, limit-time.Since(start)))
}

// stallThreshold is how long --wait may see no progress before it prints the planner's notes on blocked changes.
const stallThreshold = 15 * time.Second

// waitFor polls the placement state until the callback returns true, and prints the callback's progress
// message whenever it changes. A timeout or signal does not cancel the operation in the cluster.
func (a *app) waitFor(
	ctx context.Context, w *waitOptions, op string, done func(placementState) (bool, string),
) (placementState, error) {
	changed, reported, noted := time.Now(), "", false
	if w.start.IsZero() {
		w.start = changed
	}
	for {
		p, err := a.placement(ctx, op)
		left := ""
		if cliErr, ok := errors.AsType[*Error](err); ok {
			if cliErr.Kind != Unreachable {
				return p, err
			}
			left = cliErr.Err.Error()
		} else {
			var finished bool
			if finished, left = done(p); finished {
				return p, nil
			}
		}
		if left != reported {
			reported, changed, noted = left, time.Now(), false
			a.logf("waiting: %s", left)
		}
		if err == nil && !noted && time.Since(changed) > stallThreshold {
			noted = true
			for _, n := range p.Notes {
				a.logf("blocked: %s", n)
			}
		}
		pause := nextPoll(w.start, w.limit)
		if pause == 0 {
			return p, &Error{
				Kind: Failed,
				Err: fmt.Errorf("%s: timed out after %v: %s; the operation continues in the background",
					op, w.limit, left),
				Next: cmp.Or(w.next, "mortise shard balance status"),
			}
		}
		if err := a.sleep(ctx, pause); err != nil {
			return p, err
		}
	}
}
