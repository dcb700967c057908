package cli

import (
	"context"
	"fmt"
	"strings"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

func newLockRelease(a *app) *cobra.Command {
	var force, yes bool
	var reason string
	var token uint64
	c := &cobra.Command{
		Use:   "release --force --reason TEXT NAME",
		Short: "Force-release a lock held by another client",
		Long: example("mortise lock release --force --reason 'worker 17 is gone' invoice/7") +
			`Lists the lock's current holds (at most 1,000), asks for confirmation, and releases
them. With --token, releases only that hold. Holds granted in the meantime are not
affected. It also ends a minimum hold, even after the holder has released the lock.

The holder is notified but may keep running; only a store that checks fencing tokens
will reject its writes. The gateway logs the release and its reason as a warning
with audit=true.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one name"),
	}
	a.complete(a.requestFlags(c), a.lockNames)
	f := c.Flags()
	f.BoolVar(&force, "force", false, "acknowledge that the holder may still be running (required)")
	f.StringVar(&reason, "reason", "", "reason, recorded in the gateway's audit log (required)")
	f.Uint64Var(&token, "token", 0, "release only the hold with this fencing token")
	f.BoolVar(&yes, "yes", false, yesUsage)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		name := args[0]
		again := "mortise lock release --force --reason TEXT " + shellQuote(name)
		switch {
		case !force:
			return usagef(again, "releasing another client's lock requires --force")
		case reason == "":
			return usagef(again, "--reason is required for the audit log")
		}
		r, err := a.describe(cmd.Context(), name, tierFlag{})
		if err != nil {
			return err
		}
		if r.MinHoldToken != 0 && (token == 0 || token == r.MinHoldToken) {
			return a.endMinHold(cmd, r, reason, yes)
		}
		if len(r.Holders) == 0 {
			return &Error{
				Kind: NotFound, Next: tierFlag{}.showCommand(name),
				Err: fmt.Errorf("lock %s is not held in the strict tier; fast locks cannot be force-released", name),
			}
		}
		plan := "this will force-release " + name + ", held by"
		var tokens []string
		var targets []uint64
		for _, h := range r.Holders {
			tokens = append(tokens, fmt.Sprint(h.Token))
			if token == 0 || token == h.Token {
				targets = append(targets, h.Token)
				plan += fmt.Sprintf(" %s (token %d, held for %s)", h.Client, h.Token, formatMillis(h.HeldForMS))
			}
		}
		if len(targets) == 0 {
			return &Error{
				Kind: NotFound,
				Err: fmt.Errorf("no hold of %s has token %d; current tokens: %s",
					name, token, strings.Join(tokens, ", ")),
				Next: tierFlag{}.showCommand(name),
			}
		}
		if err := a.confirm(cmd, yes, plan+"; the holder may still be running"); err != nil {
			return err
		}
		// Release by fencing token, so that a retry after a lost response cannot release the next holder's
		// lock.
		ended := 0
		for _, t := range targets {
			req := &lockv1.ForceReleaseRequest{Name: name, Token: &t, Reason: withUser(reason)}
			res, err := call(cmd.Context(), a, "lock release "+name,
				func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ForceReleaseResponse, error) {
					res, err := lockClient(cc).ForceRelease(ctx, req)
					if token == 0 && tokenNotCurrent(err) {
						return nil, nil // the hold has already ended
					}
					return res, err
				})
			if err != nil {
				if ended > 0 {
					a.logf("released %s of %s before the failure", plural(ended, "hold"), name)
				}
				return err
			}
			ended += int(res.GetHoldsReleased())
		}
		a.logf("released %s of %s", plural(ended, "hold"), name)
		return nil
	}
	return c
}

// endMinHold ends the minimum hold of a lock that has no holder.
func (a *app) endMinHold(cmd *cobra.Command, r lockRow, reason string, yes bool) error {
	plan := fmt.Sprintf("this will end the minimum hold of %s, which has %s left", r.Name, formatMillis(r.DelayedMS))
	if err := a.confirm(cmd, yes, plan); err != nil {
		return err
	}
	req := &lockv1.ForceReleaseRequest{Name: r.Name, Token: &r.MinHoldToken, Reason: withUser(reason)}
	_, err := call(cmd.Context(), a, "lock release "+r.Name,
		func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ForceReleaseResponse, error) {
			res, err := lockClient(cc).ForceRelease(ctx, req)
			if tokenNotCurrent(err) {
				return nil, nil // it has elapsed
			}
			return res, err
		})
	if err == nil {
		a.logf("the minimum hold of %s has ended", r.Name)
	}
	return err
}
