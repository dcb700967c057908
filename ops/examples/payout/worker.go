package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"strings"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	"github.com/mortise-lock/mortise/sdk/idem"
)

var fenceTable = fence.Table{Dialect: fence.Postgres}

type worker struct {
	locks  *mortise.Client
	db     *sql.DB
	api    *http.Client
	apiURL string
}

// run makes passes over the unpaid invoices until none is left or ctx ends. A failed invoice stays unpaid, so the next
// pass retries it.
func (w *worker) run(ctx context.Context) error {
	for {
		ids, err := w.unpaid(ctx)
		if err != nil || len(ids) == 0 {
			return err
		}
		for _, id := range ids {
			if err := w.process(ctx, id); err != nil && !errors.Is(err, mortise.ErrHeld) {
				log.Printf("%s: %v", id, err)
			}
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return nil
		}
	}
}

func (w *worker) unpaid(ctx context.Context) (ids []string, err error) {
	rows, err := w.db.QueryContext(ctx, "SELECT id FROM payout_invoice WHERE NOT paid ORDER BY id LIMIT 1000")
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var id string
		if err := rows.Scan(&id); err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, rows.Err()
}

// process pays one invoice, unless another worker is processing it or has paid it.
func (w *worker) process(ctx context.Context, id string) error {
	grant, err := w.locks.TryLock(ctx, "invoice/"+id)
	if err != nil {
		return err
	}
	defer grant.Release(ctx)
	ctx = context.WithoutCancel(ctx) // a shutdown waits for the invoice in progress

	// The read is fenced too. It waits for an earlier holder's open transaction and rejects its later ones, so paid
	// cannot change before the write below, unless that write is itself rejected.
	var cents int64
	var paid bool
	err = fenceTable.Tx(ctx, w.db, grant, func(tx *sql.Tx) error {
		return tx.QueryRowContext(ctx, "SELECT cents, paid FROM payout_invoice WHERE id = $1", id).Scan(&cents, &paid)
	})
	if err != nil || paid {
		return err
	}

	// The payment API cannot check a token. Every attempt of every worker sends the same key instead.
	payment, err := w.pay(ctx, idem.Key("payout", id), id, cents)
	if err != nil {
		return err
	}

	err = fenceTable.Tx(ctx, w.db, grant, func(tx *sql.Tx) error {
		if _, err := tx.ExecContext(ctx, "INSERT INTO payout_ledger VALUES ($1, $2)", id, payment); err != nil {
			return err
		}
		_, err := tx.ExecContext(ctx, "UPDATE payout_invoice SET paid = true WHERE id = $1", id)
		return err
	})
	if err != nil {
		return fmt.Errorf("not recorded: %w", err)
	}
	log.Printf("%s: paid as %s", id, payment)
	return nil
}

// pay returns the ID of the payment. After an error the payment may or may not have been made.
func (w *worker) pay(ctx context.Context, key, invoice string, cents int64) (string, error) {
	form := url.Values{"invoice": {invoice}, "cents": {fmt.Sprint(cents)}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, w.apiURL+"/payments", strings.NewReader(form.Encode()))
	if err != nil {
		return "", err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.Header.Set("Idempotency-Key", key)
	resp, err := w.api.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("payment API: %s", resp.Status)
	}
	id, err := io.ReadAll(io.LimitReader(resp.Body, 256))
	return string(id), err
}
