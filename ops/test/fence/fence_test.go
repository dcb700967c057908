//go:build system

package fence_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// testLease is a lease with constant remaining time that ends with its context.
type testLease struct {
	ctx       context.Context
	remaining time.Duration
}

func (l testLease) Err() error               { return context.Cause(l.ctx) }
func (l testLease) Deadline() time.Time      { return time.Now().Add(l.remaining) }
func (l testLease) Context() context.Context { return l.ctx }

// grant is an exclusive grant with a chosen token.
type grant struct {
	name  string
	token mortise.Token
	testLease
}

func (g grant) Name() string         { return g.name }
func (g grant) Token() mortise.Token { return g.token }
func (grant) Mode() mortise.Mode     { return mortise.Exclusive }
func (grant) Tier() mortise.Tier     { return mortise.Strict }
func (grant) Fenced() bool           { return true }

var validLease = testLease{context.Background(), 10 * time.Minute}

func write(ctx context.Context, tok mortise.Token) func(*sql.Tx) error {
	return func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, fmt.Sprintf("UPDATE doc SET token = %d, n = n + 1 WHERE id = 'd'", tok))
		return err
	}
}

func TestStaleTokenIsRejected(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx := t.Context()
		run := func(tok mortise.Token) error {
			return table.Tx(ctx, db, grant{"d", tok, validLease}, write(ctx, tok))
		}
		for _, step := range []struct {
			tok   mortise.Token
			stale bool
		}{{10, false}, {10, false}, {9, true}, {11, false}, {10, true}, {1<<53 - 1, false}, {11, true}} {
			err := run(step.tok)
			if step.stale != errors.Is(err, fence.ErrStale) || !step.stale && err != nil {
				t.Fatalf("token %d: stale should be %v, got %v", step.tok, step.stale, err)
			}
		}
		var tok, n int64
		if err := db.QueryRow("SELECT token, n FROM doc").Scan(&tok, &n); err != nil || tok != 1<<53-1 || n != 4 {
			t.Fatalf("got token %d after %d writes (%v), want 2^53-1 after 4", tok, n, err)
		}
		for _, other := range []string{"other", "D", "d ", strings.Repeat("é", fence.MaxResourceBytes/2)} {
			if err := table.Tx(ctx, db, grant{other, 1, validLease}, write(ctx, 1)); err != nil {
				t.Fatalf("low token for resource %q: got %v, want nil", other, err)
			}
		}
	})
}

func TestLostGrantDoesNotCommit(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx := t.Context()
		lost := &mortise.LostError{Name: "d", Token: 5, Reason: mortise.LostDeadline}
		held, lose := context.WithCancelCause(ctx)
		err := table.Tx(ctx, db, grant{"d", 5, testLease{held, time.Minute}}, func(tx *sql.Tx) error {
			defer lose(lost)
			return write(ctx, 5)(tx)
		})
		if !errors.Is(err, lost) {
			t.Fatalf("got %v", err)
		}
		var n int
		if err := db.QueryRow("SELECT (SELECT n FROM doc) + (SELECT count(*) FROM mortise_fence)").Scan(
			&n); err != nil || n != 0 {
			t.Fatalf("got %d committed rows (%v), want 0", n, err)
		}
		if err := table.Tx(ctx, db, grant{"d", 5, validLease}, func(*sql.Tx) error {
			return sql.ErrNoRows
		}); !errors.Is(err, sql.ErrNoRows) {
			t.Fatalf("fn's error was not passed through: %v", err)
		}
	})
}

