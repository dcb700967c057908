package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// lookEvery is the pause between two looks at what a command waits for.
const lookEvery = 500 * time.Millisecond

// rest pauses. A signal that ends processes ends it, with an error.
func (a *app) rest(ctx context.Context, d time.Duration) error {
	pause, release := a.interruptible(ctx)
	over := time.NewTimer(d)
	defer over.Stop()
	select {
	case <-over.C:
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

var errInterrupted = errors.New("interrupted; what was begun goes on")

// withValues writes the value of a flag that needs none behind "=", where the
// parser looks for it: --wait 5m as --wait=5m. What is behind -- is nobody's.
func withValues(args []string) []string {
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

// waiting is the flag --wait of commands whose effect takes a while.
type waiting struct {
	on    func() bool
	limit time.Duration // 0: without end
	begun time.Time
	// next shows how far it is, for who no longer waits; empty: as for all changes.
	next string
}

func (w *waiting) add(c *cobra.Command, until string) {
	w.on = waitFlag(c, &w.limit, "return when "+until+", or fail after this time, such as 5m; 0: wait without end")
}

// waitFlag gives a command the flag --wait, and returns what tells whether it was used.
func waitFlag(c *cobra.Command, limit *time.Duration, usage string) func() bool {
	c.Flags().Var((*waitTime)(limit), "wait", usage)
	c.Flags().Lookup("wait").NoOptDefVal = "0s"
	return func() bool { return c.Flags().Changed("wait") }
}

// waitTime is the value of a flag that takes no negative duration.
type waitTime time.Duration

// String is "0" where nothing was set, which help doesn't show as a default.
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
		err = errors.New("it is negative")
	}
	*p = waitTime(d)
	return err
}

// nextLook is the pause before the next look at what is waited for, the last of which is
// at the very end of the time; 0: that is over. Without a limit there is no end.
func nextLook(begun time.Time, limit time.Duration) time.Duration {
	if limit == 0 {
		return lookEvery
	}
	return max(0, min(lookEvery, limit-time.Since(begun)))
}

// stuckAfter is how long nothing may change before people are told what keeps the
// cluster from going on.
const stuckAfter = 15 * time.Second

// until looks at placement until done says so. What is left, in words, is told
// whenever it changes. What ran out of time or was interrupted goes on without us.
func (a *app) until(ctx context.Context, w *waiting, doing string, done func(placed) (bool, string)) (placed, error) {
	changed, told, noted := time.Now(), "", false
	if w.begun.IsZero() {
		w.begun = changed
	}
	for {
		p, err := a.placement(ctx, doing)
		left := ""
		if own, ok := errors.AsType[*Error](err); ok {
			if own.Kind != Unreachable {
				return p, err
			}
			left = own.Err.Error()
		} else {
			var is bool
			if is, left = done(p); is {
				return p, nil
			}
		}
		if left != told {
			told, changed, noted = left, time.Now(), false
			a.sayf("waiting: %s", left)
		}
		if err == nil && !noted && time.Since(changed) > stuckAfter {
			noted = true
			for _, n := range p.Notes {
				a.sayf("in its way: %s", n)
			}
		}
		pause := nextLook(w.begun, w.limit)
		if pause == 0 {
			return p, &Error{Kind: Failed, Err: fmt.Errorf("%s: not done after %v: %s; what was begun goes on", doing, w.limit, left),
				Next: cmp.Or(w.next, "mortise shard balance status")}
		}
		if err := a.rest(ctx, pause); err != nil {
			return p, err
		}
	}
}

// watchable gives a command that shows something the flag --watch: it shows it
// again whenever it has changed. Call it last.
func (a *app) watchable(c *cobra.Command) *cobra.Command {
	var every time.Duration
	c.Flags().DurationVarP(&every, "watch", "w", 0, "show it again when it has changed, and look this often, such as 2s")
	c.Flags().Lookup("watch").NoOptDefVal = "2s"
	once := c.RunE
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("watch") {
			return once(cmd, args)
		}
		if every < 100*time.Millisecond {
			return usagef(cmd.CommandPath()+" --watch 2s", "--watch must be 100ms or more; %v is not", every)
		}
		out, last, told := a.Out, "", ""
		defer func() { a.Out = out }()
		for {
			var now bytes.Buffer
			a.Out = &now
			err := once(cmd, args)
			own, failed := errors.AsType[*Error](err)
			switch {
			case failed && own.Kind == Interrupted:
				return nil
			case failed && own.Kind == Unreachable:
				if text := own.Err.Error(); text != told {
					told = text
					a.sayf("%s; trying on", text)
				}
			case err != nil:
				return err
			case now.String() != last:
				last, told = now.String(), ""
				if _, err := fmt.Fprint(out, a.stamped(now.Bytes())); err != nil {
					return err
				}
			}
			if a.rest(cmd.Context(), every) != nil {
				return nil
			}
		}
	}
	return c
}

// stamped is an output with its time: a line above tables, the field at in JSON,
// which is one line then.
func (a *app) stamped(shown []byte) string {
	var line bytes.Buffer
	if a.output != "json" || json.Compact(&line, shown) != nil {
		return time.Now().Format(time.TimeOnly) + "\n" + string(shown)
	}
	return fmt.Sprintf(`{"at":%q,%s`+"\n", time.Now().UTC().Format(time.RFC3339Nano), strings.TrimPrefix(line.String(), "{"))
}
