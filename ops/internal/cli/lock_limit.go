package cli

import (
	"context"
	"strconv"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

func newLockSetLimit(a *app) *cobra.Command {
	var reason string
	c := &cobra.Command{
		Use:   "set-limit --reason TEXT NAME LIMIT",
		Short: "Change the limit of a semaphore that is in use",
		Long: example("mortise lock set-limit --reason expansion gpu 16") +
			`Changes the number of permits of a counted lock that has holders or waiters. A higher
limit admits waiters at once. A lower one evicts no holder: grants resume when enough
permits have been released. It cannot be lower than the permits that one waiter needs.

The new limit overrides the one that clients pass, until the lock has no holder and no
waiter. The next acquire then sets the limit again, so update the clients as well. The
gateway logs the change and its reason with audit=true.
` + exitCodesHelp(69, 77),
		Args: exactArgs(2, "a name and a limit"),
	}
	a.complete(a.requestFlags(c), a.lockNames)
	c.Flags().StringVar(&reason, "reason", "", "reason, recorded in the gateway's audit log (required)")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		name, again := args[0], "mortise lock set-limit --reason TEXT "+shellQuote(args[0])+" LIMIT"
		limit, err := strconv.Atoi(args[1])
		switch {
		case err != nil || limit < 1 || limit > mortise.MaxPermits:
			return usagef(again, "LIMIT must be 1 to %d, got %q", mortise.MaxPermits, args[1])
		case reason == "":
			return usagef(again, "--reason is required for the audit log")
		}
		req := &lockv1.SetLimitRequest{Name: name, Limit: uint32(limit), Reason: withUser(reason)}
		res, err := call(cmd.Context(), a, "lock set-limit "+name,
			func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.SetLimitResponse, error) {
				return lockClient(cc).SetLimit(ctx, req)
			})
		if err == nil {
			a.logf("changed the limit of %s from %d to %d; %s in use", name, res.PreviousLimit, limit,
				plural(int(res.PermitsHeld), "permit"))
		}
		return err
	}
	return c
}
