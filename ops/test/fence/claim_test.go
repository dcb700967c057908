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
// its connection has had the claim before.
func TestJoinedHolderDoesNotBlockTheNext(t *testing.T) {
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		must(t, leaveOpen(t, db, table, grant{"d", 1, shortLease}).Commit())
		bystander := leaveOpen(t, db, table, grant{"e", 1, shortLease})
		paused := leaveOpen(t, db, table, grant{"d", 1, shortLease})
		must(t, write(ctx, 1)(paused))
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

func TestClaimKeepsTheLockTimeoutAndARecentHolder(t *testing.T) {
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		recent := leaveOpen(t, db, table, grant{"d", 1, validLease})
		set := "SET lock_timeout = 50"
		if table.Dialect == fence.MySQL {
			set = "SET innodb_lock_wait_timeout = 3" // outlasts one search for a stalled connection
		}
		db.SetMaxOpenConns(2)
		mustExec(t, db, set)
		err := joinedTx(t.Context(), table, db, grant{"d", 2, validLease}, write(t.Context(), 2))
		if err == nil || !strings.Contains(err.Error(), "timeout") {
			t.Errorf("got %v, want a lock timeout", err)
		}
		must(t, recent.Commit())
	})
}

// A waiter that has searched for a claim keeps a gap lock. If the row's owner waited for that, both would deadlock.
func TestClaimDoesNotWaitForASearch(t *testing.T) {
	withTables(t, fence.MySQL, func(t *testing.T, db *sql.DB, table fence.Table) {
		mustExec(t, db, "INSERT INTO mortise_fence VALUES ('d', 1, 1)")
		waiter, err := db.BeginTx(t.Context(), nil)
		must(t, err)
		defer waiter.Rollback()
		search := "SELECT count(*) FROM mortise_fence WHERE resource = CONCAT('d', x'00', 0) LOCK IN SHARE MODE"
		must(t, waiter.QueryRow(search).Scan(new(int)))
		must(t, joinedTx(t.Context(), table, db, grant{"d", 1, validLease}, write(t.Context(), 1)))
	})
}

func TestSDKsShareTheClaimStatements(t *testing.T) {
	words := func(file string) string {
		text, err := os.ReadFile("../../../sdk/" + file)
		must(t, err)
		return strings.Join(strings.Fields(string(text)), " ")
	}
	for _, source := range []string{
		"python/src/mortise/_sql_claims.py", "typescript/src/sql-claims.ts",
		"java/client/src/main/java/io/github/mortiselock/SqlClaims.java",
	} {
		for _, statement := range []string{"fence/claim_postgres.sql", "fence/claim_mariadb.sql"} {
			if !strings.Contains(words(source), words(statement)) {
				t.Errorf("%s lacks the text of %s", source, statement)
			}
		}
	}
}
