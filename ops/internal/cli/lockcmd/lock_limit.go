package lockcmd

import (
	"context"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/textfile"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

func newLockSetLimit(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "set-limit --reason TEXT NAME LIMIT",
		Short: "Change the limit of a semaphore that is in use",
		Long: cli.Example("mortise lock set-limit --reason expansion gpu 16") +
			`Changes the number of permits of a counted lock that has holders or waiters. A higher
limit admits waiters at once. A lower one evicts no holder: grants resume when enough
permits have been released. It cannot be lower than the permits that one waiter needs.

The new limit overrides the one that clients pass, until the lock has no holder and no
waiter. The next acquire then sets the limit again, so update the clients as well. The
gateway logs the change and its reason with audit=true.
` + cli.ExitCodes(69, 77),
		Args: cli.ExactArgs(2, "a name and a limit"),
	}
	a.Complete(c, a.LockNames)
	c.Flags().StringVar(&a.Reason, "reason", "", "reason, "+cli.InAuditLog)
	return a.Request(cli.Require(c, "reason"), func(ctx context.Context, args []string) error {
		name := args[0]
		limit, err := textfile.Int(args[1])
		if err != nil || limit < 1 || limit > mortise.MaxPermits {
			return cli.Usagef("mortise lock set-limit --reason TEXT "+cli.Operand(name)+" LIMIT",
				"LIMIT must be 1 to %d, got %q", mortise.MaxPermits, args[1])
		}
		r, err := a.Locks.SetLimit(ctx, &lockv1.SetLimitRequest{Name: name, Limit: new(uint32(limit))})
		if err != nil {
			return err
		}
		inUse := cli.Plural(r.PermitsHeld, "permit")
		if a.Unconfirmed() {
			a.Logf("the limit of %s is now %d; %s in use", name, limit, inUse)
		} else {
			a.Logf("changed the limit of %s from %d to %d; %s in use", name, r.PreviousLimit, limit, inUse)
		}
		return nil
	})
}
