package fence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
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
	MySQL            // MySQL or MariaDB, with InnoDB tables
)

// Table describes the SQL table that stores the highest token of each resource. Dialect is required. A Table
// is stateless and safe for concurrent use.
type Table struct {
	// Name is "table" or "schema.table", at most 127 bytes. Each part consists of ASCII letters, digits and
	// underscores and does not start with a digit. Default: [DefaultName].
	Name    string
	Dialect Dialect
}

var tableName = regexp.MustCompile(`^[A-Za-z_]\w*(\.[A-Za-z_]\w*)?$`)

// name returns the table name after validating it, since it is interpolated into SQL.
func (t Table) name() (string, error) {
	if t.Dialect < Postgres || t.Dialect > MySQL {
		return "", fmt.Errorf("fence: Table.Dialect must be Postgres, SQLite or MySQL (got %d)", t.Dialect)
	}
	if t.Name == "" {
		return DefaultName, nil
	}
	if !tableName.MatchString(t.Name) || len(t.Name) > 127 {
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
	columns := "(resource TEXT PRIMARY KEY, token BIGINT NOT NULL)"
	switch t.Dialect {
	case SQLite:
		columns = "(resource TEXT PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID"
	case MySQL: // a text column would ignore case and trailing spaces, and so merge the rows of different locks
		columns = "(resource VARBINARY(1024) PRIMARY KEY, token BIGINT NOT NULL, version BIGINT NOT NULL) " +
			"ENGINE = InnoDB"
	}
	return "CREATE TABLE IF NOT EXISTS " + name + " " + columns
}

// Check records tok for resource, or returns a [*StaleError] if a higher token is recorded. Call it in the
// transaction of the protected write, before that write, and roll back on any error. resource must be 1 to
// [MaxResourceBytes] bytes. A caller that has the grant should use [Table.Join].
//
// Check locks the resource's row until tx ends. It has no lease to bound that time by, so a caller that
// pauses inside tx blocks the next holder.
//
// Check fails if tx reads from a snapshot that lacks the last fenced write: with [ErrStaleSnapshot] in MySQL, SQLSTATE
// 40001 in PostgreSQL, and SQLITE_BUSY in SQLite. Retry in a new transaction that starts with the check.
//
// In MySQL a deadlock or a DDL statement ends the transaction, and later statements on tx then commit without the
// fence. Stop at the first error, and run no DDL.
func (t Table) Check(ctx context.Context, tx Tx, resource string, tok mortise.Token) error {
	name, err := t.checkArguments(tx, resource, tok)
	if err != nil {
		return err
	}
	record := recordToken
	if t.Dialect == MySQL {
		record = recordTokenMySQL
	}
	accepted, err := record(ctx, tx, name, resource, int64(tok))
	return checkError(resource, tok, accepted, err)
}

func checkError(resource string, tok mortise.Token, accepted bool, err error) error {
	if err != nil {
		return fmt.Errorf("fence: check of %q: %w", resource, err)
	}
	if !accepted {
		return &StaleError{Resource: resource, Token: tok}
	}
	return nil
}

// checkArguments validates the arguments of a check, and returns the table name.
func (t Table) checkArguments(tx Tx, resource string, tok mortise.Token) (string, error) {
	if resource == "" || len(resource) > MaxResourceBytes {
		return "", fmt.Errorf("fence: resource must have 1 to %d bytes (got %d)", MaxResourceBytes, len(resource))
	}
	if tok <= 0 || tok >= 1<<53 { // a larger value would fence out all future grants
		return "", fmt.Errorf("fence: token must be 1 to 2^53-1 (got %d)", tok)
	}
	if tx == nil || tx == (*sql.Tx)(nil) {
		return "", errors.New("fence: tx must not be nil")
	}
	return t.name()
}

// recordToken locks the resource's row, and stores tok unless the row has a higher token. PostgreSQL and SQLite
// themselves refuse this write if the snapshot lacks the previous one.
func recordToken(ctx context.Context, tx Tx, table, resource string, tok int64) (accepted bool, err error) {
	return hasRows(ctx, tx, "INSERT INTO "+table+" AS f (resource, token) VALUES ($1, $2) "+
		"ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token", resource, tok)
}

// ErrNotExclusive is returned for a shared or counted grant, for which a lower token does not imply a stale holder.
var ErrNotExclusive = errors.New("fence: fencing requires an exclusive lock")

// ErrUnfenced is returned for a grant of the fast tier, whose token is random.
var ErrUnfenced = errors.New("fence: fencing requires a lock of the strict tier")

// Grant is the part of a [mortise.Grant] that [Table.Tx] and [Table.Join] use.
type Grant interface {
	Name() string
	Token() mortise.Token
	Mode() mortise.Mode
	Tier() mortise.Tier
	Fenced() bool
	Err() error
	Deadline() time.Time
	Context() context.Context
}

// Tx begins a transaction, calls [Table.Check] with the grant's name and token, runs fn and commits. It rolls back and
// returns the cause if the check or fn fails, or if the grant ends before the commit starts. A grant that is not
// exclusive yields [ErrNotExclusive], and one that is not fenced yields [ErrUnfenced]. Tx also fails if a statement
// of fn has ended the transaction. Any later statements of fn have then been committed without the fence.
//
// A paused holder must not block the next one on the fence row. Tx therefore limits each statement, and each gap
// between statements, to the lease that remains when the transaction begins (normally at least 60% of the session's
// TTL), unless stricter limits are configured. The limits also apply to a healthy holder, so slower steps need a longer
// TTL. For the MySQL dialect they are rounded up to seconds, and MySQL, unlike MariaDB, limits only SELECT statements.
// SQLite has no server that could enforce them.
func (t Table) Tx(ctx context.Context, db *sql.DB, g Grant, fn func(*sql.Tx) error) error {
	if err := checkGrant(g); err != nil {
		return err
	}
	return t.run(ctx, db, g, []Grant{g}, fn)
}

// validity is that of a grant, or of all grants of a set.
type validity interface {
	Err() error
	Context() context.Context
}

func (t Table) run(ctx context.Context, db *sql.DB, g validity, grants []Grant, fn func(*sql.Tx) error) error {
	if db == nil || fn == nil {
		return errors.New("fence: db and fn must not be nil")
	}
	// database/sql rolls back when ctx ends, which unlocks the row even if fn keeps running.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(g.Context(), cancel)
	defer stop()
	session, err := t.openSession(ctx, db)
	if err != nil {
		return errors.Join(fmt.Errorf("fence: connect: %w", err), g.Err())
	}
	defer session.close(ctx)
	tx, err := session.BeginTx(ctx, nil)
	if err != nil {
		return errors.Join(fmt.Errorf("fence: begin: %w", err), g.Err())
	}
	defer tx.Rollback() // a no-op after Commit
	if err = t.checkWithTimeouts(ctx, session, tx, grants); err == nil {
		err = t.runInside(ctx, tx, fn)
	}
	stop() // interrupting the commit would leave its outcome unknown
	if err := withLoss(g, err); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return fmt.Errorf("fence: commit: %w", err)
	}
	return nil
}