// Concurrent writers take their tokens before starting a transaction, so any may be stale. The tokens of
// accepted writes must never decrease.
func TestInterleavedWritersStayInOrder(t *testing.T) {
	const workers, each = 8, 25
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx := t.Context()
		mustExec(t, db, "DROP TABLE IF EXISTS history")
		serial := map[fence.Dialect]string{fence.Postgres: "BIGSERIAL PRIMARY KEY",
			fence.SQLite: "INTEGER PRIMARY KEY AUTOINCREMENT",
			fence.MySQL:  "BIGINT PRIMARY KEY AUTO_INCREMENT"}
		mustExec(t, db, "CREATE TABLE history (n "+serial[table.Dialect]+", token BIGINT)")
		var next atomic.Int64
		var accepted, stale atomic.Int64
		var wg sync.WaitGroup
		for range workers {
			wg.Go(func() {
				for range each {
					tok := mortise.Token(next.Add(1))
					for range 2 { // each holder writes twice
						err := table.Tx(ctx, db, grant{"d", tok, validLease}, func(tx *sql.Tx) error {
							_, err := tx.ExecContext(ctx, fmt.Sprintf("INSERT INTO history (token) VALUES (%d)", tok))
							return err
						})
						switch {
						case err == nil:
							accepted.Add(1)
						case errors.Is(err, fence.ErrStale):
							stale.Add(1)
						default:
							t.Error(err)
							return
						}
					}
				}
			})
		}
		wg.Wait()
		rows, err := db.Query("SELECT token FROM history ORDER BY n")
		if err != nil {
			t.Fatal(err)
		}
		defer rows.Close()
		var last, n int64
		for rows.Next() {
			var tok int64
			if err := rows.Scan(&tok); err != nil {
				t.Fatal(err)
			}
			if tok < last {
				t.Fatalf("token %d was accepted after %d", tok, last)
			}
			last = tok
			n++
		}
		if n != accepted.Load() || n == 0 {
			t.Fatalf("%d rows, %d accepted", n, accepted.Load())
		}
		t.Logf("%d accepted, %d stale", n, stale.Load())
	})
}

// The new holder's check blocks until an older holder that passed its check has committed.
func TestCheckBlocksNextHolder(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx := t.Context()
		old, err := db.BeginTx(ctx, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer old.Rollback()
		if err := table.Check(ctx, old, "d", 1); err != nil {
			t.Fatal(err)
		}
		began := make(chan struct{})
		fresh := make(chan error, 1)
		var committed atomic.Bool
		go func() {
			close(began)
			fresh <- table.Tx(ctx, db, grant{"d", 2, validLease}, func(*sql.Tx) error {
				if !committed.Load() {
					return errors.New("check passed while the older holder's transaction was open")
				}
				return nil
			})
		}()
		<-began
		committed.Store(true)
		if err := old.Commit(); err != nil {
			t.Fatal(err)
		}
		if err := <-fresh; err != nil {
			t.Fatal(err)
		}
		if err := table.Tx(ctx, db, grant{"d", 1, validLease}, func(*sql.Tx) error {
			return nil
		}); !errors.Is(err, fence.ErrStale) {
			t.Fatalf("got %v", err)
		}
	})
}

func TestWhere(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		for _, step := range []struct{ token, rows int64 }{{10, 1}, {10, 1}, {9, 0}, {1<<53 - 1, 1}} {
			r, err := db.Exec(fmt.Sprintf("UPDATE doc SET n = n + 1, token = %d WHERE id = 'd' AND %s",
				step.token, fence.Where(table.Dialect, "token", 1)), step.token)
			if err != nil {
				t.Fatal(err)
			}
			if n, _ := r.RowsAffected(); n != step.rows {
				t.Errorf("token %d updated %d rows, want %d", step.token, n, step.rows)
			}
		}
	})
}

func TestLostHolderUnlocksTheRow(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		held, lose := context.WithCancelCause(t.Context())
		err := table.Tx(t.Context(), db, grant{"d", 1, testLease{held, time.Hour}}, func(*sql.Tx) error {
			lose(mortise.ErrNotHeld)
			if err := table.Tx(ctx, db, grant{"d", 2, validLease}, write(ctx, 2)); err != nil {
				t.Errorf("next holder: %v", err)
			}
			return nil
		})
		if !errors.Is(err, mortise.ErrNotHeld) {
			t.Errorf("lost holder: %v", err)
		}
	})
}

// The frozen holder's grant still appears valid, so only the token can reject its write.
func TestFrozenHolderIsRejected(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx, server := t.Context(), mortisetest.NewServer(t)
		old, err := server.Client("old").Lock(ctx, "d")
		if err != nil {
			t.Fatal(err)
		}
		server.Freeze("old")
		err = server.Client("new").Do(ctx, "d", func(ctx context.Context, g *mortise.Grant) error {
			return table.Tx(ctx, db, g, write(ctx, g.Token()))
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := table.Tx(ctx, db, old, write(ctx, old.Token())); !errors.Is(err, fence.ErrStale) {
			t.Errorf("got %v, want ErrStale", err)
		}
	})
}

