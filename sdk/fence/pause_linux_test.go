package fence

import (
	"context"
	"database/sql"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// stopInsideTx is the child process of TestStoppedHolderDoesNotBlockTheNext. It stops itself while
// it has the fence row locked and has read only the first row of query.
func stopInsideTx(t *testing.T, url, query string) {
	db, err := sql.Open("pgx", url)
	if err != nil {
		t.Fatal(err)
	}
	// On a saturated machine, the transaction may time out before the process stops.
	for remaining := time.Second; remaining < time.Minute; remaining *= 2 {
		l := testLease{t.Context(), remaining}
		err = Table{Dialect: Postgres}.run(t.Context(), db, query, 1, l, func(tx *sql.Tx) error {
			rows, err := tx.Query(query)
			if err != nil {
				return err
			}
			defer rows.Close()
			syscall.Kill(os.Getpid(), syscall.SIGSTOP)
			<-time.After(time.Minute) // signal delivery is asynchronous
			return nil
		})
	}
	t.Fatal(err)
}

func TestStoppedHolderDoesNotBlockTheNext(t *testing.T) {
	if url := os.Getenv("FENCE_TEST_URL"); url != "" {
		stopInsideTx(t, url, os.Getenv("FENCE_TEST_QUERY"))
	}
	self := "-test.run=^" + t.Name() + "$"
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table Table) {
		if table.Dialect != Postgres {
			return
		}
		for state, query := range map[string]string{
			"idle":      "SELECT 1",
			"executing": "SELECT repeat('x', 9000), pg_sleep(i / 3 * 600) FROM generate_series(1, 3) i",
			"sending":   "SELECT repeat('x', 1000000) FROM generate_series(1, 1000)",
		} {
			t.Run(state, func(t *testing.T) {
				t.Parallel()
				holder := exec.Command(os.Args[0], self)
				holder.Env = append(os.Environ(), "FENCE_TEST_URL="+pgURL(), "FENCE_TEST_QUERY="+query)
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
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				if err := table.run(ctx, db, query, 2, validLease, write(ctx, 2)); err != nil {
					t.Fatal(err)
				}
			})
		}
	})
}

func TestTimeoutsAreLocalAndOnlyLowered(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table Table) {
		if table.Dialect != Postgres {
			return
		}
		db.SetMaxOpenConns(1)
		mustExec(t, db, "SET statement_timeout = '1min'")
		var got string
		err := table.run(t.Context(), db, "d", 1, validLease, func(tx *sql.Tx) error {
			return tx.QueryRow("SHOW statement_timeout").Scan(&got)
		})
		if err != nil || got != "1min" {
			t.Errorf("statement_timeout in the transaction: %q, %v", got, err)
		}
		for _, name := range []string{"idle_in_transaction_session_timeout", "tcp_user_timeout"} {
			if err := db.QueryRow("SHOW " + name).Scan(&got); err != nil || got != "0" {
				t.Errorf("%s after the transaction: %q, %v", name, got, err)
			}
		}
	})
}
