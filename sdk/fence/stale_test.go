package fence_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// fakeDB is a driver whose statements all return the result of exec.
type fakeDB struct {
	driver.Connector
	driver.Conn
	exec func() (driver.Result, error)
}

func (d fakeDB) Connect(context.Context) (driver.Conn, error) { return d, nil }
func (d fakeDB) Begin() (driver.Tx, error)                    { return d, nil }
func (fakeDB) Commit() error                                  { return nil }
func (fakeDB) Rollback() error                                { return nil }
func (fakeDB) Close() error                                   { return nil }

func (d fakeDB) ExecContext(context.Context, string, []driver.NamedValue) (driver.Result, error) {
	return d.exec()
}

// The lock is lost while the check waits for the row.
func TestTxReportsEitherStaleTokenOrLoss(t *testing.T) {
	for _, failure := range []error{nil, errors.New("interrupted")} {
		server := mortisetest.NewServer(t)
		g, err := server.Client("c").Lock(t.Context(), "x")
		if err != nil {
			t.Fatal(err)
		}
		db := sql.OpenDB(fakeDB{exec: func() (driver.Result, error) {
			server.Expire("c")
			return driver.RowsAffected(0), failure
		}})
		defer db.Close()
		err = fence.Table{Dialect: fence.SQLite}.Tx(t.Context(), db, g, func(*sql.Tx) error { return nil })
		stale := failure == nil
		if errors.Is(err, fence.ErrStale) != stale || errors.Is(err, mortise.ErrNotHeld) == stale {
			t.Errorf("the statement returned %v, and Tx %v", failure, err)
		}
	}
}
