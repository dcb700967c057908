package fence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// DefaultName is the table name used if Table.Name is empty.
const DefaultName = "mortise_fence"

// MaxResourceBytes is the maximum length of a resource name.
const MaxResourceBytes = 1024

// ErrStale means that the resource has accepted a higher token from a newer holder. The transaction must be
// rolled back.
var ErrStale = errors.New("fence: stale token")

// StaleError identifies a rejected token and its resource. It matches [ErrStale].
type StaleError struct {
	Resource string
	Token    mortise.Token
}

// Error names the token and the resource.
func (e *StaleError) Error() string {
	return fmt.Sprintf("fence: stale token %d for %q: a higher token was already accepted", e.Token, e.Resource)
}

// Unwrap returns ErrStale.
func (e *StaleError) Unwrap() error { return ErrStale }

// Dialect selects the SQL syntax. The zero value is invalid.
type Dialect int

// Supported dialects.
const (
	Postgres Dialect = iota + 1
	SQLite           // version 3.24 or newer
)

// Table describes the SQL table that stores the highest token of each resource. Dialect is required. A Table
// is stateless and safe for concurrent use.
type Table struct {
	// Name is "table" or "schema.table", at most 127 bytes. Each part consists of ASCII letters, digits and
	// underscores and does not start with a digit. Default: [DefaultName].
	Name    string
	Dialect Dialect
}

// name returns the table name after validating it, since it is interpolated into SQL.
func (t Table) name() (string, error) {
	if t.Dialect != Postgres && t.Dialect != SQLite {
		return "", fmt.Errorf("fence: Table.Dialect must be Postgres or SQLite (got %d)", t.Dialect)
	}
	if t.Name == "" {
		return DefaultName, nil
	}
	dots := 0
	for i, c := range []byte(t.Name) {
		switch {
		case c == '_', 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z':
		case '0' <= c && c <= '9' && i > 0 && t.Name[i-1] != '.':
		case c == '.' && i > 0 && i < len(t.Name)-1:
			dots++
		default:
			dots = 2
		}
	}
	if dots > 1 || len(t.Name) > 127 {
		return "", fmt.Errorf("fence: Table.Name must be letters, digits, underscores and one dot, at most 127 "+
			"bytes (got %q)", t.Name)
	}
	return t.Name, nil
}

// DDL returns the CREATE TABLE IF NOT EXISTS statement for t. It panics if Name or Dialect is invalid.
func (t Table) DDL() string {
	name, err := t.name()
	if err != nil {
		panic(err)
	}
	if t.Dialect == SQLite {
		return "CREATE TABLE IF NOT EXISTS " + name +
			" (resource TEXT PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID"
	}
	return "CREATE TABLE IF NOT EXISTS " + name + " (resource TEXT PRIMARY KEY, token BIGINT NOT NULL)"
}

// Check records tok for resource, or returns a [*StaleError] if a higher token is recorded. Call it in the
// transaction of the protected write, before that write, and roll back on any error. resource must be 1 to
// [MaxResourceBytes] bytes.
//
// Check locks the resource's row until tx ends. Unlike [Table.Tx] it sets no timeouts, so a caller that
// pauses inside tx blocks the next holder.
//
// In PostgreSQL at REPEATABLE READ or SERIALIZABLE, concurrent checks can fail with a serialization error
// (SQLSTATE 40001); retry the transaction.
func (t Table) Check(ctx context.Context, tx *sql.Tx, resource string, tok mortise.Token) error {
	name, err := t.name()
	if err != nil {
		return err
	}
	if resource == "" || len(resource) > MaxResourceBytes {
		return fmt.Errorf("fence: resource must have 1 to %d bytes (got %d)", MaxResourceBytes, len(resource))
	}
	if tok <= 0 || tok >= 1<<53 { // a larger value would fence out all future grants
		return fmt.Errorf("fence: token must be 1 to 2^53-1 (got %d)", tok)
	}
	// The upsert locks the row before comparing tokens, and affects no row if the stored token is higher.
	stmt := "INSERT INTO " + name + " AS f (resource, token) VALUES ($1, $2) " +
		"ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token"
	r, err := tx.ExecContext(ctx, stmt, resource, int64(tok))
	if err != nil {
		return fmt.Errorf("fence: check of %q: %w", resource, err)
	}
	n, err := r.RowsAffected()
	if err != nil {
		return fmt.Errorf("fence: check of %q: %w", resource, err)
	}
	if n == 0 {
		return &StaleError{Resource: resource, Token: tok}
	}
	return nil
}

// ErrNotExclusive is returned by [Table.Tx] for a shared or counted grant, for which a lower token does not
// imply a stale holder.
var ErrNotExclusive = errors.New("fence: fencing requires an exclusive lock")

// ErrUnfenced is returned by [Table.Tx] for a grant of the fast tier, whose token is random.
var ErrUnfenced = errors.New("fence: fencing requires a lock of the strict tier")

