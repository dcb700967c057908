//go:build system

package fence_test

import (
	"context"
	"database/sql"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/sdk/fence"
)

var fenceRows = flag.Int("fence-rows", 10_000, "the size of the large fence table, in whole thousands up to a million")

// fill replaces the rows of the fence table with those of n other locks.
func fill(t *testing.T, db *sql.DB, table fence.Table, n int) {
	mustExec(t, db, "DROP TABLE mortise_fence")
	mustExec(t, db, table.DDL())
	columns := "'lock/' || (1000 * a.i + b.i), 1"
	if table.Dialect == fence.MySQL {
		columns = "concat('lock/', 1000 * a.i + b.i), 1, 1"
	}
	mustExec(t, db, fmt.Sprintf("INSERT INTO mortise_fence %s SELECT %s FROM s a, s b WHERE a.i <= %d",
		sequence(1000), columns, n/1000))
}

// rowsRead returns a server's count of the rows and index entries that it has read. PostgreSQL counts those of the
// fence table in the transaction, and MySQL those of all tables in the session.
func rowsRead(t *testing.T, tx *sql.Tx, d fence.Dialect) (sum int) {
	query := "SHOW SESSION STATUS LIKE 'Handler_read%'"
	if d == fence.Postgres {
		query = "SELECT relname, pg_stat_get_xact_tuples_returned(oid) FROM pg_class WHERE relname ~ '^mortise_fence'"
	}
	rows, err := tx.Query(query)
	must(t, err)
	defer rows.Close()
	for rows.Next() {
		var n int
		must(t, rows.Scan(new(string), &n))
		sum += n
	}
	must(t, rows.Err())
	return sum
}

// medianTime returns the duration of a fenced transaction. It is only reported, because it depends on the machine.
func medianTime(t *testing.T, db *sql.DB, table fence.Table) time.Duration {
	var times []time.Duration
	for range 21 {
		start := time.Now()
		must(t, table.Tx(t.Context(), db, grant{"lock/1500", 1, validLease}, write(t.Context(), 1)))
		times = append(times, time.Since(start))
	}
	slices.Sort(times)
	return times[len(times)/2]
}

func TestRowsReadDoNotDependOnTheTableSize(t *testing.T) {
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		// measure returns the rows that run reads on a new connection, whose counters start at zero.
		measure := func(run func(db *sql.DB, count func(*sql.Tx) error) error) (n int) {
			db, err := sql.Open(drivers[table.Dialect], dataSource(t, table.Dialect))
			must(t, err)
			defer db.Close()
			must(t, run(db, func(tx *sql.Tx) error {
				n = rowsRead(t, tx, table.Dialect)
				return nil
			}))
			return n
		}
		var reads [2][]int
		for i, size := range []int{1000, *fenceRows} {
			fill(t, db, table, size)
			t.Logf("figure: %v with %d rows", medianTime(t, db, table), size)
			for _, name := range []string{"lock/1600", "new"} {
				reads[i] = append(reads[i], measure(func(db *sql.DB, count func(*sql.Tx) error) error {
					return table.Tx(t.Context(), db, grant{name, 2, validLease}, count)
				}), measure(func(db *sql.DB, count func(*sql.Tx) error) error {
					return joinedTx(t.Context(), table, db, grant{name + "0", 2, validLease}, count)
				}), measure(func(db *sql.DB, count func(*sql.Tx) error) error {
					return joinedTx(t.Context(), table, db, grant{name, 3, validLease}, count)
				}))
			}
		}
		for i, small := range reads[0] {
			if reads[1][i] > small+100 { // MySQL also counts the reads of its data dictionary
				t.Errorf("rows read with the small table: %d; with the large table: %d", reads[0], reads[1])
			}
		}
		scan := measure(func(db *sql.DB, count func(*sql.Tx) error) error {
			return joinedTx(t.Context(), table, db, grant{"d", 1, validLease}, func(tx *sql.Tx) error {
				// PostgreSQL would leave part of an aggregate to parallel workers, which have their own counters.
				lastRow := fmt.Sprint("SELECT token FROM mortise_fence LIMIT 1 OFFSET ", *fenceRows-1)
				must(t, tx.QueryRow(lastRow).Scan(new(int)))
				return count(tx)
			})
		})
		if scan < *fenceRows {
			t.Errorf("the server counted only %d rows for a scan of %d", scan, *fenceRows)
		}
	})
}

// explainingTx collects the opcodes of the statements that it runs in SQLite.
type explainingTx struct {
	*sql.Tx
	t       *testing.T
	opcodes []string
}

func (e *explainingTx) explain(query string, args []any) {
	rows, err := e.Query("EXPLAIN "+query, args...)
	must(e.t, err)
	defer rows.Close()
	for rows.Next() {
		var opcode string
		var unused any
		must(e.t, rows.Scan(&unused, &opcode, &unused, &unused, &unused, &unused, &unused, &unused))
		e.opcodes = append(e.opcodes, opcode)
	}
	must(e.t, rows.Err())
}

func (e *explainingTx) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	e.explain(query, args)
	return e.Tx.ExecContext(ctx, query, args...)
}

func (e *explainingTx) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	e.explain(query, args)
	return e.Tx.QueryRowContext(ctx, query, args...)
}

// loops reports whether a statement steps through a table or an index.
func (e *explainingTx) loops() bool {
	return slices.Contains(e.opcodes, "Next") || slices.Contains(e.opcodes, "Prev")
}

func TestSQLitePlanHasNoLoop(t *testing.T) {
	withTables(t, fence.SQLite, func(t *testing.T, db *sql.DB, table fence.Table) {
		for _, size := range []int{1000, *fenceRows} {
			fill(t, db, table, size)
			t.Logf("figure: %v with %d rows", medianTime(t, db, table), size)
		}
		tx, err := db.BeginTx(t.Context(), nil)
		must(t, err)
		defer tx.Rollback()
		e := &explainingTx{Tx: tx, t: t}
		must(t, table.Join(t.Context(), e, grant{"lock/1600", 2, validLease}))
		if len(e.opcodes) == 0 || e.loops() {
			t.Errorf("got the opcodes %s, want some without a loop", e.opcodes)
		}
		e.explain("SELECT sum(token) FROM mortise_fence", nil)
		if !e.loops() {
			t.Errorf("found no loop in a scan: %s", e.opcodes)
		}
	})
}
