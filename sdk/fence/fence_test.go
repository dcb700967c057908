package fence

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// The tests that need a database are in ops/test/fence, so that applications do not inherit the drivers.

func TestValidation(t *testing.T) {
	for _, name := range []string{
		"a b", "x;DROP TABLE y", "a.b.c", ".a", "a.", "1a", "a.1", `"a"`, strings.Repeat("a", 128),
	} {
		if _, err := (Table{Name: name, Dialect: Postgres}).name(); err == nil {
			t.Errorf("invalid name %q was accepted", name)
		}
	}
	for _, name := range []string{"", "mortise_fence", "app.fence2"} {
		if _, err := (Table{Name: name, Dialect: SQLite}).name(); err != nil {
			t.Errorf("name %q: %v", name, err)
		}
	}
	if _, err := (Table{}).name(); err == nil {
		t.Error("a table without a dialect was accepted")
	}
	if got := Where(Postgres, "fence_token", 3); got != "(fence_token IS NULL OR fence_token <= $3)" {
		t.Error(got)
	}
	if got := Where(SQLite, "fence_token", 1); got != "(fence_token IS NULL OR fence_token <= ?1)" {
		t.Error(got)
	}
	for _, tok := range []mortise.Token{0, -1, 1 << 53} {
		if err := (Table{Dialect: SQLite}).Check(t.Context(), new(sql.Tx), "d", tok); err == nil {
			t.Errorf("invalid token %d was accepted", tok)
		}
	}
}

// Shared and counted locks have concurrent holders, so a lower token does not imply a stale one.
func TestOnlyExclusiveLocksAreFenced(t *testing.T) {
	c := mortisetest.NewServer(t).Client("c")
	for _, take := range []func() (*mortise.Grant, error){
		func() (*mortise.Grant, error) { return c.TryRLock(t.Context(), "r") },
		func() (*mortise.Grant, error) { return c.TryAcquire(t.Context(), "c", mortise.Permits{Take: 1, Of: 2}) },
	} {
		g, err := take()
		if err != nil {
			t.Fatal(err)
		}
		// No database is touched.
		if err := (Table{Dialect: SQLite}).Tx(t.Context(), nil, g, nil); !errors.Is(err, ErrNotExclusive) {
			t.Errorf("%s: %v", g.Mode(), err)
		}
	}
}

func TestKeyedMutexForgetsUnusedKeys(t *testing.T) {
	var m keyedMutex
	unlock, err := m.lock(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := m.lock(cancelled, "a"); err == nil {
		t.Fatal("a held mutex was locked again")
	}
	unlock()
	if len(m.entries) != 0 {
		t.Errorf("%d mutexes are left", len(m.entries))
	}
}
