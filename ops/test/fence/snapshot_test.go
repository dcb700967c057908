//go:build system

package fence_test

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
)

// isolation is a way to begin transactions in one database.
type isolation struct {
	dialect fence.Dialect
	level   sql.IsolationLevel // the default in SQLite, whose transactions are always serializable
	// rejection is part of the error for a stale snapshot, or empty if the level always reads the latest writes.
	rejection string
}

var isolations = map[string]isolation{
	"PostgreSQL/read uncommitted": {fence.Postgres, sql.LevelReadUncommitted, ""},
	"PostgreSQL/read committed":   {fence.Postgres, sql.LevelReadCommitted, ""},
	"PostgreSQL/repeatable read":  {fence.Postgres, sql.LevelRepeatableRead, "40001"},
	"PostgreSQL/serializable":     {fence.Postgres, sql.LevelSerializable, "40001"},
	"MySQL/read uncommitted":      {fence.MySQL, sql.LevelReadUncommitted, ""},
	"MySQL/read committed":        {fence.MySQL, sql.LevelReadCommitted, ""},
	"MySQL/repeatable read":       {fence.MySQL, sql.LevelRepeatableRead, "stale snapshot"},
	"MySQL/serializable":          {fence.MySQL, sql.LevelSerializable, ""},
	"SQLite":                      {fence.SQLite, sql.LevelDefault, "database is locked"},
}

// counter increments doc.n by a read and a write, so it loses an update if the read is stale.
type counter struct {
	isolation
	t     *testing.T
	db    *sql.DB
	table fence.Table
}

