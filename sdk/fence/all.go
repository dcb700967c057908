package fence

import (
	"context"
	"database/sql"
	"errors"
	"math"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// TxAll is like [Table.Tx] for the result of [mortise.Client.LockAll]. It checks the names in byte order, so that two
// transactions cannot deadlock on the fence rows, and rolls back if any of the grants ends.
func (t Table) TxAll(ctx context.Context, db *sql.DB, gs *mortise.Grants, fn func(*sql.Tx) error) error {
	grants, err := checkGrants(gs)
	if err != nil {
		return err
	}
	return t.run(ctx, db, gs, grants, fn)
}

// JoinAll is like [Table.Join] for the result of [mortise.Client.LockAll]. It checks the names as [Table.TxAll] does.
func (t Table) JoinAll(ctx context.Context, tx Tx, gs *mortise.Grants) error {
	grants, err := checkGrants(gs)
	if err != nil {
		return err
	}
	for _, g := range grants {
		if err := t.Join(ctx, tx, g); err != nil {
			return err
		}
	}
	return gs.Err()
}

func checkGrants(gs *mortise.Grants) (grants []Grant, _ error) {
	if gs == nil {
		return nil, errors.New("fence: the grants must not be nil")
	}
	for _, g := range gs.All() {
		if err := checkGrant(g); err != nil {
			return nil, err
		}
		grants = append(grants, g)
	}
	return grants, gs.Err()
}

// leaseLeft returns the time until the first of the grants' deadlines.
func leaseLeft(grants []Grant) time.Duration {
	left := time.Duration(math.MaxInt64)
	for _, g := range grants {
		left = min(left, time.Until(g.Deadline()))
	}
	return left
}
