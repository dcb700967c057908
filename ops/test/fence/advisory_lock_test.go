//go:build system

package fence_test

import (
	"context"
	"database/sql"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/sdk/fence"
)

var shortLease = testLease{context.Background(), time.Second}

// joinedTx is like Table.Tx, for a transaction that the application owns.
func joinedTx(ctx context.Context, table fence.Table, db *sql.DB, g fence.Grant, fn func(*sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := table.Join(ctx, tx, g); err != nil {
		return err
	}
	if err := fn(tx); err != nil {
		return err
	}
	return tx.Commit()
}

// leaveOpen returns an open transaction that has passed a joined check.
func leaveOpen(t *testing.T, db *sql.DB, table fence.Table, g grant) *sql.Tx {
	tx, err := db.BeginTx(t.Context(), nil)
	must(t, err)
	must(t, table.Join(t.Context(), tx, g))
	t.Cleanup(func() { tx.Rollback() })
	return tx
}

// The first holder never ends its transaction. That of another lock is idle for even longer, and must survive although
// its connection has had the advisory lock before.
func TestJoinedHolderDoesNotBlockTheNext(t *testing.T) {
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		must(t, leaveOpen(t, db, table, grant{"d", 1, shortLease}).Commit())
		bystander := leaveOpen(t, db, table, grant{"e", 1, shortLease})
		paused := leaveOpen(t, db, table, grant{"d", 1, shortLease})
		must(t, write(ctx, 1)(paused))
		if table.Dialect == fence.MySQL { // the remedies that docs/use/fencing.md names
			remedy := "SET idle_transaction_timeout = 1"
			if mysql.IsMySQL() {
				remedy = "SET wait_timeout = 1"
			}
			_, err := paused.Exec(remedy)
			must(t, err)
		}
		must(t, joinedTx(ctx, table, db, grant{"d", 2, shortLease}, write(ctx, 2)))
		if paused.Commit() == nil {
			t.Error("the paused holder committed after its successor")
		}
		must(t, bystander.Commit())
		var writes, rows int
		must(t, db.QueryRow("SELECT n, (SELECT count(*) FROM mortise_fence) FROM doc").Scan(&writes, &rows))
		if writes != 1 || rows != 2 {
			t.Errorf("got %d writes and %d fence rows, want 1 and 2", writes, rows)
		}
	})
}

// Each waiter must reach its own lock timeout, and leave the owner's transaction intact.
func TestWaiterEndsOnlyAStalledOlderHolder(t *testing.T) {
	withTables(t, fence.Postgres, func(t *testing.T, db *sql.DB, table fence.Table) {
		const token = 1 << 52
		owner := leaveOpen(t, db, table, grant{"d", token - 2, validLease})
		must(t, table.Join(t.Context(), owner, grant{"d", token, validLease}))
		must(t, table.Join(t.Context(), owner, grant{"e", 1, validLease}))
		for _, waiter := range []struct {
			name, role, timeout string
			grant               grant
		}{
			// The first wait has a second search, and makes the owner's pause longer than shortLease.
			{"cannot see the owner", "pg_signal_backend", "2100", grant{"d", token + 1, shortLease}},
			{"cannot end the owner", "pg_read_all_stats", "50", grant{"d", token + 1, shortLease}},
			{"is stale", "NONE", "50", grant{"d", token - 1, shortLease}},
			{"has the same token", "NONE", "50", grant{"d", token, shortLease}},
			{"has a long lease", "NONE", "50", grant{"d", token + 1, validLease}},
		} {
			tx, err := db.BeginTx(t.Context(), nil)
			must(t, err)
			_, err = tx.Exec("SET LOCAL ROLE " + waiter.role + "; SET LOCAL lock_timeout = " + waiter.timeout)
			must(t, err)
			err = table.Join(t.Context(), tx, waiter.grant)
			if err == nil || !strings.Contains(err.Error(), "lock timeout") {
				t.Errorf("a waiter that %s: got %v, want a lock timeout", waiter.name, err)
			}
			must(t, tx.Rollback())
		}
		must(t, owner.Commit())
	})
}

func TestSDKsShareTheAdvisoryLockStatements(t *testing.T) {
	words := func(file string) string {
		text, err := os.ReadFile("../../../sdk/" + file)
		must(t, err)
		return strings.Join(strings.Fields(string(text)), " ")
	}
	for _, source := range []string{
		"python/src/mortise/_advisory_locks.py", "typescript/src/advisory-locks.ts",
		"java/client/src/main/java/io/github/mortiselock/AdvisoryLocks.java",
	} {
		for _, statement := range []string{
			"advisory_try.sql", "advisory_protected.sql", "advisory_wait.sql", "idle_timeout.sql",
		} {
			if !strings.Contains(words(source), words("fence/"+statement)) {
				t.Errorf("%s lacks the text of %s", source, statement)
			}
		}
	}
}