// The caller's statements before and after Join commit or roll back together with the token.
func TestJoinLeavesTheTransactionToItsOwner(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx := t.Context()
		for _, step := range []struct {
			tok              mortise.Token
			end              func(*sql.Tx) error
			want             error
			writes, recorded int
		}{
			{5, (*sql.Tx).Commit, nil, 2, 5},
			{6, (*sql.Tx).Rollback, nil, 2, 5},
			{4, (*sql.Tx).Rollback, fence.ErrStale, 2, 5},
		} {
			tx, err := db.BeginTx(ctx, nil)
			if err != nil {
				t.Fatal(err)
			}
			update := write(ctx, step.tok)
			before, joined := update(tx), table.Join(ctx, tx, grant{"d", step.tok, validLease})
			if err := errors.Join(before, update(tx), step.end(tx)); err != nil || !errors.Is(joined, step.want) {
				t.Fatalf("token %d: Join returned %v, want %v; other statements: %v", step.tok, joined, step.want, err)
			}
			var writes, recorded int
			err = db.QueryRow("SELECT n, f.token FROM doc, mortise_fence f").Scan(&writes, &recorded)
			if err != nil || writes != step.writes || recorded != step.recorded {
				t.Errorf("token %d: %d writes and token %d are committed (%v)", step.tok, writes, recorded, err)
			}
		}
	})
}

func TestJoinRejectsGrantsThatCannotFence(t *testing.T) {
	withTables(t, fence.SQLite, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx, c := t.Context(), mortisetest.NewServer(t).Client("c")
		fast, err1 := c.Lock(ctx, "fast", mortise.WithTier(mortise.Fast))
		shared, err2 := c.RLock(ctx, "shared")
		released, err3 := c.Lock(ctx, "released")
		tx, err4 := db.BeginTx(ctx, nil)
		if err := errors.Join(err1, err2, err3, err4, released.Release(ctx)); err != nil {
			t.Fatal(err)
		}
		defer tx.Rollback()
		for g, want := range map[*mortise.Grant]error{
			fast: fence.ErrUnfenced, shared: fence.ErrNotExclusive, released: mortise.ErrReleased,
		} {
			if err := table.Join(ctx, tx, g); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", g.Name(), err, want)
			}
		}
	})
}

func TestJoinWithPgx(t *testing.T) {
	withTables(t, fence.Postgres, func(t *testing.T, _ *sql.DB, table fence.Table) {
		ctx := t.Context()
		conn, err := pgx.Connect(ctx, postgres.URL(t))
		must(t, err)
		defer conn.Close(ctx)
		for _, step := range []struct {
			tok  mortise.Token
			end  func(pgx.Tx, context.Context) error
			want error
		}{
			{5, pgx.Tx.Commit, nil},
			{6, pgx.Tx.Rollback, nil},
			{5, pgx.Tx.Commit, nil},
			{4, pgx.Tx.Rollback, fence.ErrStale},
		} {
			tx, err := conn.Begin(ctx)
			must(t, err)
			if err := table.Join(ctx, fence.Pgx(tx), grant{"d", step.tok, validLease}); !errors.Is(err, step.want) {
				t.Errorf("token %d: got %v, want %v", step.tok, err, step.want)
			}
			must(t, step.end(tx, ctx))
		}
	})
}

// MySQL's default isolation level reads from the snapshot of the transaction's first query.
func TestCheckIgnoresSnapshot(t *testing.T) {
	forEachServer(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx := t.Context()
		must(t, table.Tx(ctx, db, grant{"d", 1, validLease}, write(ctx, 1)))
		old, err := db.BeginTx(ctx, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer old.Rollback()
		if err := old.QueryRow("SELECT token FROM mortise_fence").Scan(new(int64)); err != nil {
			t.Fatal(err)
		}
		mustExec(t, db, "UPDATE mortise_fence SET token = 2")
		if err := table.Check(ctx, old, "d", 1); !errors.Is(err, fence.ErrStale) {
			t.Errorf("got %v, want ErrStale", err)
		}
	})
}
