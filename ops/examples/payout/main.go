// Command payout pays each invoice in PostgreSQL once, with any number of workers and a payment API that times out.
// See docs/use/examples.md.
//
//	payout setup      creates the tables and five invoices
//	payout provider   serves a simulated payment API
//	payout work       pays invoices until none is left
//	payout demo       freezes a worker past its lease, to show fencing; needs no setup or provider
//
// It reads the MORTISE_* variables of mortise.ConfigFromEnv, and PostgreSQL's PG* variables unless -sqlite is set.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"log"
	"net/http"
	"os/signal"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	_ "modernc.org/sqlite"
)

var (
	providerAddr = flag.String("provider", "127.0.0.1:7480", "address of the payment API")
	timeout      = flag.Duration("timeout", time.Second, "timeout of one request to the payment API")
	ttl          = flag.Duration("ttl", mortise.DefaultSessionTTL, "session TTL")
	namespace    = flag.String("namespace", "payout", "prefix of the lock names")
	name         = flag.String("name", "", "name of this worker in its log and in listings")
	sqliteFile   = flag.String("sqlite", "", "use this SQLite database instead of PostgreSQL")
)

// The ledger deliberately has no unique constraint, so that a duplicate would be visible.
const schema = `
CREATE TABLE payout_invoice (id TEXT PRIMARY KEY, cents BIGINT NOT NULL, paid BOOLEAN NOT NULL DEFAULT false);
CREATE TABLE payout_ledger (invoice TEXT NOT NULL, payment TEXT NOT NULL);
INSERT INTO payout_invoice (id, cents)
	VALUES ('INV-1', 1000), ('INV-2', 2000), ('INV-3', 3000), ('INV-4', 4000), ('INV-5', 5000);
`

func main() {
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	driver, source := "pgx", ""
	if *sqliteFile != "" {
		driver, source, fenceTable.Dialect = "sqlite", "file:"+*sqliteFile+"?_pragma=busy_timeout(5000)", fence.SQLite
	}
	db, err := sql.Open(driver, source) // connects on first use
	if err != nil {
		return err
	}
	defer db.Close()
	switch flag.Arg(0) {
	case "setup":
		_, err := db.Exec(schema + fenceTable.DDL())
		return err
	case "provider":
		return http.ListenAndServe(*providerAddr, newProvider())
	case "work":
		return work(db)
	case "demo":
		return demo(db)
	}
	return errors.New("usage: payout [flags] setup|provider|work|demo")
}

func work(db *sql.DB) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	cfg, err := mortise.ConfigFromEnv()
	if err != nil {
		return err
	}
	cfg.SessionTTL, cfg.Namespace = *ttl, *namespace
	if *name != "" {
		cfg.ClientName = *name
		log.SetPrefix(*name + ": ")
		log.SetFlags(log.LstdFlags | log.Lmsgprefix)
	}
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close(ctx)
	w := &worker{locks: client, db: db, api: &http.Client{Timeout: *timeout}, apiURL: "http://" + *providerAddr}
	return w.run(ctx)
}
