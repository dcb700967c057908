package lockcmd

import (
	"context"
	"slices"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// endReservationsOf ends the reservations and minimum holds of an identity, in the locks with the prefix.
func (a app) endReservationsOf(ctx context.Context, identity, prefix string) error {
	targets, unreachable, err := a.listReservationsOf(ctx, identity, prefix)
	if err != nil {
		return err
	}
	if len(targets) == 0 && len(unreachable) == 0 {
		a.explainStar(prefix)
		return cli.Errorf(cli.NotFound, "mortise policy show",
			"identity %s has no reservations or minimum holds in the locks that you may read", identity)
	}
	if len(targets) > 0 {
		err := a.Confirm("this will end the reservations and minimum holds of identity %s in %s, such as %s; a "+
			"holder under them loses its lock, but may still be running",
			identity, cli.Plural(len(targets), "lock"), targets[0].Name)
		if err != nil {
			return err
		}
	}
	for i, q := range targets {
		if _, err := a.Locks.ForceRelease(ctx, q); err != nil && !hasEnded(err) {
			a.Logf("released %d of %s before the failure", i, cli.Plural(len(targets), "lock"))
			return err
		}
	}
	if len(unreachable) > 0 {
		return cli.Errorf(cli.Unreachable, "repeat this command when those shards are available",
			"released %s, but shards %v did not respond and may have more", cli.Plural(len(targets), "lock"),
			unreachable)
	}
	a.Logf("the reservations and minimum holds of %s have ended in %s", identity, cli.Plural(len(targets), "lock"))
	return nil
}

// listReservationsOf returns the requests that end them, and the shards that did not respond. Each request has a
// fencing token, so it cannot affect a later holder.
func (a app) listReservationsOf(
	ctx context.Context, identity, prefix string,
) (targets []*lockv1.ForceReleaseRequest, unreachable []uint32, _ error) {
	ctx, done := cli.ReuseConnection(ctx)
	defer done()
	q := &lockv1.ListRequest{Prefix: prefix, ReservedBy: identity, PageSize: new(uint32(maxPage))}
	for more := true; more; more = q.PageToken != "" {
		r, err := a.Locks.List(ctx, q)
		if err != nil {
			return nil, nil, err
		}
		for _, l := range r.Locks {
			if token := minHoldToken(l); token != 0 {
				targets = append(targets, &lockv1.ForceReleaseRequest{Name: l.Name, Token: &token})
			}
		}
		unreachable, q.PageToken = append(unreachable, r.UnreachableShards...), r.NextPageToken
	}
	slices.Sort(unreachable)
	return targets, slices.Compact(unreachable), nil
}

// minHoldToken returns the token with which ForceRelease ends a lock's reservation or minimum hold, or 0.
func minHoldToken(l *lockv1.DescribeResponse) uint64 {
	switch {
	case l.Reservation != nil:
		return l.Reservation.Token
	case len(l.Holders) == 1:
		return l.Holders[0].Token
	}
	return l.MinHoldToken
}
