package fence

import (
	"context"
	"database/sql"
	_ "embed"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync"
	"time"
)

// In PostgreSQL, an advisory lock shows which connection has locked a resource's row, so that the next holder can end
// that connection if it stalls. docs/internals/sql-advisory-locks.md explains the statements, which all SDKs share.
var (
	//go:embed advisory_try.sql
	tryAdvisoryLock string
	//go:embed advisory_protected.sql
	ownerIsProtected string
	//go:embed advisory_wait.sql
	awaitAdvisoryLock string
	//go:embed idle_timeout.sql
	hasIdleTimeout string
)

var warnUnbounded = sync.OnceFunc(func() {
	slog.Warn("fence: nothing ends the transaction of a paused holder, which then blocks the next one; " +
		"in PostgreSQL connect all holders as one role, in MariaDB set idle_transaction_timeout, " +
		"and in MySQL use Table.Tx")
})

// takeAdvisoryLock takes the advisory lock of g's resource in PostgreSQL. While it waits, it ends the connection that
// owns the lock if the owner has a lower token, and its current statement or pause has lasted for g's remaining lease.
func takeAdvisoryLock(ctx context.Context, tx Tx, table string, g Grant) error {
	key := fmt.Sprintf("hashtextextended('%x', '%s'::regclass::oid::bigint)", g.Name(), table)
	seconds := int64(max(math.Ceil(time.Until(g.Deadline()).Seconds()), 1))
	fill := strings.NewReplacer("{key}", key, "{token}", fmt.Sprint(int64(g.Token())),
		"{seconds}", fmt.Sprint(seconds)).Replace

	taken, err := hasRows(ctx, tx, fill(tryAdvisoryLock))
	if err != nil || taken {
		return err
	}
	protected, err := hasRows(ctx, tx, fill(ownerIsProtected))
	if err != nil {
		return err
	}
	if protected {
		warnUnbounded()
	}
	_, err = tx.ExecContext(ctx, fill(awaitAdvisoryLock))
	return err
}

// hasRows reports whether a statement affects any row. PostgreSQL also reports selected rows as affected.
func hasRows(ctx context.Context, tx Tx, query string, args ...any) (bool, error) {
	r, err := tx.ExecContext(ctx, query, args...)
	if err != nil {
		return false, err
	}
	n, err := r.RowsAffected()
	return n > 0, err
}

// warnWithoutIdleTimeout is for the databases that have no advisory locks of a transaction.
func (t Table) warnWithoutIdleTimeout(ctx context.Context, tx Tx) error {
	if querying, ok := tx.(queryingTx); ok && t.Dialect == MySQL {
		err := querying.QueryRowContext(ctx, hasIdleTimeout).Scan(new(int))
		if !errors.Is(err, sql.ErrNoRows) {
			return err
		}
	}
	warnUnbounded()
	return nil
}
