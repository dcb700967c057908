//go:build system

package conformance

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
)

const renewalsMetric = "mortise_node_renewals_total"

// TestOpenOverloaded requires a blocking acquire to outlast a rejection of its session whose retry delay exceeds the
// request timeout. The Go SDK's case is in sdk/core.
func TestOpenOverloaded(t *testing.T) {
	install(t)
	const rejection = `{"error":{"code":"RESOURCE_EXHAUSTED","reason":"OVERLOADED","message":"retry later",` +
		`"retry_after_ms":11000}}`
	c := cluster.Start(t, 1)
	var waiting []*acquire
	for _, l := range httpLanguages() {
		var first atomic.Pointer[time.Time]
		endpoint := startSocketRelay(t, c.HTTP, func(c socketCall) *socketReply {
			first.CompareAndSwap(nil, new(time.Now()))
			if time.Since(*first.Load()) >= 11*time.Second {
				return nil
			}
			return &socketReply{ID: c.ID, Status: http.StatusTooManyRequests, Body: []byte(rejection)}
		})
		p := startProcess(t, l, l.name, longTTL, &history.Log{}, []string{endpoint})
		waiting = append(waiting, p.start(command{Name: l.name, Signal: true}))
	}
	for _, a := range waiting {
		a.granted(t)
		a.p.stop()
	}
}

// TestRenewals counts the renewals that the leaders acknowledge for an idle client. It also compares the size of the
// KeepAlives with and without short locks, and requires that the client cancels an orphan.
func TestRenewals(t *testing.T) {
	install(t)
	runEach(t, languages, testRenewals)
}

func testRenewals(t *testing.T, l language) {
	c := cluster.Start(t, 1)
	spy := startSpy(t, l, c.Servers[0])
	p := startProcess(t, l, l.name, longTTL, &history.Log{}, []string{spy.endpoint})
	var held []*acquire
	hold := func(locks int) {
		for len(held) < locks {
			held = append(held, p.start(command{Name: fmt.Sprint("clé/🔒", len(held)), Signal: true}))
		}
		for _, a := range held {
			a.granted(t)
		}
	}
	hold(50)
	settledTotal(t, c, renewalsMetric) // a round during the acquires has fewer tags
	few := countRound(t, c)
	hold(2000)
	// A client repeats the renewals that are slow, so any round may meet the bound.
	cluster.Eventually(t, 2*time.Minute, "a round of at most twice as many renewals", func() error {
		many := countRound(t, c)
		if many > 2*few {
			return fmt.Errorf("%v renewals with 50 locks and %v with 2,000", few, many)
		}
		t.Logf("figure: %s: %v renewals per round with 50 locks, %v with 2,000", l.name, few, many)
		return nil
	})
	checkBusyRenewals(t, c, p, spy)
	addOrphan(t, c, p, spy)
	c.WaitHolds(t, len(held))
	p.stop()
	c.WaitHolds(t, 0)
}

// checkBusyRenewals requires that short locks do not make a client name its holds, or send larger renewals.
func checkBusyRenewals(t *testing.T, c *cluster.Cluster, p *process, spy *spy) {
	idleBytes := spy.seen().largestKeepAlive
	if idleBytes == 0 {
		t.Fatal("the spy has seen no renewal")
	}
	stop := startPairs(t, 5*time.Millisecond, p, p)
	defer stop()
	// The second round is the first whose sums include the short locks.
	countRound(t, c)
	countRound(t, c)
	seen := spy.seen()
	if seen.namedHolds > 0 {
		t.Fatalf("the client named %d holds", seen.namedHolds)
	}
	if seen.largestKeepAlive > idleBytes*5/4 {
		t.Fatalf("a renewal has %d bytes when idle, and %d with short locks", idleBytes, seen.largestKeepAlive)
	}
	t.Logf("figure: %s: %d bytes per renewal when idle, %d with %d short locks", p.Name, idleBytes,
		seen.largestKeepAlive, stop())
}

// addOrphan has the effect of a delayed copy of a finished acquire, whose name has since migrated. It repeats the
// acquire with a name in another shard, which has not seen the watermark pass it.
func addOrphan(t *testing.T, c *cluster.Cluster, p *process, spy *spy) {
	names := slices.Collect(maps.Values(c.NamePerShard("orphan/")))
	p.lock(t, names[0]).unlock(t)
	copyAcquire(t, c, spy.seen().acquire, names[1])
}

// copyAcquire sends an acquire again with another name, and requires a grant.
func copyAcquire(t *testing.T, c *cluster.Cluster, q spiedRequest, name string) {
	body := fmt.Sprintf(`{"session_id":%q,"name":%q,"seq":%d,"first_incomplete_seq":%d}`, q.SessionID, name, q.Seq,
		q.FirstIncompleteSeq)
	r, err := http.Post(c.URL(c.HTTP, "/v1/LockService/Acquire"), "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if response, _ := io.ReadAll(r.Body); !strings.Contains(string(response), `"granted":true`) {
		t.Fatalf("the copy of the acquire was not granted: %s", response)
	}
}

// countRound returns the number of renewals from the next one until shortly before the following round is due.
func countRound(t *testing.T, c *cluster.Cluster) float64 {
	const interval = 10 * time.Second // of all SDKs with longTTL
	before := cluster.Metric(t, c.HTTP, renewalsMetric)
	cluster.Eventually(t, stepTimeout, "a renewal", func() error {
		time.Sleep(interval / 20)
		if cluster.Metric(t, c.HTTP, renewalsMetric) == before {
			return errors.New("none yet")
		}
		return nil
	})
	time.Sleep(interval * 7 / 10)
	return cluster.Metric(t, c.HTTP, renewalsMetric) - before
}
