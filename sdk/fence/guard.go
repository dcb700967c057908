package fence

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/http"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// Header is the HTTP request header in which a holder sends [mortise.Grant.Sequencer] to a [Guard].
const Header = "Mortise-Sequencer"

// Guard is HTTP middleware that fences requests. For each lock name it guarantees:
//
//  1. Once a handler has started, no handler starts with a lower token. The token is committed to Table first, so this
//     also holds after a crash. Across Guards it needs the row lock of guarantee 2. Without that lock, a request that
//     passed its check before the higher token was committed may still start.
//  2. Handlers run one at a time, even for equal tokens. This always holds within one Guard. Across Guards it needs
//     a row lock in PostgreSQL or MySQL, and fails if the database ends the connection while the handler runs. With
//     SQLite it does not hold across Guards.
//
// Both cover only work that is finished when the handler returns, so [http.TimeoutHandler] must be outside the Guard.
// A stalled handler blocks its lock name; set the server's ReadTimeout and WriteTimeout, so that a paused client cannot
// stall it.
//
// A Guard does not contact Mortise, and so admits an expired holder until a newer one has sent a request. Sequencers
// are not signed, and a forged high token locks out all real holders: authenticate requests before the Guard.
//
// A Guard is safe for concurrent use. It must not be copied or modified after its first use.
type Guard struct {
	// Table stores the highest tokens. Create it with [Table.DDL].
	Table Table
	// DB is the database of Table. Except with SQLite, each running handler occupies one of its connections in an open
	// transaction. Handlers must therefore not depend on the same bounded pool, nor check the same lock name in Table.
	// With SQLite, configure a busy timeout.
	DB *sql.DB
	// Logger receives database errors. Default: [slog.Default].
	Logger *slog.Logger

	running keyedMutex // by lock name
}

// Handler returns a handler that calls next only for the holder of an exclusive lock. lockName returns the name of the
// lock that a request needs, including the namespace. The statuses of rejected requests are:
//
//   - 428 Precondition Required: the request has no [Header].
//   - 400 Bad Request: the sequencer is malformed, is not exclusive, or belongs to another lock.
//   - 409 Conflict: the token is stale.
//   - 503 Service Unavailable: the database failed, or the request's context ended while it waited.
//
// Handler panics if Table is invalid, or if DB or an argument is nil.
func (g *Guard) Handler(lockName func(*http.Request) string, next http.Handler) http.Handler {
	if _, err := g.Table.name(); err != nil {
		panic(err)
	}
	if g.DB == nil || lockName == nil || next == nil {
		panic("fence: Guard.DB, lockName and next must not be nil")
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sequencer, want := r.Header.Get(Header), lockName(r)
		if sequencer == "" {
			http.Error(w, "fence: the "+Header+" header is required", http.StatusPreconditionRequired)
			return
		}
		name, mode, tok, err := mortise.ParseSequencer(sequencer)
		if err != nil || name != want || mode != mortise.Exclusive || len(name) > mortise.MaxNameBytes {
			http.Error(w, fmt.Sprintf("fence: %s must be the sequencer of an exclusive grant of %q", Header, want),
				http.StatusBadRequest)
			return
		}
		switch err := g.run(r.Context(), name, tok, func() { next.ServeHTTP(w, r) }); {
		case errors.Is(err, ErrStale):
			http.Error(w, err.Error(), http.StatusConflict)
		case err != nil:
			if r.Context().Err() == nil {
				cmp.Or(g.Logger, slog.Default()).Error("fencing token check failed", "lock", name, "error", err)
			}
			http.Error(w, "fence: the token could not be checked", http.StatusServiceUnavailable)
		}
	})
}

// run calls handle if tok is not stale. It returns an error only if it has not called handle.
func (g *Guard) run(ctx context.Context, name string, tok mortise.Token, handle func()) error {
	unlock, err := g.running.lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	// database/sql rolls back when a transaction's context ends. A client that disconnects must abort the wait for the
	// row, but must not unlock it under a running handler.
	txCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	detach := context.AfterFunc(ctx, cancel)
	defer detach()

	// The token has a transaction of its own, or a crash in the handler would roll it back.
	tx, err := g.beginChecked(txCtx, name, tok)
	if err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return fmt.Errorf("fence: commit: %w", err)
	}
	if g.Table.Dialect != SQLite { // SQLite would lock the whole database
		tx, err := g.beginChecked(txCtx, name, tok)
		if err != nil {
			return err
		}
		defer tx.Rollback()
	}
	if !detach() {
		return ctx.Err()
	}
	handle()
	return nil
}

// beginChecked returns a transaction that has passed [Table.Check].
func (g *Guard) beginChecked(ctx context.Context, name string, tok mortise.Token) (*sql.Tx, error) {
	tx, err := g.DB.BeginTx(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("fence: begin: %w", err)
	}
	if err := g.Table.Check(ctx, tx, name, tok); err != nil {
		tx.Rollback()
		return nil, err
	}
	return tx, nil
}
