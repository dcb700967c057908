package conformance

import (
	"bytes"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"sync"
	"testing"
)

// request has the fields of an HTTP call that a spy reads.
type request struct {
	SessionID          string `json:"session_id"`
	Seq                uint64 `json:"seq"`
	FirstIncompleteSeq uint64 `json:"first_incomplete_seq"`
	Holds, Names       []any
	Tags               any // an object in a KeepAlive, and an array in a CloseSession
}

// searches reports whether a KeepAlive or CloseSession makes the gateway search all shards.
func (q request) searches() bool {
	sums, _ := q.Tags.(map[string]any)
	tags, _ := q.Tags.([]any)
	return len(sums)+len(tags)+len(q.Holds)+len(q.Names) == 0
}

// traffic summarizes the calls of one client.
type traffic struct {
	acquires         int     // attempts and polls
	acquire          request // the one with the highest seq in the latest session
	sessions         int     // those that acquires have used
	largestKeepAlive int     // in bytes
	namedHolds       int
}

// spy relays the HTTP calls of one client to a gateway, and observes them. No call may search all shards.
type spy struct {
	endpoint string

	mu      sync.Mutex
	traffic traffic
}

func startSpy(t *testing.T, gateway string) *spy {
	s, relay := &spy{}, httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: gateway})
	relay.ErrorLog = log.New(io.Discard, "", 0) // a client that exits cancels its polls
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var q request
		if json.Unmarshal(body, &q) == nil {
			method := path.Base(r.URL.Path)
			if (method == "KeepAlive" || method == "CloseSession") && q.searches() {
				t.Errorf("a %s searches all shards", method)
			}
			s.record(method, q, len(body))
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		relay.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	s.endpoint = server.Listener.Addr().String()
	return s
}

func (s *spy) record(method string, q request, size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch seen := &s.traffic; method {
	case "Acquire":
		seen.acquires++
		if q.SessionID != seen.acquire.SessionID {
			seen.sessions++
			seen.acquire = q
		} else if q.Seq > seen.acquire.Seq {
			seen.acquire = q
		}
	case "KeepAlive":
		seen.largestKeepAlive = max(seen.largestKeepAlive, size)
		seen.namedHolds += len(q.Holds)
	}
}

// seen returns the traffic so far.
func (s *spy) seen() traffic {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.traffic
}
