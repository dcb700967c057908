//go:build system

package guides

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// payoutInvoices is the number of invoices that `payout setup` creates.
const payoutInvoices = 5

// payoutRun is one run of ops/examples/payout, with its own tables, lock names and payment API.
type payoutRun struct {
	t        *testing.T
	binary   string
	db       *sql.DB
	env      []string
	provider string // address
}

func newPayoutRun(t *testing.T, binary string) *payoutRun {
	r := &payoutRun{t: t, binary: binary, provider: cluster.FreeAddr(t)}
	r.db, r.env = newSchema(t)
	startExample(t, r.env, binary, "-provider", r.provider, "provider")
	outputOf(t, startExample(t, r.env, binary, "setup"))
	cluster.Eventually(t, time.Minute, "the payment API", func() error {
		_, _, err := cluster.Get(r.provider, "/payments")
		return err
	})
	return r
}

func (r *payoutRun) startWorker(provider, timeout string) *cluster.Process {
	return startExample(r.t, r.env, r.binary,
		"-namespace", r.t.Name(), "-ttl", "3s", "-provider", provider, "-timeout", timeout, "work")
}

// freezeAfterPayment returns a worker that was stopped between its first payment and the API's response.
func (r *payoutRun) freezeAfterPayment() *cluster.Process {
	paid, respond := make(chan struct{}), make(chan struct{})
	defer close(respond)
	notify := sync.OnceFunc(func() { close(paid) })
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: r.provider})
	proxy.ModifyResponse = func(*http.Response) error {
		notify()
		<-respond
		return nil
	}
	server := httptest.NewServer(proxy)
	r.t.Cleanup(server.Close)
	// The long timeout lets the worker accept the response when it resumes.
	worker := r.startWorker(server.Listener.Addr().String(), "5m")
	select {
	case <-paid:
	case <-time.After(time.Minute):
		r.t.Fatal("the worker made no payment")
	}
	r.stop(worker)
	return worker
}

// freezeInTransaction returns a worker that was stopped while it recorded its first payment, with the fence row locked.
func (r *payoutRun) freezeInTransaction() *cluster.Process {
	tx, err := r.db.Begin()
	if err != nil {
		r.t.Fatal(err)
	}
	defer tx.Rollback()
	if _, err := tx.Exec("LOCK TABLE payout_ledger"); err != nil {
		r.t.Fatal(err)
	}
	worker := r.startWorker(r.provider, "500ms")
	cluster.Eventually(r.t, time.Minute, "the worker's write", func() error {
		const blocked = "SELECT count(*) FROM pg_locks WHERE relation = 'payout_ledger'::regclass AND NOT granted"
		if queryInt(r.t, r.db, blocked) == 0 {
			return errors.New("no statement waits for the ledger")
		}
		return nil
	})
	r.stop(worker)
	return worker
}

// stop sends SIGSTOP and waits for its effect.
func (r *payoutRun) stop(p *cluster.Process) {
	p.Signal(syscall.SIGSTOP)
	cluster.Eventually(r.t, time.Minute, "the worker to stop", func() error {
		if stat := cluster.Tail(fmt.Sprintf("/proc/%d/stat", p.PID), 4096); !strings.Contains(stat, ") T ") {
			return errors.New(stat)
		}
		return nil
	})
}

// finish lets two other workers pay all invoices, which requires the frozen worker's lease to expire, and then resumes
// that worker. It returns the number of payments at the API and of rows in the ledger.
func (r *payoutRun) finish(frozen *cluster.Process) (payments, recorded int) {
	t := r.t
	second, third := r.startWorker(r.provider, "500ms"), r.startWorker(r.provider, "500ms")
	if log := outputOf(t, second) + outputOf(t, third); !strings.Contains(log, "Client.Timeout") {
		t.Errorf("no request to the payment API timed out:\n%s", log)
	}
	frozen.Signal(syscall.SIGCONT)
	t.Logf("the frozen worker: %s", outputOf(t, frozen))
	_, list, err := cluster.Get(r.provider, "/payments")
	if err != nil {
		t.Fatal(err)
	}
	for n := range payoutInvoices {
		id := fmt.Sprint("INV-", n+1)
		rows := queryInt(t, r.db, "SELECT count(*) FROM payout_ledger WHERE invoice = $1", id)
		if rows == 0 || !strings.Contains(list, " "+id+" ") {
			t.Errorf("%s is not paid: %d ledger rows; payments:\n%s", id, rows, list)
		}
		recorded += rows
	}
	return strings.Count(list, "\n"), recorded
}

// buildPayoutMutant builds the example with a text replaced in worker.go, and with extra appended to that file.
func buildPayoutMutant(t *testing.T, old, replacement, extra string) string {
	original, err := filepath.Abs(filepath.Join(e2e.Repository, "ops/examples/payout/worker.go"))
	if err != nil {
		t.Fatal(err)
	}
	source, err := os.ReadFile(original)
	if err != nil || !strings.Contains(string(source), old) {
		t.Fatalf("%s must contain %q: %v", original, old, err)
	}
	mutant, overlay := filepath.Join(t.TempDir(), "worker.go"), filepath.Join(t.TempDir(), "overlay.json")
	config, _ := json.Marshal(e2e.Object{"Replace": e2e.Object{original: mutant}})
	if err := errors.Join(os.WriteFile(overlay, config, 0o600),
		os.WriteFile(mutant, []byte(strings.ReplaceAll(string(source), old, replacement)+extra), 0o600)); err != nil {
		t.Fatal(err)
	}
	return buildExample(t, "./ops/examples/payout", "-overlay", overlay)
}

const unfencedTx = `
func unfencedTx(ctx context.Context, db *sql.DB, _ *mortise.Grant, fn func(*sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := fn(tx); err != nil {
		return err
	}
	return tx.Commit()
}
`

// TestPayoutExample checks that each invoice is paid and recorded once although a worker is frozen past its TTL, and
// that the same scenario produces duplicates without the fence or with a key that depends on the token.
func TestPayoutExample(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	binary := buildExample(t, "./ops/examples/payout")
	for name, freeze := range map[string]func(*payoutRun) *cluster.Process{
		"frozen after the payment":  (*payoutRun).freezeAfterPayment,
		"frozen in the transaction": (*payoutRun).freezeInTransaction,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newPayoutRun(t, binary)
			frozen := freeze(r)
			if payments, recorded := r.finish(frozen); payments != payoutInvoices || recorded != payoutInvoices {
				t.Errorf("%d payments and %d ledger rows for %d invoices", payments, recorded, payoutInvoices)
			}
			frozen.WaitLog(t, "not recorded: mortise: lost", 0)
		})
	}
	t.Run("mutant without the fence", func(t *testing.T) {
		t.Parallel()
		r := newPayoutRun(t, buildPayoutMutant(t, "fenceTable.Tx(", "unfencedTx(", unfencedTx))
		if _, recorded := r.finish(r.freezeAfterPayment()); recorded <= payoutInvoices {
			t.Errorf("%d ledger rows; the scenario no longer needs the fence", recorded)
		}
	})
	t.Run("mutant with the token in the key", func(t *testing.T) {
		t.Parallel()
		r := newPayoutRun(t, buildPayoutMutant(t, `Key("payout", id)`, `Key("payout", id, grant.Sequencer())`, ""))
		r.finish(r.freezeAfterPayment())
		if _, list, _ := cluster.Get(r.provider, "/payments"); strings.Count(list, " INV-1 ") < 2 {
			t.Errorf("the frozen worker's invoice was not paid twice; the scenario no longer needs the key:\n%s", list)
		}
	})
}