// runInside calls fn, and returns an error if tx has not stayed open throughout.
func (t Table) runInside(ctx context.Context, tx *sql.Tx, fn func(*sql.Tx) error) error {
	fenced := marker{tx, t.Dialect, "fenced"}
	if err := fenced.set(ctx); err != nil {
		return fmt.Errorf("fence: %w", err)
	}
	if err := fn(tx); err != nil {
		return err
	}
	if err := fenced.verify(ctx); err != nil {
		return fmt.Errorf("fence: %w", err)
	}
	return nil
}

// Join fences a transaction that the caller or its framework owns, and neither commits it nor rolls it back. Call it
// before the statements that the lock protects, and roll back on any error. It accepts the same grants as [Table.Tx].
// A rollback to an earlier savepoint undoes the check.
//
// Join returns the errors of [Table.Check]. It changes no setting. In PostgreSQL, if a transaction of the same role
// with a lower token has the row, and one of its statements or pauses lasts for g's remaining lease, the check ends
// that connection. MariaDB needs idle_transaction_timeout instead. Where neither applies, it warns once through
// [log/slog].
func (t Table) Join(ctx context.Context, tx Tx, g Grant) error {
	return t.lockAndCheck(ctx, tx, []Grant{g}, 0, 0)
}

// lockAndCheck checks grants[i]. ms is the timeout in a transaction of the SDK, and 0 in a joined transaction.
func (t Table) lockAndCheck(ctx context.Context, tx Tx, grants []Grant, i int, ms int64) error {
	g := grants[i]
	if err := checkGrant(g); err != nil {
		return err
	}
	name, err := t.checkArguments(tx, g.Name(), g.Token())
	switch {
	case err != nil:
		return err
	case t.Dialect == Postgres && ms > 0:
		accepted, err := recordWithTimeouts(ctx, tx, name, grants, i, ms)
		return withLoss(g, checkError(g.Name(), g.Token(), accepted, err))
	case t.Dialect == Postgres:
		err = takeAdvisoryLock(ctx, tx, name, g)
	case ms == 0:
		err = t.warnWithoutIdleTimeout(ctx, tx)
	}
	if err != nil {
		return withLoss(g, checkError(g.Name(), g.Token(), false, err))
	}
	return withLoss(g, t.Check(ctx, tx, g.Name(), g.Token())) // the wait may have outlasted the grant
}

