package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestHalfClosedAcquiresLeaveNoHolds has callers half-close their sockets at about the time of the grant. A
// lock must be held afterwards if and only if its caller received the grant.
func TestHalfClosedAcquiresLeaveNoHolds(t *testing.T) {
	dev := shared.use(t)
	s := openHTTP(t, dev.http, "half-closer", 10*time.Minute)
	defer call(t, dev.http, "CloseSession", object{"session_id": s})
	const threads, each = 16, 60
	var granted [threads * each]bool
	var wg sync.WaitGroup
	for thread := range threads {
		wg.Go(func() {
			for i := thread * each; i < (thread+1)*each; i++ {
				conn, err := net.Dial("tcp", dev.http)
				if err != nil {
					t.Error(err)
					return
				}
				body := fmt.Sprintf(`{"session_id":%q,"name":"half/%d"}`, s, i)
				fmt.Fprintf(conn, "POST /v1/LockService/Acquire HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s",
					dev.http, len(body), body)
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
			if held := describe(t, dev.http, fmt.Sprint("half/", i)).text(t, "holder") != ""; held != want {
				return fmt.Errorf("half/%d: held %v, grant received %v", i, held, want)
			}
			return nil
		})
	}
}

func TestHTTPPollAndNamedHolds(t *testing.T) {
	dev := shared.use(t)
	holder, poller := dev.session(t, "poll-holder"), dev.session(t, "poller")
	first := object{"name": "poll/x", "token": grantHTTP(t, dev.http, object{"session_id": holder, "name": "poll/x"})}
	poll := object{"session_id": poller, "name": "poll/x", "poll": true, "wait_ms": 50}
	_, o := call(t, dev.http, "Acquire", poll)
	if _, field, _ := rejection(o); field != "request_id" {
		t.Errorf("poll without request_id: %v", o)
	}
	poll["request_id"] = fmt.Sprintf("%032x", 1)
	if code, o := call(t, dev.http, "Acquire", poll); code != http.StatusOK || o["queued"] != true {
		t.Fatalf("poll: %d %v", code, o)
	}
	call(t, dev.http, "Release", first)
	if _, o := call(t, dev.http, "KeepAlive", object{"session_id": holder}); o["renewed"] != false {
		t.Errorf("KeepAlive after a release by token: %v", o)
	}
	second := object{"name": "poll/x", "token": grantHTTP(t, dev.http, poll)}
	_, o = call(t, dev.http, "KeepAlive", object{"session_id": poller, "holds": []object{first, second}})
	var states []any
	for _, h := range o["holds"].([]any) {
		states = append(states, h.(map[string]any)["state"])
	}
	if o["renewed"] != false || fmt.Sprint(states) != "[lost held]" {
		t.Errorf("KeepAlive: %v", o)
	}
}
