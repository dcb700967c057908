//go:build system

package api

import (
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestHalfClosedAcquiresLeaveNoHolds has callers half-close their sockets at about the time of the grant. A
// lock must be held afterwards if and only if its caller received the grant.
func TestHalfClosedAcquiresLeaveNoHolds(t *testing.T) {
	dev := e2e.Shared.Use(t)
	s := e2e.OpenHTTP(t, dev.HTTP, "half-closer", 10*time.Minute)
	defer e2e.Call(t, dev.HTTP, "CloseSession", e2e.Object{"session_id": s})
	const threads, each = 16, 60
	var granted [threads * each]bool
	var wg sync.WaitGroup
	for thread := range threads {
		wg.Go(func() {
			for i := thread * each; i < (thread+1)*each; i++ {
				conn, err := net.Dial("tcp", dev.HTTP)
				if err != nil {
					t.Error(err)
					return
				}
				body := fmt.Sprintf(`{"session_id":%q,"name":"half/%d"}`, s, i)
				fmt.Fprintf(conn, "POST /v1/LockService/Acquire HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s",
					dev.HTTP, len(body), body)
				time.Sleep(time.Duration(i%each) * 200 * time.Microsecond)
				conn.(*net.TCPConn).CloseWrite()
				response, _ := io.ReadAll(conn)
				conn.Close()
				granted[i] = strings.Contains(string(response), `"granted":true`)
				if !granted[i] && strings.HasPrefix(string(response), "HTTP/1.1 200") {
					t.Errorf("status 200 without a grant: %s", response)
				}
			}
		})
	}
	wg.Wait()
	for i, want := range granted {
		cluster.Eventually(t, 30*time.Second, "the cancel", func() error {
			if held := e2e.Describe(t, dev.HTTP, fmt.Sprint("half/", i)).Text(t, "holder") != ""; held != want {
				return fmt.Errorf("half/%d: held %v, grant received %v", i, held, want)
			}
			return nil
		})
	}
}

func TestHTTPPollAndNamedHolds(t *testing.T) {
	dev := e2e.Shared.Use(t)
	holder, poller := dev.Session(t, "poll-holder"), dev.Session(t, "poller")
	first := e2e.Object{"name": "poll/x",
		"token": grantHTTP(t, dev.HTTP, e2e.Object{"session_id": holder, "name": "poll/x"})}
	poll := e2e.Object{"session_id": poller, "name": "poll/x", "poll": true, "wait_ms": 50}
	_, o := e2e.Call(t, dev.HTTP, "Acquire", poll)
	if _, field, _ := rejection(o); field != "request_id" {
		t.Errorf("poll without request_id: %v", o)
	}
	poll["request_id"] = fmt.Sprintf("%032x", 1)
	if code, o := e2e.Call(t, dev.HTTP, "Acquire", poll); code != http.StatusOK || o["queued"] != true {
		t.Fatalf("poll: %d %v", code, o)
	}
	e2e.Call(t, dev.HTTP, "Release", first)
	if _, o := e2e.Call(t, dev.HTTP, "KeepAlive", e2e.Object{"session_id": holder}); len(e2e.HoldStatuses(o)) > 0 {
		t.Errorf("KeepAlive after a release by token: %v", o)
	}
	second := e2e.Object{"name": "poll/x", "token": grantHTTP(t, dev.HTTP, poll)}
	_, o = e2e.Call(t, dev.HTTP, "KeepAlive", e2e.Object{"session_id": poller, "holds": []e2e.Object{first, second}})
	var states []any
	for _, h := range e2e.HoldStatuses(o) {
		states = append(states, h["state"])
	}
	if fmt.Sprint(states) != "[lost held]" {
		t.Errorf("KeepAlive: %v", o)
	}
}

// TestSearchWithoutQuorum kills two of four nodes, which costs some shards their quorum. KeepAlive and CloseSession
// with only a session ID must still renew, list and release the holds in the other shards.
func TestSearchWithoutQuorum(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	const ttl = 10 * time.Second
	c := cluster.Start(t, 4)
	names := c.NamePerShard("search/")
	killed := c.Servers[2:]
	down := shardsWithVotersOn(c, killed)
	if len(down) == 0 || len(down) == len(names) {
		t.Fatalf("shards %v of %d would lose their quorum, want some but not all", down, len(names))
	}
	s := e2e.OpenHTTP(t, c.HTTP, "searcher", ttl)
	reachable := map[string]uint64{}
	for id, name := range names {
		token := grantHTTP(t, c.HTTP, e2e.Object{"session_id": s, "name": name})
		if !slices.Contains(down, id) {
			reachable[name] = token
		}
	}
	c.Kill(killed...)

	renew := func() error {
		code, o := e2e.Call(t, c.HTTP, "KeepAlive", e2e.Object{"session_id": s})
		if !maps.Equal(e2e.RenewedHolds(o), reachable) || fmt.Sprint(o["unreachable_shards"]) != fmt.Sprint(down) {
			return fmt.Errorf("got %d %v, want the holds %v and the unreachable shards %v", code, o, reachable, down)
		}
		return nil
	}
	cluster.Eventually(t, time.Minute, "a renewal after the elections", renew)
	// A new leader gives every session a full TTL, so only holds that outlast it were renewed.
	for end := time.Now().Add(ttl + 2*time.Second); time.Now().Before(end); {
		time.Sleep(ttl / 10)
		cluster.Eventually(t, ttl, "a renewal", renew)
	}

	code, o := e2e.Call(t, c.HTTP, "CloseSession", e2e.Object{"session_id": s})
	if e, _, _ := rejection(o); e != "UNAVAILABLE" {
		t.Errorf("CloseSession: %d %v, want UNAVAILABLE", code, o)
	}
	for _, h := range nameHolds(t, c.HTTP, s, reachable) {
		if h["state"] != "lost" || h["reason"] != "closed" {
			t.Errorf("after CloseSession: %v", h)
		}
	}
}

// shardsWithVotersOn returns the lock shards that have at least half of their voters on the servers, in ascending
// order.
func shardsWithVotersOn(c *cluster.Cluster, servers []*cluster.Server) (shards []uint32) {
	nodes := map[uint64]bool{}
	for _, s := range servers {
		nodes[c.NodeID(s)] = true
	}
	for _, s := range c.Status().Map.Shards {
		voters := 0
		for _, r := range s.Replicas {
			if nodes[r.Node] {
				voters++
			}
		}
		if s.Id != 0 && 2*voters >= len(s.Replicas) {
			shards = append(shards, s.Id)
		}
	}
	slices.Sort(shards)
	return shards
}
