//go:build system

package sets

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/sqltest"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	"golang.org/x/sys/unix"
)

// consumerEnv has the endpoints with which the test binary runs as a consumer.
const consumerEnv = "MORTISE_SETS_CONSUMER"

const consumedPartitions = 12

var fences = fence.Table{Dialect: fence.Postgres}

// term is the interval in which a consumer has found a grant valid.
type term struct {
	Name     string
	Token    uint64
	From, To history.Time
}

func now() history.Time {
	var ts unix.Timespec
	unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts)
	return history.Time(ts.Nano())
}

// consume works on its share until SIGTERM, and prints its terms.
func consume(endpoints []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	db, err := sql.Open("pgx", "")
	if err != nil {
		return err
	}
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: endpoints, SessionTTL: e2e.ShortTTL})
	if err != nil {
		return err
	}
	defer client.Close(ctx)
	work := func(ctx context.Context, partition int, g *mortise.Grant) error {
		held := term{Name: g.Name(), Token: uint64(g.Token()), From: now()}
		for at := now(); g.Err() == nil && ctx.Err() == nil; at = now() {
			held.To = at
			// A failed transaction is repeated, as long as the grant is valid.
			_ = fences.Tx(ctx, db, g, func(tx *sql.Tx) error { return consumeEvent(ctx, tx, partition) })
		}
		<-ctx.Done()
		return json.NewEncoder(os.Stdout).Encode(held)
	}
	err = client.Share(ctx, mortise.Group{Name: "events", Partitions: consumedPartitions, Work: work})
	if errors.Is(err, context.Cause(ctx)) {
		return nil
	}
	return err
}

// consumeEvent appends the next number. Two consumers that both read before either writes append the same number.
func consumeEvent(ctx context.Context, tx *sql.Tx, partition int) error {
	var next int
	err := tx.QueryRowContext(ctx, "SELECT count(*) FROM consumed WHERE partition = $1", partition).Scan(&next)
	if err != nil {
		return err
	}
	e2e.Pause(ctx, 100*time.Millisecond)
	_, err = tx.ExecContext(ctx, "INSERT INTO consumed VALUES ($1, $2)", partition, next)
	return err
}

func TestConsumersThroughKillsAndPauses(t *testing.T) {
	var postgres sqltest.Postgres
	defer postgres.Stop()
	for _, variable := range postgres.Env(t) {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	db := e2e.Must(sql.Open("pgx", ""))(t)
	defer db.Close()
	e2e.Must(db.Exec(fences.DDL() + "; CREATE TABLE consumed (partition INT, event INT)"))(t)
	c := cluster.Start(t, 3)
	var consumers []*cluster.Process
	outputs := make([]bytes.Buffer, 4)
	for i := range outputs {
		cmd := exec.Command(os.Args[0])
		cmd.Env, cmd.Stdout = append(os.Environ(), consumerEnv+"="+strings.Join(c.Endpoints(), ",")), &outputs[i]
		consumers = append(consumers, cluster.StartProcess(t, fmt.Sprint("consumer", i), cmd))
	}
	for i, s := range c.Servers {
		e2e.Pause(t.Context(), 3*time.Second)
		consumers[i].Signal(syscall.SIGSTOP)
		c.Kill(s)
		e2e.Pause(t.Context(), 2*e2e.ShortTTL)
		consumers[i].Signal(syscall.SIGCONT)
		c.Restart(s)
	}
	e2e.Pause(t.Context(), 3*time.Second)

	var events []history.Event
	terms := 0
	for i, p := range consumers {
		p.Signal(syscall.SIGTERM)
		if status := p.Wait(t, time.Minute); status != 0 {
			t.Fatalf("%s exited with %d", p.Name, status)
		}
		for in := json.NewDecoder(&outputs[i]); in.More(); terms++ {
			var held term
			if err := in.Decode(&held); err != nil {
				t.Fatal(err)
			}
			events = append(events, held.events(i, uint64(terms+1))...)
		}
	}
	slices.SortStableFunc(events, func(a, b history.Event) int { return cmp.Compare(a.At, b.At) })
	for _, v := range checker.Check(events, checker.Options{}) {
		t.Error(v)
	}
	var whole, consumed int
	err := db.QueryRow("SELECT count(*), sum(n) FROM (SELECT count(*) AS n FROM consumed GROUP BY partition "+
		"HAVING count(DISTINCT event) = count(*) AND max(event) = count(*) - 1) AS whole").Scan(&whole, &consumed)
	t.Logf("figure: %d terms, %d events", terms, consumed)
	if err != nil || whole != consumedPartitions || terms < 2*consumedPartitions {
		t.Errorf("after %d terms, %d partitions have every event once (%v)", terms, whole, err)
	}
}

// events returns the term as a history. The start of its acquire is unknown, and so precedes everything.
func (held term) events(client int, call uint64) (events []history.Event) {
	add := func(kind history.Kind, op history.Op, outcome history.Outcome, at history.Time, token uint64) {
		events = append(events, history.Event{At: at, Kind: kind, Client: client, Node: -1, Op: op, Call: call,
			Outcome: outcome, Session: fmt.Sprint(client), Name: held.Name, Mode: history.Exclusive, Token: token})
	}
	add(history.Invoke, history.Acquire, 0, 0, 0)
	add(history.Return, history.Acquire, history.OK, held.From, held.Token)
	if held.To > held.From {
		add(history.BeliefBegins, 0, 0, held.From, held.Token)
		add(history.BeliefEnds, 0, 0, held.To, held.Token)
	}
	return events
}
