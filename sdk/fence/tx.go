package fence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"strings"
)

// Tx is an open transaction: a [*sql.Tx], a type that embeds one, or the result of [Pgx].
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	// Rollback is never called. It makes the compiler reject a pool or a connection, which would commit the check
	// separately from the write.
	Rollback() error
}

type queryingTx interface {
	Tx
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// PgxTx is the part of pgx.Tx that [Pgx] needs. Tag is pgconn.CommandTag, which the compiler infers, so that this
// package does not have to import pgx.
type PgxTx[Tag any] interface {
	Exec(ctx context.Context, query string, args ...any) (Tag, error)
	Rollback(ctx context.Context) error
}

// Pgx adapts a native transaction of pgx or pgxpool for [Table.Join] and [Table.Check]:
//
//	err := table.Join(ctx, fence.Pgx(tx), grant)
func Pgx[Tag interface{ RowsAffected() int64 }](tx PgxTx[Tag]) Tx {
	if tx == nil {
		return nil
	}
	return pgxAdapter[Tag]{tx}
}

type pgxAdapter[Tag interface{ RowsAffected() int64 }] struct{ tx PgxTx[Tag] }

func (a pgxAdapter[Tag]) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	tag, err := a.tx.Exec(ctx, query, args...)
	return driver.RowsAffected(tag.RowsAffected()), err
}

func (a pgxAdapter[Tag]) Rollback() error { return a.tx.Rollback(context.Background()) }

var errEndedEarly = errors.New("the fenced transaction ended early, so later statements were not fenced; " +
	"do not commit, roll back, run DDL or continue after an error in it")

// marker is a savepoint, or in PostgreSQL a local setting. It exists only until its transaction ends.
type marker struct {
	tx      queryingTx
	dialect Dialect
	name    string
}

func (m marker) set(ctx context.Context) error {
	if m.dialect == Postgres {
		return nil // check_and_limit.sql has set it
	}
	_, err := m.tx.ExecContext(ctx, "SAVEPOINT mortise_"+m.name)
	return err
}

// verify returns an error unless the transaction of set is still open. It can be called only once.
func (m marker) verify(ctx context.Context) error {
	if m.dialect == Postgres {
		open, err := hasRows(ctx, m.tx, "SELECT 1 WHERE current_setting('mortise."+m.name+"', true) = 'set'")
		if err == nil && !open {
			return errEndedEarly
		}
		return err
	}
	_, err := m.tx.ExecContext(ctx, "RELEASE SAVEPOINT mortise_"+m.name)
	if err != nil && strings.Contains(err.Error(), "mortise_"+m.name) {
		return errEndedEarly
	}
	return err
}
