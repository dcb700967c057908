//go:build system

package fence_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/sdk/fence"
)

// request passes a request for the lock "d" through g, and returns the status.
func request(ctx context.Context, g *fence.Guard, sequencer string, handle func()) int {
	r, w := httptest.NewRequestWithContext(ctx, http.MethodPut, "/", nil), httptest.NewRecorder()
	r.Header.Set(fence.Header, sequencer)
	g.Handler(func(*http.Request) string { return "d" },
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) { handle() })).ServeHTTP(w, r)
	return w.Code
}

func sequencer(token int64) string { return fmt.Sprintf("m1.exclusive.%d.d", token) }

// replicas returns two Guards that must exclude each other.
func replicas(db *sql.DB, table fence.Table) [2]*fence.Guard {
	g := &fence.Guard{Table: table, DB: db}
	if table.Dialect == fence.SQLite {
		return [2]*fence.Guard{g, g}
	}
	return [2]*fence.Guard{g, {Table: table, DB: db}}
}

func TestGuardStatuses(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		expect := func(sequencer string, want int) {
			t.Helper()
			g := &fence.Guard{Table: table, DB: db} // as after a restart
			ran := false
			got := request(t.Context(), g, sequencer, func() { ran = true })
			if got != want || ran != (want == http.StatusOK) {
				t.Errorf("%q: got status %d, want %d; the handler ran: %v", sequencer, got, want, ran)
			}
		}
		expect("", http.StatusPreconditionRequired)
		for _, invalid := range []string{"99", "m1.shared.99.d", "m1.exclusive.99.other", sequencer(1 << 53)} {
			expect(invalid, http.StatusBadRequest)
		}
		expect(sequencer(10), http.StatusOK)
		expect(sequencer(10), http.StatusOK)
		expect(sequencer(9), http.StatusConflict)

		// The token is committed, and so visible to another connection, before the handler starts.
		request(t.Context(), &fence.Guard{Table: table, DB: db}, sequencer(11), func() {
			var tok int64
			if err := db.QueryRow("SELECT token FROM mortise_fence").Scan(&tok); err != nil || tok != 11 {
				t.Errorf("committed token in the handler: %d, %v", tok, err)
			}
		})
		func() {
			defer func() { _ = recover() }()
			request(t.Context(), &fence.Guard{Table: table, DB: db}, sequencer(12), func() { panic("handler") })
		}()
		expect(sequencer(11), http.StatusConflict)
		expect(sequencer(12), http.StatusOK)

		mustExec(t, db, "DROP TABLE mortise_fence")
		expect(sequencer(13), http.StatusServiceUnavailable)
	})
}

func TestGuardOrdersConcurrentRequests(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		guards := replicas(db, table)
		var next, running, highest atomic.Int64
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				for range 15 {
					tok := next.Add(1)
					status := request(t.Context(), guards[i%2], sequencer(tok), func() {
						if n, previous := running.Add(1), highest.Swap(tok); n != 1 || previous > tok {
							t.Errorf("token %d started after %d, with %d handlers running", tok, previous, n)
						}
						<-time.After(time.Millisecond)
						running.Add(-1)
					})
					if status != http.StatusOK && status != http.StatusConflict {
						t.Errorf("token %d: status %d", tok, status)
					}
				}
			})
		}
		wg.Wait()
		if highest.Load() != next.Load() {
			t.Errorf("last token %d, want %d", highest.Load(), next.Load())
		}
	})
}

// A handler may keep running after its client has disconnected.
func TestGuardOutlastsCancelledRequest(t *testing.T) {
	forEachDatabase(t, func(t *testing.T, db *sql.DB, table fence.Table) {
		guards := replicas(db, table)
		ctx, disconnect := context.WithCancel(t.Context())
		started, status := make(chan struct{}), make(chan int)
		request(ctx, guards[0], sequencer(1), func() {
			disconnect()
			go func() { status <- request(t.Context(), guards[1], sequencer(2), func() { close(started) }) }()
			select {
			case <-started:
				t.Error("the newer request started while the older one was running")
			case <-time.After(200 * time.Millisecond):
			}
		})
		if got := <-status; got != http.StatusOK {
			t.Errorf("the newer request got status %d", got)
		}
	})
}
