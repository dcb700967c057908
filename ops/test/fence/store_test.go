//go:build system

package fence_test

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/mortise-lock/mortise/ops/test/sqltest"
	"github.com/mortise-lock/mortise/sdk/fence"
	_ "modernc.org/sqlite"
)

var (
	postgres sqltest.Postgres
	mysql    sqltest.MySQLDialect
	drivers  = map[fence.Dialect]string{fence.Postgres: "pgx", fence.MySQL: "mysql", fence.SQLite: "sqlite"}
)

func TestMain(m *testing.M) {
	defer postgres.Stop()
	defer mysql.Stop()
	m.Run()
}

func dataSource(t *testing.T, d fence.Dialect) string {
	switch d {
	case fence.Postgres:
		return postgres.URL(t)
	case fence.MySQL:
		return "root@tcp(" + mysql.Addr(t) + ")/test"
	}
	guide, err := os.ReadFile("../../../docs/use/go.md")
	must(t, err)
	options := regexp.MustCompile("`file:app.db(.*?)`").FindSubmatch(guide)[1]
	return "file:" + filepath.Join(t.TempDir(), "f.db") + string(options)
}

// sequence returns a WITH clause for the table s, whose column i counts from 1 to n. MySQL limits n to 1,000.
func sequence(n int) string {
	return fmt.Sprintf("WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < %d) ", n)
}

type databaseTest func(t *testing.T, db *sql.DB, table fence.Table)

// forEachServer runs test against PostgreSQL, and against MariaDB or MySQL.
func forEachServer(t *testing.T, test databaseTest) {
	t.Run("PostgreSQL", func(t *testing.T) { withTables(t, fence.Postgres, test) })
	t.Run("MySQL", func(t *testing.T) { withTables(t, fence.MySQL, test) })
}

// forEachDatabase runs test against the servers and SQLite.
func forEachDatabase(t *testing.T, test databaseTest) {
	forEachServer(t, test)
	t.Run("SQLite", func(t *testing.T) { withTables(t, fence.SQLite, test) })
}

// withTables runs test with an empty fence table, and a table doc that has the row 'd'.
func withTables(t *testing.T, d fence.Dialect, test databaseTest) {
	withTablesAt(t, d, dataSource(t, d), test)
}

func withTablesAt(t *testing.T, d fence.Dialect, source string, test databaseTest) {
	db, err := sql.Open(drivers[d], source)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	table := fence.Table{Dialect: d}
	for _, stmt := range []string{
		"DROP TABLE IF EXISTS mortise_fence", "DROP TABLE IF EXISTS doc", table.DDL(), table.DDL(),
		"CREATE TABLE doc (id VARCHAR(8) PRIMARY KEY, token BIGINT, n BIGINT)", "INSERT INTO doc VALUES ('d', NULL, 0)",
	} {
		mustExec(t, db, stmt)
	}
	test(t, db, table)
}

func mustExec(t *testing.T, db *sql.DB, stmt string, args ...any) {
	t.Helper()
	if _, err := db.ExecContext(t.Context(), stmt, args...); err != nil {
		t.Fatalf("%s: %v", stmt, err)
	}
}