func forEachIsolation(t *testing.T, test func(*testing.T, counter)) {
	for name, i := range isolations {
		t.Run(name, func(t *testing.T) {
			// An immediate transaction of SQLite excludes other writers, and so cannot become stale.
			source := strings.Replace(dataSource(t, i.dialect), "_txlock=immediate", "_txlock=deferred", 1)
			withTablesAt(t, i.dialect, source, func(t *testing.T, db *sql.DB, table fence.Table) {
				mustExec(t, db, "CREATE TABLE IF NOT EXISTS unrelated (n BIGINT)")
				test(t, counter{i, t, db, table})
			})
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (c counter) begin() *sql.Tx {
	tx, err := c.db.BeginTx(c.t.Context(), &sql.TxOptions{Isolation: c.level})
	must(c.t, err)
	return tx
}

func (c counter) beginAndRead() *sql.Tx {
	tx := c.begin()
	must(c.t, tx.QueryRow("SELECT count(*) FROM unrelated").Scan(new(int)))
	return tx
}

func (c counter) join(tx *sql.Tx, name string, tok mortise.Token) error {
	return c.table.Join(c.t.Context(), tx, grant{name, tok, validLease})
}

// increment ends tx.
func (c counter) increment(tx *sql.Tx, tok mortise.Token) error {
	defer tx.Rollback()
	if err := c.join(tx, "d", tok); err != nil {
		return err
	}
	var n int
	if err := tx.QueryRow("SELECT n FROM doc").Scan(&n); err != nil {
		return err
	}
	if _, err := tx.Exec(fmt.Sprint("UPDATE doc SET n = ", n+1)); err != nil {
		return err
	}
	return tx.Commit()
}

// retryIfStale takes the result of an increment that began before the last one. The check itself must have rejected
// it if the level has snapshots, and a new transaction must then succeed.
func (c counter) retryIfStale(err error, tok mortise.Token) {
	c.t.Helper()
	if c.rejection != "" {
		if err == nil || !strings.HasPrefix(err.Error(), "fence:") || !strings.Contains(err.Error(), c.rejection) ||
			errors.Is(err, fence.ErrStaleSnapshot) != (c.dialect == fence.MySQL) {
			c.t.Fatalf("got %v, want a rejection with %q", err, c.rejection)
		}
		err = c.increment(c.begin(), tok)
	}
	must(c.t, err)
}

func (c counter) expect(want int) {
	c.t.Helper()
	var n int
	if err := c.db.QueryRow("SELECT n FROM doc").Scan(&n); err != nil || n != want {
		c.t.Fatalf("the counter is %d (%v), want %d", n, err, want)
	}
}

func TestStaleSnapshotLosesNoUpdate(t *testing.T) {
	forEachIsolation(t, func(t *testing.T, c counter) {
		for i, step := range []struct{ previous, next mortise.Token }{
			{1, 2}, // the snapshot has no row for the resource
			{3, 4}, // it has an older token
			{4, 5}, // it has the previous holder's token, but not its last transaction
			{5, 5}, // it lacks another transaction of the same grant
		} {
			tx := c.beginAndRead()
			must(t, c.increment(c.begin(), step.previous))
			c.retryIfStale(c.increment(tx, step.next), step.next)
			c.expect(2 * (i + 1))
		}
	})
}

func TestCurrentSnapshotIsAccepted(t *testing.T) {
	forEachIsolation(t, func(t *testing.T, c counter) {
		for _, tok := range []mortise.Token{1, 1, 2} {
			tx := c.beginAndRead()
			_, err := tx.Exec("SAVEPOINT undone")
			must(t, errors.Join(err, c.join(tx, "d", tok)))
			_, err = tx.Exec("ROLLBACK TO SAVEPOINT undone")
			must(t, errors.Join(err, c.join(tx, "d", tok), c.join(tx, "second lock", tok), c.increment(tx, tok)))
		}
		c.expect(3)
	})
}

// The check of the first lock takes the snapshot, like any other read.
func TestSecondLockDetectsStaleSnapshot(t *testing.T) {
	forEachIsolation(t, func(t *testing.T, c counter) {
		if c.dialect == fence.SQLite {
			return // the first check locks the whole database
		}
		tx := c.begin()
		must(t, c.join(tx, "first lock", 1))
		// This would block if the first use of a resource locked the gap around its row.
		must(t, c.increment(c.begin(), 1))
		c.retryIfStale(c.increment(tx, 2), 2)
		c.expect(2)
	})
}

// countWaiters returns the query for the number of transactions that wait for a row.
func countWaiters(d fence.Dialect) string {
	switch {
	case d == fence.Postgres:
		return "SELECT count(*) FROM pg_locks WHERE NOT granted"
	case mysql.IsMySQL():
		return "SELECT count(*) FROM performance_schema.data_lock_waits"
	}
	return "SELECT variable_value FROM information_schema.global_status " +
		"WHERE variable_name = 'innodb_row_lock_current_waits'"
}

func TestPreviousHolderCommitsDuringTheCheck(t *testing.T) {
	forEachIsolation(t, func(t *testing.T, c counter) {
		for i, step := range []struct {
			begin       func() *sql.Tx
			hasSnapshot bool
		}{
			// PostgreSQL takes its snapshot when the first statement starts, which is before the wait.
			{c.begin, c.dialect == fence.Postgres}, // the first use of the resource
			{c.begin, c.dialect == fence.Postgres},
			{c.beginAndRead, true},
		} {
			tok := mortise.Token(2*i + 1)
			previous, next, result := c.begin(), step.begin(), make(chan error, 1)
			must(t, c.join(previous, "d", tok))
			go func() { result <- c.increment(next, tok+1) }()
			// SQLite does not show its waiters.
			for waiting := 0; c.dialect != fence.SQLite && waiting == 0 && len(result) == 0; {
				must(t, c.db.QueryRow(countWaiters(c.dialect)).Scan(&waiting))
			}
			must(t, c.increment(previous, tok))
			if step.hasSnapshot {
				c.retryIfStale(<-result, tok+1)
			} else {
				must(t, <-result)
			}
			c.expect(2 * (i + 1))
		}
	})
}