// withLoss adds the end of g, if any, to err. A stale token already implies a loss, and is returned unchanged.
func withLoss(g validity, err error) error {
	if lost := g.Err(); lost != nil && !errors.Is(err, ErrStale) {
		return errors.Join(lost, err)
	}
	return err
}

// checkGrant returns an error unless g is valid and its token can fence a write.
func checkGrant(g Grant) error {
	if g == nil || g == (*mortise.Grant)(nil) {
		return errors.New("fence: the grant must not be nil")
	}
	if !g.Fenced() {
		return fmt.Errorf("%w; %s is held in the %s tier", ErrUnfenced, g.Name(), g.Tier())
	}
	if g.Mode() != mortise.Exclusive {
		return fmt.Errorf("%w; %s is held in %s mode", ErrNotExclusive, g.Name(), g.Mode())
	}
	return g.Err()
}

// checkWithTimeouts is like [Table.Join], and sets timeouts that make the database abort tx if the client
// stops responding.
func (t Table) checkWithTimeouts(ctx context.Context, s session, tx *sql.Tx, grants []Grant) error {
	if err := s.limit(ctx, tx, clientTimeouts, leaseLeft(grants)); err != nil {
		return fmt.Errorf("fence: set timeouts: %w", err)
	}
	ms := max(leaseLeft(grants).Milliseconds(), 1) // 0 would disable a timeout
	for i := range grants {
		if err := t.lockAndCheck(ctx, tx, grants, i, ms); err != nil {
			return err
		}
	}
	if err := s.limit(ctx, tx, statementTimeouts, leaseLeft(grants)); err != nil {
		return fmt.Errorf("fence: set timeouts: %w", err)
	}
	return nil
}

// Where returns an SQL predicate for fencing with a token column in the protected row, as an alternative to a
// [Table]:
//
//	"UPDATE doc SET body = $2, token = $3 WHERE id = $1 AND " + fence.Where(fence.Postgres, "token", 3)
//
// On its own, the predicate protects only a statement that does not depend on an earlier read. Before such a read,
// raise the row's token with the same predicate, and commit. The earlier holder could otherwise write after the read,
// and the next write would erase its update.
//
// If no row is affected, the token is stale or the row does not exist. A NULL column accepts any token.
// column follows the rules of Table.Name, and arg is the 1-based number of the token's placeholder. Where
// panics if an argument is invalid.
//
// MySQL's placeholders have no numbers, so pass the token again at the predicate's position. MySQL also counts only the
// rows that an update changes, unless the connection sets CLIENT_FOUND_ROWS, so a repeated write may appear stale.
func Where(d Dialect, column string, arg int) string {
	if _, err := (Table{Name: column, Dialect: d}).name(); err != nil || column == "" {
		panic(fmt.Sprintf("fence: Where needs a dialect and a plain column name (got %d, %q)", d, column))
	}
	if arg < 1 {
		panic(fmt.Sprintf("fence: Where's placeholder must be 1 or more (got %d)", arg))
	}
	switch d {
	case SQLite:
		return fmt.Sprintf("(%[1]s IS NULL OR %[1]s <= ?%[2]d)", column, arg)
	case MySQL:
		return fmt.Sprintf("(%[1]s IS NULL OR %[1]s <= ?)", column)
	}
	return fmt.Sprintf("(%[1]s IS NULL OR %[1]s <= $%[2]d)", column, arg)
}
