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
	//go:embed check_and_limit.sql
	checkAndLimit string
	//go:embed idle_timeout.sql
	hasIdleTimeout string
)

var warnUnbounded = sync.OnceFunc(func() {
	slog.Warn("fence: nothing ends the transaction of a paused holder, which then blocks the next one; " +
		"in PostgreSQL connect all holders as one role, in MariaDB set idle_transaction_timeout, " +
		"and in MySQL use Table.Tx")
})

// fill replaces the placeholders of a shared statement. more has further placeholders, each followed by its value.
func fill(statement, table string, g Grant, more ...string) string {
	key := fmt.Sprintf("hashtextextended('%x', '%s'::regclass::oid::bigint)", g.Name(), table)
	seconds := int64(max(math.Ceil(time.Until(g.Deadline()).Seconds()), 1))
	return strings.NewReplacer(append(more, "{table}", table, "{key}", key, "{token}", fmt.Sprint(int64(g.Token())),
		"{seconds}", fmt.Sprint(seconds))...).Replace(statement)
}

// recordWithTimeouts checks grants[i] and sets PostgreSQL's timeouts. docs/reference/fence-sql.md has the invariants.
func recordWithTimeouts(ctx context.Context, tx Tx, table string, grants []Grant, i int, ms int64) (bool, error) {
	// A driver would prepare each new text that has parameters. The server decodes this literal like a parameter.
	resource := fmt.Sprintf("convert_from(decode('%x', 'hex'), pg_client_encoding())", grants[i].Name())
	statement := fill(checkAndLimit, table, grants[i], "{resource}", resource, "{ms}", fmt.Sprint(ms),
		"{first}", fmt.Sprint(i == 0), "{last}", fmt.Sprint(i == len(grants)-1))
	if accepted, err := hasRows(ctx, tx, statement); err != nil || accepted {
		return accepted, err
	}
	if err := takeAdvisoryLock(ctx, tx, table, grants[i]); err != nil {
		return false, err
	}
	return hasRows(ctx, tx, statement) // with the advisory lock, only a stale token yields no row
}

// takeAdvisoryLock takes the advisory lock of g's resource in PostgreSQL. While it waits, it ends the connection that
// owns the lock if the owner has a lower token, and its current statement or pause has lasted for g's remaining lease.
func takeAdvisoryLock(ctx context.Context, tx Tx, table string, g Grant) error {
	taken, err := hasRows(ctx, tx, fill(tryAdvisoryLock, table, g))
	if err != nil || taken {
		return err
	}
	protected, err := hasRows(ctx, tx, fill(ownerIsProtected, table, g))
	if err != nil {
		return err
	}
	if protected {
		warnUnbounded()
	}
	_, err = tx.ExecContext(ctx, fill(awaitAdvisoryLock, table, g))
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
