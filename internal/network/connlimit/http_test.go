package connlimit

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// pipeListener accepts the connections that are sent to it.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error {
	close(l)
	return nil
}

func (pipeListener) Addr() net.Addr { return new(net.TCPAddr) }

// TestEvictionEndsRequest sends requests with large headers and a body that never comes, until most connections are
// evicted. Wherever a request waits, its goroutine and its headers must not outlast the connection's charge.
func TestEvictionEndsRequest(t *testing.T) {
	waitForTurn := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	respond := func(http.ResponseWriter, *http.Request) {}
	for _, tc := range []struct {
		name       string
		bodyBytes  int
		handler    http.HandlerFunc
		gateIsBusy bool
	}{
		{"in the handler", 10, waitForTurn, false},
		{"in the handler, with a long body", 1 << 20, waitForTurn, false},
		{"at the gate", 10, respond, true},
		{"after the handler", 10, respond, false},
		{"after the handler, with a long body", 1 << 20, respond, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const requests = 50
				l := New(Config{MaxConns: 8, Gate: &Gate{passing: tc.gateIsBusy}})
				s, lis := &http.Server{Handler: tc.handler}, make(pipeListener)
				ConfigureHTTP(s)
				var live atomic.Int64
				track := s.ConnState
				s.ConnState = func(c net.Conn, state http.ConnState) {
					track(c, state)
					live.Add(map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1}[state])
				}
				go s.Serve(lis)
				defer s.Close()
				for range requests {
					client, accepted := net.Pipe()
					go io.Copy(io.Discard, client)
					go fmt.Fprintf(client, "GET /metrics HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\nX: %s\r\n\r\n",
						tc.bodyBytes, strings.Repeat("x", 50<<10))
					if c := l.Admit(accepted); c != nil {
						unwrap(c).accepted -= int64(requests * handshakeTime) // so that it can be evicted at once
						lis <- c
					}
					synctest.Wait()
				}
				if got, charged := live.Load(), l.unidentified.slots.Used(); got != charged {
					t.Errorf("%d requests are in progress, but %d connections are charged", got, charged)
				}
			})
		})
	}
}
