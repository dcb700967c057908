package lockcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

const (
	setLimitLine   = "mortise lock set-limit --reason TEXT "
	unsetLimitLine = "mortise lock unset-limit --reason TEXT "
)

func newLockSetLimit(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "set-limit --reason TEXT NAME LIMIT",
		Short: "Set the limit of the counted locks that match a name or a pattern",
		Long: cli.Example(`
			mortise lock set-limit --reason expansion gpu 16
			mortise lock set-limit --reason fairness 'export/*' 4    # 4 for each name
			mortise lock set-limit --reason incident export/acme 0   # pause`) +
			`Sets how many permits of a counted lock may be in use at once. NAME is a lock's name,
or a prefix followed by *. The most specific limit applies. It overrides the limit that
clients pass, and lasts until 'mortise lock unset-limit'.

A higher limit admits waiters at once. A lower limit evicts no holder, and rejects the
waiters that need more permits than the limit. At 0, callers wait. After a success, no
grant uses the old limit. If a shard does not confirm that, the limit is stored, and
the exit code is 69.

The command needs the verb force on NAME, or an admin of the cluster. Only such an
admin can override the limit of a team's file. 'mortise settings history' lists the
change.
` + cli.ExitCodes(69, 77),
		Args: cli.ExactArgs(2, "a name and a limit"),
	}
	c.SetFlagErrorFunc(explainNegativeLimit)
	return a.limitChange(c, func(ctx context.Context, args []string) error {
		name := args[0]
		permits, err := teamfile.ParseLimit(args[1])
		if err != nil {
			return cli.Usagef(setLimitLine+cli.Operand(name)+" LIMIT", "LIMIT %v", err)
		}
		if err := teamfile.CheckLimitPattern(name); err != nil {
			return cli.Usagef("mortise lock set-limit --help", "%v", err)
		}
		for _, w := range teamfile.PatternWarnings(name) {
			a.Logf("warning: %s", w)
		}
		r, err := a.setLimit(ctx, &lockv1.SetLimitRequest{Name: name, Limit: &permits})
		if err == nil {
			a.reportLimit(name, permits, r)
		}
		return err
	})
}

// explainNegativeLimit replaces the error for a negative number, which the parser takes for a group of flags.
func explainNegativeLimit(c *cobra.Command, err error) error {
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok {
		if text := unknown.GetSpecifiedShortnames(); strings.IndexAny(text, "0123456789") == 0 {
			return cli.Usagef(setLimitLine+"NAME LIMIT", "LIMIT %s, got %q", limit.PermitsRule(-1), "-"+text)
		}
	}
	return cli.FlagError(c, err)
}

// reportLimit says what applies after set-limit.
func (a app) reportLimit(name string, permits uint32, r *lockv1.SetLimitResponse) {
	text := fmt.Sprintf("the limit of %s is now %d", name, permits)
	if r.PreviousLimit != permits && (r.Previous != nil || r.PreviousLimit > 0) && !a.Unconfirmed() {
		text = fmt.Sprintf("changed the limit of %s from %d to %d", name, r.PreviousLimit, permits)
	}
	if limit.Stem(name) != name {
		a.Logf("%s for each name, unless a more specific limit matches", text)
	} else {
		a.Logf("%s; %s in use", text, cli.Plural(r.PermitsHeld, "permit"))
	}
	if limit.SkippedByPatterns(name) {
		a.Logf("warning: if %s belongs to a group or a pool, this limit stops its workers; undo it with lock "+
			"unset-limit", name)
	}
	if permits == 0 {
		a.Logf("holders keep their permits, and counted acquires wait; to resume, run: %s",
			resumeLine(name, r.Previous))
	}
	if r.Current == nil {
		a.Logf("warning: the limit ends when the lock is idle, until you run 'mortise cluster upgrade finalize'")
	}
	a.warnIfTeams(name, r.Current)
}

// resumeLine returns the command that restores the limit before a pause. previous may be nil.
func resumeLine(name string, previous *lockv1.LimitSetting) string {
	switch {
	case previous.GetLimit() == 0:
		return setLimitLine + cli.Operand(name) + " LIMIT"
	case previous.Pattern == name:
		return fmt.Sprint(setLimitLine, cli.Operand(name), " ", previous.Limit)
	}
	return unsetLimitLine + cli.Operand(name)
}

func newLockUnsetLimit(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "unset-limit --reason TEXT NAME",
		Short: "Remove the limit of a name or a pattern",
		Long: cli.Example("mortise lock unset-limit --reason resolved export/acme") +
			`Removes the limit that was set for exactly this name or pattern. The next most specific
limit then applies. Without such a limit, a counted acquire must pass its own limit.
The permissions and exit codes are those of 'mortise lock set-limit'.
` + cli.ExitCodes(69, 77),
		Args: cli.ExactArgs(1, "a name or a pattern"),
	}
	return a.limitChange(c, func(ctx context.Context, args []string) error {
		name := args[0]
		r, err := a.setLimit(ctx, &lockv1.SetLimitRequest{Name: name, Remove: true})
		if err != nil {
			return err
		}
		text := name + " has no limit of its own"
		if r.Previous.GetPattern() == name {
			text = fmt.Sprintf("removed the limit %d of %s", r.PreviousLimit, name)
		}
		if l := r.Current; l != nil {
			a.Logf("%s; the limit %d of %s applies", text, l.Limit, l.Pattern)
		} else {
			a.Logf("%s; no pattern covers it, so callers must pass a limit", text)
		}
		a.warnIfTeams(name, r.Previous)
		return nil
	})
}

// limitChange completes a command that changes a limit.
func (a app) limitChange(c *cobra.Command, run cli.Runner) *cobra.Command {
	a.Complete(c, a.LockNames)
	c.Flags().StringVar(&a.Reason, "reason", "", "reason, shown in 'mortise settings history' and the audit log")
	return a.Request(cli.Require(c, "reason"), run)
}

func (a app) setLimit(ctx context.Context, q *lockv1.SetLimitRequest) (*lockv1.SetLimitResponse, error) {
	r, err := a.Locks.SetLimit(ctx, q)
	e, _ := errors.AsType[*cli.Error](err)
	switch reason.FromError(err) {
	case reason.LimitsPending: // the usual text would doubt that the change is stored
		return nil, cli.Errorf(cli.Unreachable, "mortise cluster status, and repeat this command", "%s: %s", a.Op,
			e.GRPCStatus().Message())
	case reason.Unimplemented:
		return nil, cli.WithHint(err, "mortise cluster upgrade status")
	}
	return r, err
}

// warnIfTeams tells the user that a change of a team's limit lasts only until the team's file is applied. l may be nil.
func (a app) warnIfTeams(name string, l *lockv1.LimitSetting) {
	if l.GetPattern() == name && l.Team != "" {
		a.Logf("warning: the limit %q belongs to the team %s; change its file too, or 'mortise team apply' will "+
			"undo this", name, l.Team)
	}
}
