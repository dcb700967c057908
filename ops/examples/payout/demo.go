package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
)

// demo shows fencing with real processes. Worker A is frozen in the middle of a payment. Worker B acquires the lock
// once A's lease has expired, and records the payment. When A resumes, its grant reports the loss, and the database
// rejects its token. demo returns nil only if the ledger then has exactly one row.
func demo(db *sql.DB) error {
	ctx, cancel := context.WithTimeout(context.Background(), *ttl+time.Minute)
	defer cancel()
	if _, err := db.Exec(schema + "DELETE FROM payout_invoice WHERE id <> 'INV-1';" + fenceTable.DDL()); err != nil {
		return err
	}
	defer func() { _, _ = db.Exec("DROP TABLE payout_invoice; DROP TABLE payout_ledger") }()

	// The API withholds its first response, so that A is always frozen at the same point.
	paid, resumed := make(chan struct{}), make(chan struct{})
	var requests atomic.Int32
	payments := newProvider()
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		payments.ServeHTTP(w, r)
		if requests.Add(1) == 1 {
			close(paid)
			<-resumed
		}
	}))
	worker := func(name string) *exec.Cmd {
		cmd := exec.CommandContext(ctx, os.Args[0], "-name", name, "-provider", api.Listener.Addr().String(),
			"-timeout", "1h", "-ttl", ttl.String(), "-namespace", *namespace, "-sqlite", *sqliteFile, "work")
		cmd.Stderr = os.Stderr
		return cmd
	}

	a := worker("A")
	if err := a.Start(); err != nil {
		return err
	}
	defer a.Process.Kill() //nolint:errcheck // normally it has already exited
	select {
	case <-paid:
	case <-ctx.Done():
		return errors.New("worker A made no payment")
	}
	lock := *namespace + "/invoice/INV-1"
	var token mortise.Token
	err := db.QueryRow("SELECT token FROM mortise_fence WHERE resource = $1", lock).Scan(&token)
	if err := errors.Join(err, a.Process.Signal(syscall.SIGSTOP)); err != nil {
		return err
	}
	log.Printf("A holds %s with token %d, and is frozen (SIGSTOP) before it records its payment", lock, token)

	log.Printf("B starts, and gets the lock when A's lease of %v has expired", *ttl)
	if err := worker("B").Run(); err != nil {
		return fmt.Errorf("worker B: %w", err)
	}

	log.Print("A resumes (SIGCONT), and its grant reports the loss")
	close(resumed)
	if err := a.Process.Signal(syscall.SIGCONT); err != nil {
		return err
	}
	if err := a.Wait(); err != nil {
		return fmt.Errorf("worker A: %w", err)
	}
	return verify(ctx, db, lock, token)
}

// verify checks the ledger, and acts like a worker that ignores its loss and writes with its stale token.
func verify(ctx context.Context, db *sql.DB, lock string, stale mortise.Token) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err = fenceTable.Check(ctx, tx, lock, stale); !errors.Is(err, fence.ErrStale) {
		return fmt.Errorf("the fence did not reject A's token: %v", err)
	}
	log.Printf("had A written anyway, the database would have rejected it: %v", err)
	var rows int
	if err := tx.QueryRow("SELECT count(*) FROM payout_ledger").Scan(&rows); err != nil {
		return err
	}
	if rows != 1 {
		return fmt.Errorf("the ledger has %d rows, want 1", rows)
	}
	log.Print("the invoice was recorded once, by B")
	return nil
}
