package lockcmd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

func newLockTakeOver(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "take-over --for DURATION --reason TEXT NAME",
		Short: "Replace a lock's reservation, ahead of its waiters",
		Long: cli.Example(`mortise lock take-over --for 1h --reason incident-512 --value frozen staging`) +
			`Shows the lock's reservation, asks for confirmation, replaces it with a new reservation
of your identity, and prints the new handle. Waiters keep their places. The old handle
stops working, and a running claim loses the lock. Its process is notified but may keep
running; only a store that checks fencing tokens will reject its writes.

Exits with 66 if the lock has no reservation, or if the reservation changes before the
take-over. Needs the verbs force and read. The gateway logs the take-over and its reason
with audit=true. See docs/use/reservations.md.
` + cli.ExitCodes(66, 69, 77),
		Args: oneName,
	}
	a.Complete(c, a.LockNames)
	duration := addDuration(c)
	value := c.Flags().String("value", "", "text that others see with the new reservation; at most 1,024 bytes")
	owner := c.Flags().String("owner", "", "client name shown in listings (default: host and process)")
	token := c.Flags().Uint64("token", 0, "replace only the reservation with this token")
	flags := cli.ChangeFlags{Reason: cli.InAuditLog, NoResult: true}
	a.Change(c, flags, func(ctx context.Context, args []string) error {
		l, err := a.Locks.Describe(ctx, &lockv1.DescribeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		if err := checkReplaceable(l, *token); err != nil {
			return err
		}
		if err := a.Confirm("%s", describeTakeOver(l)); err != nil {
			return err
		}
		return a.takeOver(ctx, &lockv1.TakeOverRequest{
			Name: l.Name, Token: l.Reservation.Token, ReservationKey: 1 + rand.Uint64N(lockv1.MaxReservationKey),
			MinHoldMs: uint64((*duration + time.Millisecond - 1) / time.Millisecond), Value: *value,
			Client: mortise.Config{ClientName: *owner}.WithDefaults().ClientName,
		})
	})
	return cli.Require(c, "reason")
}

// checkReplaceable returns an error unless the lock has a reservation with the given token, or any if that is 0.
func checkReplaceable(l *lockv1.DescribeResponse, token uint64) error {
	name, r := cli.Operand(l.Name), l.Reservation
	switch {
	case r == nil && (len(l.Holders) > 0 || l.MinHoldToken != 0):
		return cli.Errorf(cli.NotFound, "mortise lock release --force --reason TEXT "+name,
			"lock %s is in use without a reservation, and only a reservation can be taken over", l.Name)
	case r == nil:
		return cli.Errorf(cli.NotFound, "mortise lock reserve --for DURATION "+name,
			"lock %s has no reservation to take over", l.Name)
	case token != 0 && token != r.Token:
		return cli.Errorf(cli.NotFound, cli.TierFlag{}.ShowCommand(l.Name),
			"the reservation of %s has token %d, not %d", l.Name, r.Token, token)
	}
	return nil
}

// describeTakeOver tells what the take-over of a reserved lock would end.
func describeTakeOver(l *lockv1.DescribeResponse) string {
	text := fmt.Sprintf("this will take over %s, which is %s", l.Name, describeWithValue(l.Reservation))
	for _, h := range l.Holders {
		text += fmt.Sprintf("; %s (token %d) loses the lock, but may still be running", h.Client, h.Token)
	}
	if l.Waiters > 0 {
		text += "; " + cli.Plural(l.Waiters, "waiter") + " will keep waiting"
	}
	return text
}

// takeOver sends q and prints the new handle. It never tries a newer token, because the user has not confirmed the
// take-over of that reservation.
func (a app) takeOver(ctx context.Context, q *lockv1.TakeOverRequest) error {
	r, err := a.Locks.TakeOver(ctx, q)
	if reason.FromError(err) == reason.ReservationEnded {
		return cli.Errorf(cli.NotFound, "run the command again to see the lock's current reservation",
			"the reservation of %s has ended or changed, so you do not have the lock", q.Name)
	}
	if e, ok := errors.AsType[*cli.Error](err); ok && a.Unconfirmed() {
		e.Next = cli.TierFlag{}.ShowCommand(q.Name) // it prints the handle
	}
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(a.Out, r.GetReservation().GetHandle())
	return err
}
