//go:build system

package fence_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/mortise-lock/mortise/sdk/fence"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// TestRoundTrips counts the round trips of a transaction with one write, whose rows are free. The first transaction
// of each form does not count, because it connects and prepares statements.
func TestRoundTrips(t *testing.T) {
	withTables(t, fence.Postgres, func(t *testing.T, _ *sql.DB, table fence.Table) {
		ctx, trips := t.Context(), postgres.CountRoundTrips(t)
		config, err := pgx.ParseConfig(trips.URL)
		must(t, err)
		// The pool would ping a connection that has been idle for a second.
		noPing := stdlib.OptionShouldPing(func(context.Context, stdlib.ShouldPingParams) bool { return false })
		db := stdlib.OpenDB(*config, noPing)
		defer db.Close()
		conn, err := pgx.ConnectConfig(ctx, config)
		must(t, err)
		defer conn.Close(ctx)
		g, set := grant{"d", 1, validLease}, lockSet(t, mortisetest.NewServer(t).Client("c"), setNames)

		for _, form := range []struct {
			name string
			want int
			run  func() error
		}{
			{"Tx", 5, func() error { return table.Tx(ctx, db, g, write(ctx, 1)) }},
			{"TxAll", 4 + len(setNames), func() error { return table.TxAll(ctx, db, set, write(ctx, 1)) }},
			{"Join", 5, func() error { return joinedTx(ctx, table, db, g, write(ctx, 1)) }},
			{"Join with Pgx", 5, func() error {
				return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
					must(t, table.Join(ctx, fence.Pgx(tx), g))
					_, err := tx.Exec(ctx, "UPDATE doc SET n = n + 1")
					return err
				})
			}},
		} {
			must(t, form.run())
			before := trips.Count()
			must(t, form.run())
			if got := trips.Count() - before; got != form.want {
				t.Errorf("%s took %d round trips, want %d", form.name, got, form.want)
			}
		}
	})
}
