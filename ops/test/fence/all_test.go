//go:build system

package fence_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

var setNames = []string{"a", "b", "c"}

// fencedSet runs fn in a transaction that is fenced by all the grants.
type fencedSet func(gs *mortise.Grants, fn func(*sql.Tx) error) error

// forEachSetCall runs test for TxAll and for JoinAll in each database.
func forEachSetCall(t *testing.T, test func(*testing.T, *sql.DB, fence.Table, fencedSet)) {
	t.Run("TxAll", func(t *testing.T) {
		forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
			test(t, db, table, func(gs *mortise.Grants, fn func(*sql.Tx) error) error {
				return table.TxAll(t.Context(), db, gs, fn)
			})
		})
	})
	t.Run("JoinAll", func(t *testing.T) {
		forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
			test(t, db, table, func(gs *mortise.Grants, fn func(*sql.Tx) error) error {
				tx, err := db.BeginTx(t.Context(), nil)
				if err != nil {
					return err
				}
				defer tx.Rollback()
				if err := table.JoinAll(t.Context(), tx, gs); err != nil {
					return err
				}
				if err := fn(tx); err != nil {
					return err
				}
				return tx.Commit()
			})
		})
	})
}

func lockSet(t *testing.T, c *mortise.Client, names []string, opts ...mortise.AcquireOption) *mortise.Grants {
	t.Helper()
	gs, err := c.LockAll(t.Context(), names, opts...)
	must(t, err)
	return gs
}

// requireCommitted checks the number of committed writes, and that the fence table has exactly the grants' tokens.
func requireCommitted(t *testing.T, db *sql.DB, writes int, grants ...*mortise.Grant) {
	t.Helper()
	var n, rows int
	must(t, db.QueryRow("SELECT n, (SELECT count(*) FROM mortise_fence) FROM doc").Scan(&n, &rows))
	if n != writes || rows != len(grants) {
		t.Fatalf("%d writes and %d tokens are committed, want %d and %d", n, rows, writes, len(grants))
	}
	for _, g := range grants {
		var token int64
		must(t, db.QueryRow("SELECT token FROM mortise_fence WHERE resource = '"+g.Name()+"'").Scan(&token))
		if token != int64(g.Token()) {
			t.Fatalf("%s has the token %d, want %d", g.Name(), token, g.Token())
		}
	}
}

func TestSetRecordsEveryToken(t *testing.T) {
	forEachSetCall(t, func(t *testing.T, db *sql.DB, _ fence.Table, fenced fencedSet) {
		gs := lockSet(t, mortisetest.NewServer(t).Client("c"), setNames)
		if err := fenced(gs, func(tx *sql.Tx) error {
			return errors.Join(write(t.Context(), 1)(tx), sql.ErrNoRows)
		}); !errors.Is(err, sql.ErrNoRows) {
			t.Fatalf("got %v, want the function's error", err)
		}
		requireCommitted(t, db, 0)
		for range 2 {
			must(t, fenced(gs, write(t.Context(), 1)))
		}
		requireCommitted(t, db, 2, gs.All()...)
	})
}

// The frozen holder's grants still appear valid, so only the token of the one name can reject its write.
func TestStaleTokenOfAnyNameRejectsTheSet(t *testing.T) {
	forEachSetCall(t, func(t *testing.T, db *sql.DB, table fence.Table, fenced fencedSet) {
		for i, name := range setNames {
			mustExec(t, db, "DELETE FROM mortise_fence")
			ctx, server := t.Context(), mortisetest.NewServer(t)
			old := lockSet(t, server.Client("old"), setNames)
			server.Freeze("old")
			next, err := server.Client("new").Lock(ctx, name)
			must(t, err)
			must(t, table.Tx(ctx, db, next, write(ctx, 2)))
			if err := fenced(old, write(ctx, 1)); !errors.Is(err, fence.ErrStale) {
				t.Errorf("a newer holder of %s: got %v, want ErrStale", name, err)
			}
			requireCommitted(t, db, i+1, next)
		}
	})
}

// Two holders of the same names write at once, which takes a frozen holder. A deadlock would surface as an error of the
// database.
func TestSetsInOppositeOrdersDoNotDeadlock(t *testing.T) {
	const rounds = 20
	forEachSetCall(t, func(t *testing.T, db *sql.DB, _ fence.Table, fenced fencedSet) {
		server, reversed := mortisetest.NewServer(t), slices.Clone(setNames)
		slices.Reverse(reversed)
		old := lockSet(t, server.Client("0"), setNames)
		writes := 0
		for round := range rounds {
			server.Freeze(fmt.Sprint(round))
			next := lockSet(t, server.Client(fmt.Sprint(round+1)), [][]string{reversed, setNames}[round%2])
			var oldErr, nextErr error
			var wg sync.WaitGroup
			wg.Go(func() { oldErr = fenced(old, write(t.Context(), 1)) })
			wg.Go(func() { nextErr = fenced(next, write(t.Context(), 2)) })
			wg.Wait()
			if nextErr != nil || oldErr != nil && !errors.Is(oldErr, fence.ErrStale) {
				t.Fatalf("round %d: the old holder got %v, and the new holder %v", round, oldErr, nextErr)
			}
			writes++
			if oldErr == nil {
				writes++
			}
			requireCommitted(t, db, writes, next.All()...)
			old = next
		}
	})
}

func TestLossOfAnyGrantRollsBackTheSet(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for i, name := range setNames {
			mustExec(t, db, "DELETE FROM mortise_fence")
			server := mortisetest.NewServer(t)
			gs := lockSet(t, server.Client("old"), setNames)
			var next *mortise.Grant
			err := table.TxAll(ctx, db, gs, func(tx *sql.Tx) (err error) {
				must(t, write(ctx, 1)(tx))
				server.ForceRelease(name)
				<-gs.Get(name).Context().Done()
				next, err = server.Client("new").Lock(ctx, name)
				must(t, err)
				// The rollback unlocks the rows although this function has not returned.
				must(t, table.Tx(ctx, db, next, write(ctx, 2)))
				return nil
			})
			if lost, ok := errors.AsType[*mortise.LostError](err); !ok || lost.Name != name {
				t.Errorf("got %v, want the loss of %s", err, name)
			}
			requireCommitted(t, db, i+1, next)
		}
	})
}

func TestSetsThatCannotFence(t *testing.T) {
	forEachSetCall(t, func(t *testing.T, db *sql.DB, _ fence.Table, fenced fencedSet) {
		server := mortisetest.NewServer(t)
		c := server.Client("c")
		released, lost := lockSet(t, c, []string{"r1", "r2"}), lockSet(t, c, []string{"l1", "l2"})
		must(t, released.Get("r2").Release(t.Context()))
		server.ForceRelease("l2")
		<-lost.Context().Done()
		for gs, want := range map[*mortise.Grants]error{
			lockSet(t, c, setNames, mortise.WithTier(mortise.Fast)): fence.ErrUnfenced,
			released: mortise.ErrReleased,
			lost:     mortise.ErrNotHeld,
		} {
			if err := fenced(gs, write(t.Context(), 1)); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		if err := fenced(nil, write(t.Context(), 1)); err == nil {
			t.Error("nil grants were accepted")
		}
		requireCommitted(t, db, 0)
	})
}
