//go:build system

package fence_test

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/mortise-lock/mortise/sdk/fence"
)

// stopInsideTx is the child process of testStoppedHolder. It stops itself while
// it has the fence row locked and has read only the first row of query.
func stopInsideTx(t *testing.T, dialect fence.Dialect, url, query string, joined bool) {
	mysqldriver.RegisterReaderHandler("stop", func() io.Reader {
		stopProcess()
		return nil
	})
	db, err := sql.Open(drivers[dialect], url)
	if err != nil {
		t.Fatal(err)
	}
	stop := func(tx *sql.Tx) error {
		rows, err := tx.Query(query)
		if err != nil {
			return err
		}
		defer rows.Close()
		stopProcess()
		return nil
	}
	table := fence.Table{Dialect: dialect}
	if joined {
		t.Fatal(joinedTx(t.Context(), table, db, grant{query, 1, shortLease}, stop))
	}
	// On a saturated machine, the transaction may time out before the process stops.
	for remaining := time.Second; remaining < time.Minute; remaining *= 2 {
		err = table.Tx(t.Context(), db, grant{query, 1, testLease{t.Context(), remaining}}, stop)
	}
	t.Fatal(err)
}

func stopProcess() {
	syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	<-time.After(time.Minute) // signal delivery is asynchronous
}

// stopQueries has a query for each state in which the server can be when its client stops.
var stopQueries = map[fence.Dialect]map[string]string{
	fence.Postgres: {
		"idle":      "SELECT 1",
		"executing": "SELECT repeat('x', 9000), pg_sleep(i / 3 * 600) FROM generate_series(1, 3) i",
		"sending":   "SELECT repeat('x', 1000000) FROM generate_series(1, 1000)",
	},
	fence.MySQL: {
		"idle":      "SELECT 1",
		"executing": sequence(3) + "SELECT repeat('x', 90000), sleep(i DIV 3 * 600) FROM s",
		"sending":   sequence(900) + "SELECT repeat('x', 1000000) FROM s",
		"receiving": "LOAD DATA LOCAL INFILE 'Reader::stop' INTO TABLE doc",
	},
}

func TestStoppedHolderDoesNotBlockTheNext(t *testing.T)       { testStoppedHolder(t, false) }
func TestStoppedJoinedHolderDoesNotBlockTheNext(t *testing.T) { testStoppedHolder(t, true) }

func testStoppedHolder(t *testing.T, joined bool) {
	if url := os.Getenv("FENCE_TEST_URL"); url != "" {
		dialect, _ := strconv.Atoi(os.Getenv("FENCE_TEST_DIALECT"))
		stopInsideTx(t, fence.Dialect(dialect), url, os.Getenv("FENCE_TEST_QUERY"), joined)
	}
	self := "-test.run=^" + t.Name() + "$"
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		if joined && table.Dialect != fence.Postgres {
			return // only PostgreSQL has advisory locks of a transaction
		}
		for state, query := range stopQueries[table.Dialect] {
			if state == "receiving" && mysql.IsMySQL() {
				continue // MySQL refuses LOAD DATA LOCAL by default
			}
			t.Run(state, func(t *testing.T) {
				t.Parallel()
				holder := exec.Command(os.Args[0], self)
				holder.Env = append(os.Environ(), "FENCE_TEST_URL="+dataSource(t, table.Dialect),
					"FENCE_TEST_QUERY="+query, fmt.Sprint("FENCE_TEST_DIALECT=", table.Dialect))
				holder.Stdout = os.Stderr
				if err := holder.Start(); err != nil {
					t.Fatal(err)
				}
				defer holder.Wait()
				defer holder.Process.Kill()
				var status syscall.WaitStatus
				if _, err := syscall.Wait4(holder.Process.Pid, &status, syscall.WUNTRACED, nil); !status.Stopped() {
					t.Fatalf("the holder did not stop: %v, %v", status, err)
				}
				// The shortest of the servers' default timeouts is 30 s.
				ctx, cancel := context.WithTimeout(t.Context(), 28*time.Second)
				defer cancel()
				if joined {
					must(t, joinedTx(ctx, table, db, grant{query, 2, shortLease}, write(ctx, 2)))
				} else { // with this lease, only the holder's own timeouts can end its transaction
					must(t, table.Tx(ctx, db, grant{query, 2, validLease}, write(ctx, 2)))
				}
			})
		}
	})
}

// In MariaDB, these timeouts replace wait_timeout if they are set.
func TestIdleTimeoutsAreLowered(t *testing.T) {
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		if table.Dialect != fence.MySQL || mysql.IsMySQL() {
			return
		}
		const query = "SELECT GREATEST(@@idle_transaction_timeout, @@idle_write_transaction_timeout)"
		mustExec(t, db, "SET idle_transaction_timeout = 86400, idle_write_transaction_timeout = 86400")
		var inside, after int
		must(t, table.Tx(t.Context(), db, grant{"d", 1, validLease}, func(tx *sql.Tx) error {
			return tx.QueryRow(query).Scan(&inside)
		}))
		must(t, db.QueryRow(query).Scan(&after))
		if inside == 0 || inside >= 86400 || after != 86400 {
			t.Errorf("the longer timeout is %d s in the transaction, and %d s after it", inside, after)
		}
	})
}

func TestTimeoutsAreLocalAndOnlyLowered(t *testing.T) {
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		// The query returns a timeout that is stricter than the lease, and two that are not.
		set, query := "SET statement_timeout = '1min'", "SELECT current_setting('statement_timeout'), "+
			"current_setting('idle_in_transaction_session_timeout'), current_setting('tcp_user_timeout')"
		if table.Dialect == fence.MySQL {
			set = "SET net_write_timeout = 30"
			query = "SELECT @@net_write_timeout, @@wait_timeout, @@max_statement_time"
			if mysql.IsMySQL() {
				query = "SELECT @@net_write_timeout, @@wait_timeout, @@max_execution_time"
			}
		}
		mustExec(t, db, set) // the pool has only one connection, because the test never needs two
		read := func(row *sql.Row) (v [3]string) {
			if err := row.Scan(&v[0], &v[1], &v[2]); err != nil {
				t.Fatal(err)
			}
			return v
		}
		before := read(db.QueryRow(query))
		for _, result := range []error{nil, sql.ErrNoRows} {
			err := table.Tx(t.Context(), db, grant{"d", 1, validLease}, func(tx *sql.Tx) error {
				if got := read(tx.QueryRow(query)); got[0] != before[0] || got[1] == before[1] || got[2] == before[2] {
					t.Errorf("timeouts in the transaction: %q; before: %q", got, before)
				}
				return result
			})
			if after := read(db.QueryRow(query)); err != result || after != before {
				t.Errorf("timeouts after the transaction: %q, want %q; error: %v", after, before, err)
			}
		}
		tx, err := db.BeginTx(t.Context(), nil)
		must(t, err)
		defer tx.Rollback()
		must(t, table.Join(t.Context(), tx, grant{"d", 1, validLease}))
		if got := read(tx.QueryRow(query)); got != before {
			t.Errorf("timeouts after Join: %q, want %q", got, before)
		}
	})
}
