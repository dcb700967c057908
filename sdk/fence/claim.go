package fence

import (
	"context"
	_ "embed"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync"
	"time"
)

// A claim is a database lock that shows which connection has a resource's row, so that the next holder can end that
// connection if it stalls. docs/internals/sql-claims.md explains the statements, which all SDKs share.
var (
	//go:embed claim_postgres.sql
	claimPostgres string
	//go:embed claim_mariadb.sql
	claimMariaDB string
)

const supportsClaims = "SELECT INSTR(VERSION(), 'MariaDB') > 0 AND @@innodb_rollback_on_timeout = 0 " +
	"AND INSTR(@@sql_mode, 'ORACLE') = 0"

var warnNoClaims = sync.OnceFunc(func() {
	slog.Warn("fence: this database cannot end the transaction of a paused holder, which then blocks the next one; " +
		"in MySQL, use Table.Tx or lower wait_timeout")
})

// claim takes the claim of g's resource, and reports whether the database has claims. While it waits, it ends the
// connection that has the claim if one step of that connection has lasted for g's remaining lease.
func (t Table) claim(ctx context.Context, tx Tx, table string, g Grant) (supported bool, err error) {
	key := fmt.Sprintf("hashtextextended('%x', '%s'::regclass::oid::bigint)", g.Name(), table)
	seconds := int64(max(math.Ceil(time.Until(g.Deadline()).Seconds()), 1))
	fill := strings.NewReplacer("{key}", key, "{table}", table, "{resource}", fmt.Sprintf("x'%x'", g.Name()),
		"{seconds}", fmt.Sprint(seconds)).Replace

	if t.Dialect == Postgres {
		r, err := tx.ExecContext(ctx, "SELECT 1 WHERE pg_try_advisory_xact_lock("+key+")")
		if err != nil {
			return false, err
		}
		taken, err := r.RowsAffected()
		if err == nil && taken == 0 {
			_, err = tx.ExecContext(ctx, fill(claimPostgres))
		}
		return true, err
	}
	if querying, ok := tx.(queryingTx); ok && t.Dialect == MySQL {
		err = querying.QueryRowContext(ctx, supportsClaims).Scan(&supported)
		if supported {
			_, err = tx.ExecContext(ctx, fill(claimMariaDB))
		}
	}
	return supported, err
}
