//go:build system

package fence_test

import (
	"database/sql"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/sdk/fence"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// These tests cover the invariants of check_and_limit.sql, which docs/reference/fence-sql.md lists.

func readSDK(t *testing.T, file string) string {
	text, err := os.ReadFile("../../../sdk/" + file)
	must(t, err)
	return strings.Join(strings.Fields(string(text)), " ")
}

func TestSDKsShareCheckAndLimit(t *testing.T) {
	for _, source := range []string{
		"python/src/mortise/_advisory_locks.py", "typescript/src/advisory-locks.ts",
		"java/client/src/main/java/io/github/mortiselock/AdvisoryLocks.java",
	} {
		if !strings.Contains(readSDK(t, source), readSDK(t, "fence/check_and_limit.sql")) {
			t.Errorf("%s lacks the text of check_and_limit.sql", source)
		}
	}
}

// A holder can pause after any outcome of the statement, and then has or will take a lock.
func TestTimeoutsAfterEachOutcome(t *testing.T) {
	withTables(t, fence.Postgres, func(t *testing.T, db *sql.DB, table fence.Table) {
		mustExec(t, db, "INSERT INTO mortise_fence VALUES ('current', 5), ('stale', 6)")
		leaveOpen(t, db, table, grant{"busy", 4, validLease})
		for _, c := range []struct {
			resource, last, configured string
			rows                       int64
			want                       string // the idle, TCP and statement timeouts in ms, and the marker
		}{
			{"new", "true", "0", 1, "600000 600000 600000 set"},
			{"current", "true", "0", 1, "600000 600000 600000 set"},
			{"current", "true", "1d", 1, "600000 600000 600000 set"},
			{"current", "true", "2min", 1, "120000 120000 120000 set"},
			{"current", "true", "59001ms", 1, "59001 59001 59001 set"},
			{"current", "false", "0", 1, "600000 600000 0 set"},
			{"stale", "true", "0", 0, "600000 600000 0 "},
			{"busy", "true", "0", 0, "600000 600000 0 "},
		} {
			tx, err := db.BeginTx(t.Context(), nil)
			must(t, err)
			const timeouts = " FROM pg_settings " +
				"WHERE name IN ('idle_in_transaction_session_timeout', 'tcp_user_timeout', 'statement_timeout')"
			_, err = tx.Exec("SELECT set_config(name, $1, true)"+timeouts, c.configured)
			must(t, err)
			result, err := tx.Exec(strings.NewReplacer(
				"{table}", "mortise_fence", "{resource}", "'"+c.resource+"'", "{token}", "5", "{ms}", "600000",
				"{first}", "true", "{last}", c.last,
				"{key}", "hashtextextended(encode('"+c.resource+"', 'hex'), 'mortise_fence'::regclass::oid::bigint)",
			).Replace(readSDK(t, "fence/check_and_limit.sql")))
			must(t, err)
			rows, err := result.RowsAffected()
			must(t, err)
			var got string
			must(t, tx.QueryRow("SELECT concat(string_agg(setting, ' ' ORDER BY name = 'statement_timeout'), ' ', "+
				"current_setting('mortise.fenced', true))"+timeouts).Scan(&got))
			if rows != c.rows || got != c.want {
				t.Errorf("%+v: got %d rows and %q", c, rows, got)
			}
			must(t, tx.Rollback())
		}
	})
}

// The previous holder commits while a transaction of the SDK waits for the advisory lock, or for the row of a check
// that has no advisory lock.
func TestTxWaitsForThePreviousHolder(t *testing.T) {
	for level, isolation := range isolations {
		if isolation.dialect != fence.Postgres {
			continue
		}
		t.Run(level, func(t *testing.T) {
			source := postgres.URL(t) + "&default_transaction_isolation=" +
				strings.ReplaceAll(strings.TrimPrefix(level, "PostgreSQL/"), " ", "%20")
			withTablesAt(t, fence.Postgres, source, func(t *testing.T, db *sql.DB, table fence.Table) {
				for _, previous := range []grant{
					{"older", 1, validLease}, {"newer", 3, validLease},
					{"bare older", 1, validLease}, {"bare newer", 3, validLease},
				} {
					err := waitBehind(t, db, table, previous)
					switch {
					case isolation.rejection != "":
						wantError(t, err, isolation.rejection)
					case previous.token == 1:
						must(t, err)
					case !errors.Is(err, fence.ErrStale):
						t.Errorf("%s: got %v, want ErrStale", previous.name, err)
					}
				}
			})
		})
	}
}

// waitBehind returns the result of a transaction with the token 2, which must see the previous holder's write.
func waitBehind(t *testing.T, db *sql.DB, table fence.Table, previous grant) error {
	ctx, result := t.Context(), make(chan error, 1)
	mustExec(t, db, "UPDATE doc SET n = 0")
	tx, err := db.BeginTx(ctx, nil)
	must(t, err)
	defer tx.Rollback()
	if strings.HasPrefix(previous.name, "bare") {
		must(t, table.Check(ctx, tx, previous.name, previous.token))
	} else {
		must(t, table.Join(ctx, tx, previous))
	}
	must(t, write(ctx, previous.token)(tx))
	go func() {
		result <- table.Tx(ctx, db, grant{previous.name, 2, validLease}, func(tx *sql.Tx) error {
			return tx.QueryRow("SELECT 1 FROM doc WHERE n = 1 AND current_setting('statement_timeout') <> '0'").
				Scan(new(int))
		})
	}()
	for waiting := 0; waiting == 0 && len(result) == 0; {
		must(t, db.QueryRow(countWaiters(fence.Postgres)).Scan(&waiting))
	}
	must(t, tx.Commit())
	return <-result
}

// The defaults of two more columns record the timeouts with which each row of a set is locked.
func TestStatementTimeoutFollowsTheLastRow(t *testing.T) {
	withTables(t, fence.Postgres, func(t *testing.T, db *sql.DB, table fence.Table) {
		mustExec(t, db, "ALTER TABLE mortise_fence "+
			"ADD idle TEXT DEFAULT current_setting('idle_in_transaction_session_timeout'), "+
			"ADD statement TEXT DEFAULT current_setting('statement_timeout')")
		ctx := t.Context()
		set := lockSet(t, mortisetest.NewServer(t).Client("c"), setNames)
		must(t, table.TxAll(ctx, db, set, func(tx *sql.Tx) error {
			var rows int
			err := tx.QueryRow("SELECT count(*) FROM mortise_fence " +
				"WHERE idle <> '0' AND statement = '0' AND current_setting('statement_timeout') <> '0'").Scan(&rows)
			if rows != len(setNames) {
				t.Errorf("%d of %d rows were locked with only the client's timeouts", rows, len(setNames))
			}
			return err
		}))
	})
}

// Tx has the resource in a literal, and Check has it in a parameter.
func TestTxAndCheckUseOneRowInEachEncoding(t *testing.T) {
	withTables(t, fence.Postgres, func(t *testing.T, admin *sql.DB, _ fence.Table) {
		const name = "é'%s\\$1{token}"
		for _, encoding := range []string{"utf8", "latin1", "sql_ascii"} {
			mustExec(t, admin, "DROP DATABASE IF EXISTS "+encoding+" WITH (FORCE)")
			mustExec(t, admin, "CREATE DATABASE "+encoding+" TEMPLATE template0 ENCODING '"+encoding+"'")
			for _, client := range []string{"", "&client_encoding=UTF8"} {
				source := strings.Replace(postgres.URL(t), "/postgres?", "/"+encoding+"?", 1) + client
				withTablesAt(t, fence.Postgres, source, func(t *testing.T, db *sql.DB, table fence.Table) {
					ctx := t.Context()
					must(t, joinedTx(ctx, table, db, grant{name, 2, validLease}, write(ctx, 2)))
					err := table.Tx(ctx, db, grant{name, 1, validLease}, write(ctx, 1))
					if !errors.Is(err, fence.ErrStale) {
						t.Errorf("%s: got %v, want ErrStale", source, err)
					}
				})
			}
		}
	})
}