// Tx begins a transaction, calls [Table.Check] with the grant's name and token, runs fn and commits. It rolls back and
// returns the cause if the check or fn fails, or if the grant ends before the commit starts. A grant that is not
// exclusive yields [ErrNotExclusive], and one that is not fenced yields [ErrUnfenced].
//
// A paused holder must not block the next one on the fence row. On PostgreSQL, Tx
// therefore limits each statement, and each gap between statements, to the lease that
// remains when the transaction begins (normally at least 60% of the session's TTL),
// unless stricter limits are configured. The limits also apply to a healthy holder, so
// slower steps need a longer TTL. SQLite has no server that could enforce them.
func (t Table) Tx(ctx context.Context, db *sql.DB, g *mortise.Grant, fn func(*sql.Tx) error) error {
	if g == nil {
		return errors.New("fence: the grant must not be nil")
	}
	if !g.Fenced() {
		return fmt.Errorf("%w; %s is held in the %s tier", ErrUnfenced, g.Name(), g.Tier())
	}
	if g.Mode() != mortise.Exclusive {
		return fmt.Errorf("%w; %s is held in %s mode", ErrNotExclusive, g.Name(), g.Mode())
	}
	if db == nil || fn == nil {
		return errors.New("fence: db and fn must not be nil")
	}
	return t.run(ctx, db, g.Name(), g.Token(), g, fn)
}

// lease is the part of a mortise.Grant that bounds a transaction.
type lease interface {
	Err() error
	Deadline() time.Time
	Context() context.Context
}

func (t Table) run(ctx context.Context, db *sql.DB, resource string, tok mortise.Token, l lease,
	fn func(*sql.Tx) error) error {
	if err := l.Err(); err != nil {
		return err
	}
	// database/sql rolls back when ctx ends, which unlocks the row even if fn keeps running.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(l.Context(), cancel)
	defer stop()
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return errors.Join(fmt.Errorf("fence: begin: %w", err), l.Err())
	}
	defer tx.Rollback() // a no-op after Commit
	if err = t.checkWithTimeouts(ctx, tx, resource, tok, l); err == nil {
		err = fn(tx)
	}
	stop() // interrupting the commit would leave its outcome unknown
	if lost := l.Err(); lost != nil {
		return errors.Join(lost, err)
	}
	if err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return fmt.Errorf("fence: commit: %w", err)
	}
	return nil
}

// checkWithTimeouts calls [Table.Check], and sets timeouts that make the database abort tx if the client
// stops responding.
func (t Table) checkWithTimeouts(ctx context.Context, tx *sql.Tx, resource string, tok mortise.Token, l lease) error {
	// These two timeouts must be set before the row is locked. tcp_user_timeout applies when the server is
	// blocked sending a result, which neither the idle timeout nor the statement timeout interrupts.
	if err := t.limitToLease(ctx, tx, l, "'idle_in_transaction_session_timeout', 'tcp_user_timeout'"); err != nil {
		return err
	}
	if err := t.Check(ctx, tx, resource, tok); err != nil {
		return err
	}
	// Set the statement timeout only after Check, which may have to wait until the previous holder's
	// transaction times out.
	return t.limitToLease(ctx, tx, l, "'statement_timeout'")
}

// limitToLease lowers PostgreSQL settings, given as an SQL list, to the remaining lease until tx ends.
func (t Table) limitToLease(ctx context.Context, tx *sql.Tx, l lease, settings string) error {
	if t.Dialect != Postgres {
		return nil
	}
	ms := max(time.Until(l.Deadline()).Milliseconds(), 1) // 0 would disable the timeout
	_, err := tx.ExecContext(ctx, "SELECT set_config(name, LEAST(NULLIF(setting::bigint, 0), $1)::text, true) "+
		"FROM pg_settings WHERE name IN ("+settings+")", ms)
	if err != nil {
		return fmt.Errorf("fence: set timeouts: %w", err)
	}
	return nil
}

// Where returns an SQL predicate for fencing with a token column in the protected row, as an alternative to a
// [Table]:
//
//	"UPDATE doc SET body = $2, token = $3 WHERE id = $1 AND " + fence.Where(fence.Postgres, "token", 3)
//
// If no row is affected, the token is stale or the row does not exist. A NULL column accepts any token.
// column follows the rules of Table.Name, and arg is the 1-based number of the token's placeholder. Where
// panics if an argument is invalid.
func Where(d Dialect, column string, arg int) string {
	if _, err := (Table{Name: column, Dialect: d}).name(); err != nil || column == "" {
		panic(fmt.Sprintf("fence: Where needs a dialect and a plain column name (got %d, %q)", d, column))
	}
	if arg < 1 {
		panic(fmt.Sprintf("fence: Where's placeholder must be 1 or more (got %d)", arg))
	}
	if d == SQLite {
		return fmt.Sprintf("(%[1]s IS NULL OR %[1]s <= ?%[2]d)", column, arg)
	}
	return fmt.Sprintf("(%[1]s IS NULL OR %[1]s <= $%[2]d)", column, arg)
}
