//go:build system

package conformance

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	socketPath = "/v1/socket"
	// maxMessageBytes bounds a client's message.
	maxMessageBytes = 2 << 20
)

// socketCall and socketReply are the elements of a socket's messages.
type socketCall struct {
	ID       uint64          `json:"id"`
	Method   string          `json:"method,omitempty"`
	Body     json.RawMessage `json:"body,omitempty"`
	FailFast bool            `json:"fail_fast,omitempty"`
	Abort    bool            `json:"abort,omitempty"`
}

type socketReply struct {
	ID     uint64          `json:"id"`
	Status int             `json:"status"`
	Body   json.RawMessage `json:"body"`
}

// socketRelay is a proxy that decodes the calls on its sockets. The test fails if a client uses plain HTTP or sends a
// malformed message, and also if the relay sees no call, because checks of the calls would then pass vacuously.
type socketRelay struct {
	t       *testing.T
	gateway string
	// intercept returns the reply to a call, or nil to forward it.
	intercept func(socketCall) *socketReply
	sawCall   atomic.Bool
	serving   sync.WaitGroup
}

func startSocketRelay(t *testing.T, gateway string, intercept func(socketCall) *socketReply) (endpoint string) {
	relay := &socketRelay{t: t, gateway: gateway, intercept: intercept}
	server := httptest.NewServer(relay)
	t.Cleanup(func() {
		server.Close() // does not wait for sockets, which end with the test's context
		relay.serving.Wait()
		if !relay.sawCall.Load() {
			t.Error("the relay has seen no call")
		}
	})
	return server.Listener.Addr().String()
}

func (s *socketRelay) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.serving.Add(1)
	defer s.serving.Done()
	if r.URL.Path != socketPath {
		s.t.Errorf("the client requested %s instead of the socket", r.URL.Path)
		return
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	gateway, response, err := websocket.Dial(ctx, "ws://"+s.gateway+socketPath, nil)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer gateway.CloseNow()
	w.Header().Set(lockv1.ClusterIDHeader, response.Header.Get(lockv1.ClusterIDHeader))
	client, err := websocket.Accept(w, r, nil)
	if err != nil {
		return
	}
	defer client.CloseNow()
	client.SetReadLimit(maxMessageBytes)
	gateway.SetReadLimit(-1)
	s.serving.Go(func() {
		defer cancel()
		for kind, message, err := gateway.Read(ctx); err == nil; kind, message, err = gateway.Read(ctx) {
			client.Write(ctx, kind, message) // the next read from the client reports an error
		}
	})
	s.forwardCalls(ctx, client, gateway)
}

func (s *socketRelay) forwardCalls(ctx context.Context, client, gateway *websocket.Conn) {
	used := map[uint64]bool{}
	for kind, message, err := client.Read(ctx); err == nil; kind, message, err = client.Read(ctx) {
		var calls, forwarded []socketCall
		if err := json.Unmarshal(message, &calls); err != nil || kind != websocket.MessageText {
			s.t.Errorf("got a message of type %v, want text with a list of calls (%v): %.200s", kind, err, message)
		}
		for _, c := range calls {
			if used[c.ID] != c.Abort {
				s.t.Errorf("the ID %d is repeated, or aborted before its call", c.ID)
			}
			if !c.Abort {
				used[c.ID] = true
				s.sawCall.Store(true)
				if reply := s.intercept(c); reply != nil {
					wsjson.Write(ctx, client, []*socketReply{reply})
					continue
				}
			}
			forwarded = append(forwarded, c)
		}
		if len(forwarded) > 0 {
			wsjson.Write(ctx, gateway, forwarded)
		}
	}
}
