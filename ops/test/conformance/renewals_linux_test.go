package conformance

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// keepAliveSpy relays HTTP calls to a gateway, and observes the KeepAlives.
type keepAliveSpy struct {
	endpoint     string
	session      atomic.Value // the latest token
	plain, named atomic.Int64
}

func startKeepAliveSpy(t *testing.T, gateway string) *keepAliveSpy {
	s, relay := &keepAliveSpy{}, httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: gateway})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var q map[string]any
		if strings.HasSuffix(r.URL.Path, "/KeepAlive") && json.Unmarshal(body, &q) == nil {
			if s.session.Store(q["session_id"]); q["holds"] == nil {
				s.plain.Add(1)
			} else {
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

// TestRenewals counts the renewals that the leaders acknowledge for an idle client. It then gives an HTTP client an
// orphan, as a very late copy of an Acquire would.
func TestRenewals(t *testing.T) {
	install(t)
	for _, l := range []language{golang, python, typescript} {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			c := cluster.Start(t, 1)
			spy, endpoint := startKeepAliveSpy(t, c.HTTP), c.GRPC
			if !l.grpc {
				endpoint = spy.endpoint
			}
			p := startProcess(t, l, l.name, ttl, &history.Log{}, []string{endpoint})
			var held []*acquire
			count := func(locks int) float64 {
				const batch, metric = 25, "mortise_node_renewals_total"
				for len(held) < locks {
					for range batch {
						held = append(held, p.start(command{Name: fmt.Sprint("clé/🔒", len(held)), Signal: true}))
					}
					for _, a := range held[len(held)-batch:] {
						a.granted(t)
					}
				}
				isClosed(held[0].done, ttl/9) // the renewals that overlapped the acquires end
				spy.plain.Store(0)
				spy.named.Store(0)
				before := cluster.Metric(t, c.HTTP, metric)
				isClosed(held[0].done, ttl)
				return cluster.Metric(t, c.HTTP, metric) - before
			}
			few, many := count(50), count(2000)
			for retry := 0; retry < 3 && many > 2*few; retry++ { // a client repeats the renewals that are slow
				many = count(2000)
			}
			t.Logf("figure: %s: %v renewals in %v with 50 locks, %v with 2,000", l.name, few, ttl, many)
			if many == 0 || many > 2*few {
				t.Error("want at most twice as many with 2,000 locks")
			}
			if !l.grpc {
				if plain, named := spy.plain.Load(), spy.named.Load(); named >= plain {
					t.Errorf("%d renewals named the holds and %d did not; does the checksum match?", named, plain)
				}
				q := &lockv1.AcquireRequest{SessionId: spy.session.Load().(string), Name: "orphan"}
				if r, err := lockv1.NewLockServiceClient(c.Dial(c.GRPC)).Acquire(t.Context(), q); !r.GetGranted() {
					t.Fatalf("Acquire: %v, %v", r, err)
				}
			}
			c.WaitHolds(t, len(held))
			p.stop()
		})
	}
}
