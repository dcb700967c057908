package conformance

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// keepAliveSpy relays HTTP calls to a gateway, and observes the KeepAlives.
type keepAliveSpy struct {
	endpoint string
	session  atomic.Value // the latest token
	named    atomic.Int64 // calls that list the holds
}

func startKeepAliveSpy(t *testing.T, gateway string) *keepAliveSpy {
	s, relay := &keepAliveSpy{}, httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: gateway})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var q map[string]any
		if strings.HasSuffix(r.URL.Path, "/KeepAlive") && json.Unmarshal(body, &q) == nil {
			if s.session.Store(q["session_id"]); q["holds"] != nil {
				s.named.Add(1)
			}
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		relay.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	s.endpoint = server.Listener.Addr().String()
	return s
}

// TestOpenOverloaded requires a blocking acquire to outlast a rejection of its session whose retry delay exceeds the
// request timeout. The Go SDK's case is in sdk/core.
func TestOpenOverloaded(t *testing.T) {
	install(t)
	const rejection = `{"error":{"code":"RESOURCE_EXHAUSTED","reason":"OVERLOADED","message":"retry later",` +
		`"retry_after_ms":11000}}`
	c := cluster.Start(t, 1)
	var waiting []*acquire
	for _, l := range slices.DeleteFunc(slices.Clone(languages), func(l language) bool { return l.grpc }) {
		var first atomic.Pointer[time.Time]
		relay := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: c.HTTP})
		relay.ModifyResponse = func(r *http.Response) error {
			if first.CompareAndSwap(nil, new(time.Now())); time.Since(*first.Load()) < 11*time.Second {
				r.Body.Close()
				r.Header.Set("Content-Length", fmt.Sprint(len(rejection)))
				r.StatusCode, r.Body = http.StatusTooManyRequests, io.NopCloser(strings.NewReader(rejection))
			}
			return nil
		}
		server := httptest.NewServer(relay)
		t.Cleanup(server.Close)
		p := startProcess(t, l, l.name, longTTL, &history.Log{}, []string{server.Listener.Addr().String()})
		waiting = append(waiting, p.start(command{Name: l.name, Signal: true}))
	}
	for _, a := range waiting {
		a.granted(t)
		a.p.stop()
	}
}

// TestRenewals counts the renewals that the leaders acknowledge for an idle client. It then gives an HTTP client an
// orphan, as a very late copy of an Acquire would.
func TestRenewals(t *testing.T) {
	install(t)
	var running sync.WaitGroup // the subtests mostly wait, so they need not queue for a CPU
	for _, l := range languages {
		running.Go(func() { t.Run(l.name, func(t *testing.T) { testRenewals(t, l) }) })
	}
	running.Wait()
}

func testRenewals(t *testing.T, l language) {
	c := cluster.Start(t, 1)
	spy, endpoint := startKeepAliveSpy(t, c.HTTP), c.GRPC
	if !l.grpc {
		endpoint = spy.endpoint
	}
	p := startProcess(t, l, l.name, longTTL, &history.Log{}, []string{endpoint})
	var held []*acquire
	hold := func(locks int) {
		const batch = 5 // the SDKs keep this many connections open
		for len(held) < locks {
			for range batch {
				held = append(held, p.start(command{Name: fmt.Sprint("clé/🔒", len(held)), Signal: true}))
			}
			for _, a := range held[len(held)-batch:] {
				a.granted(t)
			}
		}
	}
	hold(50)
	few := min(countRound(t, c), countRound(t, c)) // the Go SDK shortens its first intervals
	hold(2000)
	// A client repeats the renewals that are slow or that overlap an acquire, so any round may meet the bound.
	cluster.Eventually(t, 2*time.Minute, "a round of at most twice as many renewals, without names", func() error {
		spy.named.Store(0)
		many := countRound(t, c)
		if named := spy.named.Load(); many > 2*few || named > 0 {
			return fmt.Errorf("%v renewals with 50 locks and %v with 2,000; %d calls named the holds", few, many, named)
		}
		t.Logf("figure: %s: %v renewals per round with 50 locks, %v with 2,000", l.name, few, many)
		return nil
	})
	if !l.grpc {
		q := &lockv1.AcquireRequest{SessionId: spy.session.Load().(string), Name: "orphan"}
		if r, err := lockv1.NewLockServiceClient(c.Dial(c.GRPC)).Acquire(t.Context(), q); !r.GetGranted() {
			t.Fatalf("Acquire: %v, %v", r, err)
		}
	}
	c.WaitHolds(t, len(held))
	p.stop()
}

// countRound returns the number of renewals from the next one until shortly before the following round is due.
func countRound(t *testing.T, c *cluster.Cluster) float64 {
	const metric, interval = "mortise_node_renewals_total", 10 * time.Second // of all SDKs with longTTL
	before := cluster.Metric(t, c.HTTP, metric)
	cluster.Eventually(t, stepTimeout, "a renewal", func() error {
		if time.Sleep(interval / 20); cluster.Metric(t, c.HTTP, metric) == before {
			return errors.New("none yet")
		}
		return nil
	})
	time.Sleep(interval * 7 / 10)
	return cluster.Metric(t, c.HTTP, metric) - before
}
