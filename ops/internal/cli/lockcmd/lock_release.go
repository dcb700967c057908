package lockcmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/spf13/cobra"
)

func newLockRelease(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "release --force --reason TEXT NAME",
		Short: "Force-release a lock held by another client",
		Long: cli.Example(`
			mortise lock release --force --reason 'worker 17 is gone' invoice/7
			mortise lock release --force --reason leaked --reserved-by payouts ""`) +
			`Lists the lock's current holds (at most 1,000), asks for confirmation, and releases
them. With --token, releases only that hold. Holds granted in the meantime are not
affected. It also ends a minimum hold, even after the holder has released the lock.
For a reserved lock, it ends the reservation and whichever claim then holds it. The
first waiter then gets the lock; to get it yourself, use 'mortise lock take-over'.

With --reserved-by, NAME is a prefix, and "" selects all locks. The command then ends
every reservation and minimum hold of that identity, and the holds under them, one
lock at a time. Its other holds are not affected. The identity of all superusers is
"superuser".

The holder is notified but may keep running; only a store that checks fencing tokens
will reject its writes. The gateway logs the release and its reason as a warning
with audit=true.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one name or prefix"),
	}
	a.Complete(c, a.LockNames)
	c.Flags().Bool("force", false, "acknowledge that the holder may still be running")
	token := c.Flags().Uint64("token", 0, "release only the hold with this fencing token")
	identity := c.Flags().String("reserved-by", "", "end all reservations and minimum holds of this `identity`")
	flags := cli.ChangeFlags{Reason: cli.InAuditLog, NoResult: true}
	a.Change(c, flags, func(ctx context.Context, args []string) error {
		if c.Flags().Changed("reserved-by") {
			if *identity == "" || *token != 0 {
				return cli.Usagef("mortise lock release --help",
					"--reserved-by needs an identity, and excludes --token")
			}
			return a.endReservationsOf(ctx, *identity, args[0])
		}
		l, err := a.Locks.Describe(ctx, &lockv1.DescribeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		if r := l.Reservation; r != nil && (*token == 0 || *token == r.Token) {
			return a.endMinHold(ctx, l.Name, r.Token, "reservation",
				"is "+describeWithValue(r)+"; a holder under it loses the lock, but may still be running")
		}
		if l.MinHoldToken != 0 && (*token == 0 || *token == l.MinHoldToken) {
			return a.endMinHold(ctx, l.Name, l.MinHoldToken, "minimum hold", "has "+cli.Millis(l.DelayedMs)+" left")
		}
		return a.forceRelease(ctx, l, *token)
	})
	return cli.Require(c, "force", "reason")
}

// forceRelease ends the lock's hold with the given token, or all of its holds if that is 0.
func (a app) forceRelease(ctx context.Context, l *lockv1.DescribeResponse, token uint64) error {
	show, holders := cli.TierFlag{}.ShowCommand(l.Name), ""
	var tokens []string
	var targets []uint64
	for _, h := range l.Holders {
		tokens = append(tokens, fmt.Sprint(h.Token))
		if token == 0 || token == h.Token {
			targets = append(targets, h.Token)
			holders += fmt.Sprintf(" %s (token %d, held for %s)", h.Client, h.Token, cli.Millis(h.HeldForMs))
		}
	}
	switch {
	case len(tokens) == 0:
		return cli.Errorf(cli.NotFound, show,
			"lock %s is not held in the strict tier; fast locks cannot be force-released", l.Name)
	case len(targets) == 0 && l.HoldersOmitted > 0: // the token may be that of an omitted holder
		targets, holders = []uint64{token}, fmt.Sprintf(" the holder with token %d", token)
	case len(targets) == 0:
		return cli.Errorf(cli.NotFound, show, "no hold of %s has token %d; current tokens: %s",
			l.Name, token, strings.Join(tokens, ", "))
	}
	if l.HoldersOmitted > 0 && token == 0 {
		holders += ", and leave " + cli.Plural(l.HoldersOmitted, "more hold")
	}
	if l.Reservation != nil {
		holders += "; this also ends the reservation"
	} else if ms := diagnosis.MinHoldAtAcquire(l.Holders[0]); ms > 0 {
		holders += "; this also ends the minimum hold (" + cli.Millis(ms) + " at the acquire)"
	} else if l.Mode == lockv1.Mode_MODE_EXCLUSIVE { // SetMinHold may have added a minimum hold
		holders += "; this also ends any minimum hold"
	}
	err := a.Confirm("this will force-release %s, held by%s; the holder may still be running", l.Name, holders)
	if err != nil {
		return err
	}
	// Release by fencing token, so that a retry after a lost response cannot release the next holder's lock.
	ended := 0
	for _, t := range targets {
		r, err := a.Locks.ForceRelease(ctx, &lockv1.ForceReleaseRequest{Name: l.Name, Token: &t})
		switch {
		case hasEnded(err) && token != 0 && !a.Unconfirmed():
			return cli.WithHint(err, show)
		case err != nil && !hasEnded(err):
			if ended > 0 {
				a.Logf("released %s of %s before the failure", cli.Plural(ended, "hold"), l.Name)
			}
			return err
		}
		ended += int(r.GetHoldsReleased())
	}
	if a.Unconfirmed() {
		a.Logf("%s of %s ended", cli.Plural(len(targets), "hold"), l.Name)
		return nil
	}
	others := ""
	if n := len(targets) - ended; n > 0 {
		others = "; " + cli.Plural(n, "hold") + " had already ended"
	}
	a.Logf("released %s of %s%s", cli.Plural(ended, "hold"), l.Name, others)
	return nil
}

func hasEnded(err error) bool { return reason.FromError(err) == reason.TokenNotCurrent }

// endMinHold ends a reservation, or the minimum hold of a lock that has no holder. kind says which.
func (a app) endMinHold(ctx context.Context, name string, token uint64, kind, state string) error {
	err := a.Confirm("this will end the %s of %s, which %s", kind, name, state)
	if err == nil {
		_, err = a.Locks.ForceRelease(ctx, &lockv1.ForceReleaseRequest{Name: name, Token: &token})
	}
	if err != nil && !hasEnded(err) {
		return err
	}
	if err != nil && !a.Unconfirmed() { // the lock may have another reservation by now
		a.Logf("the %s of %s with token %d had already ended; nothing was released", kind, name, token)
		return nil
	}
	a.Logf("the %s of %s has ended", kind, name)
	return nil
}
