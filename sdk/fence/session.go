package fence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

const (
	// clientTimeouts end a transaction whose client sends no statement or data, or reads no result. They must be set
	// before the fence row is locked. MariaDB's idle timeouts replace wait_timeout if they are set.
	clientTimeouts = "'wait_timeout', 'net_read_timeout', 'net_write_timeout', " +
		"'idle_transaction_timeout', 'idle_write_transaction_timeout'"
	// statementTimeouts end a running statement. They must be set after the check, which may have to wait until the
	// previous holder's transaction times out. MariaDB has only the first variable, and MySQL only the second.
	statementTimeouts = "'max_statement_time', 'max_execution_time'"
)

// session runs one transaction with lowered timeouts.
type session interface {
	BeginTx(context.Context, *sql.TxOptions) (*sql.Tx, error)
	// limit lowers a group of MySQL's timeouts to about d. It leaves stricter ones unchanged.
	limit(ctx context.Context, tx *sql.Tx, group string, d time.Duration) error
	// close undoes limit after the transaction has ended.
	close(ctx context.Context)
}

func (t Table) openSession(ctx context.Context, db *sql.DB) (session, error) {
	if t.Dialect != MySQL {
		return plainSession{db}, nil
	}
	conn, err := db.Conn(ctx)
	return &mysqlSession{Conn: conn}, err
}

// plainSession sets no timeouts. In PostgreSQL the check sets them, and SQLite has no server that could enforce them.
type plainSession struct{ *sql.DB }

func (plainSession) limit(context.Context, *sql.Tx, string, time.Duration) error { return nil }
func (plainSession) close(context.Context)                                       {}

// mysqlSession reserves a connection, because MySQL's settings outlive the transaction and must be restored.
type mysqlSession struct {
	*sql.Conn
	undo []string // assignments that restore the lowered variables
}

func (s *mysqlSession) limit(ctx context.Context, tx *sql.Tx, group string, d time.Duration) error {
	rows, err := tx.QueryContext(ctx, "SHOW SESSION VARIABLES WHERE Variable_name IN ("+group+")")
	if err != nil {
		return err
	}
	defer rows.Close()
	var lower []string
	for rows.Next() {
		var name, text string
		if err := rows.Scan(&name, &text); err != nil {
			return err
		}
		current, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		limit := max(math.Ceil(d.Seconds()), 1)
		if name == "max_execution_time" {
			limit *= 1000 // in milliseconds
		}
		if current == 0 && !strings.HasPrefix(name, "idle_") || current > limit { // 0 disables a timeout
			lower = append(lower, fmt.Sprintf("SESSION %s = %.0f", name, limit))
			s.undo = append(s.undo, fmt.Sprintf("SESSION %s = %s", name, text))
		}
	}
	if err := rows.Err(); err != nil || len(lower) == 0 {
		return err
	}
	_, err = tx.ExecContext(ctx, "SET "+strings.Join(lower, ", "))
	return err
}

// close discards the connection if its variables cannot be restored, which includes the case that ctx has ended.
func (s *mysqlSession) close(ctx context.Context) {
	if len(s.undo) > 0 {
		if _, err := s.ExecContext(ctx, "SET "+strings.Join(s.undo, ", ")); err != nil {
			_ = s.Raw(func(any) error { return driver.ErrBadConn }) // returns that error
		}
	}
	s.Close()
}
