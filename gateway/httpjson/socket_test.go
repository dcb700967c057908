package httpjson

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/coder/websocket"
	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
)

// socketTest is a client's socket to a Handler, over a connection in memory. It is also the Handler's service, in which
// the name of the lock selects what a call does.
type socketTest struct {
	api.Service
	t       *testing.T
	handler *Handler
	limiter *connlimit.Limiter
	conn    *websocket.Conn
	unread  []socketReply

	proceed         chan struct{} // ends the calls for the name "wait"
	waiting, undone atomic.Int32
}

type socketReply struct {
	ID, Status int
	Body       json.RawMessage
}

func (s *socketTest) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	connlimit.Identify(ctx, "tenant")
	connlimit.Admitted(ctx)
	resp := api.Response{Message: method.ResponseType().New().Interface(), Undo: func() { s.undone.Add(1) }}
	named, ok := req.(interface{ GetName() string })
	switch {
	case caller.FailFast:
		return resp, (&lockv1.Failure{Code: int32(codes.Unavailable), Detail: &lockv1.ErrorDetail{Shard: 7}}).Err()
	case !ok:
	case named.GetName() == "wait":
		s.waiting.Add(1)
		defer s.waiting.Add(-1)
		select {
		case <-s.proceed:
		case <-ctx.Done():
		}
	case named.GetName() == "expired":
		return resp, reason.Error(codes.Unauthenticated, reason.CredentialExpired, "")
	case named.GetName() == "denied":
		return resp, reason.Error(codes.PermissionDenied, reason.AccessDenied, "")
	case named.GetName() == "large" && method.Name() == "Describe":
		resp.Message = &lockv1.DescribeResponse{Version: strings.Repeat("v", batchBytes)}
	}
	connlimit.Reserve(ctx, resp.Message)
	return resp, nil
}

type limitedListener struct {
	net.Listener
	limiter *connlimit.Limiter
}

func (l limitedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.limiter.Admit(c), nil
}

const testBufferBytes, testMaxCalls = 4 << 20, 3000

// withSocket runs f with a fake clock. It fails if a goroutine outlives the Handler.
func withSocket(t *testing.T, f func(*testing.T, *socketTest)) {
	synctest.Test(t, func(t *testing.T) {
		s := &socketTest{t: t, proceed: make(chan struct{})}
		s.handler = New(Config{Service: s})
		s.limiter = connlimit.New(connlimit.Config{Name: "http", MaxCalls: testMaxCalls, BufferBytes: testBufferBytes})
		lis := bufconn.Listen(16 << 10)
		server := &http.Server{Handler: s.handler, ReadTimeout: time.Second, WriteTimeout: time.Second}
		connlimit.ConfigureHTTP(server)
		go server.Serve(limitedListener{lis, s.limiter})
		defer server.Close()
		dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return lis.DialContext(ctx) }
		var err error
		s.conn, _, err = websocket.Dial(t.Context(), "ws://localhost"+socketPath, //nolint:bodyclose // Dial does
			&websocket.DialOptions{HTTPClient: &http.Client{Transport: &http.Transport{DialContext: dial}}})
		if err != nil {
			t.Fatal(err)
		}
		defer s.conn.CloseNow()
		defer s.handler.Close()
		s.conn.SetReadLimit(-1)
		synctest.Wait()    // if data arrives during the hijack, bufconn applies a deadline that has been cleared
		s.send(renewal(1)) // identifies the connection
		s.want(1, 200, "")
		f(t, s)
	})
}

func callOf(id int, method, name string) string {
	return fmt.Sprintf(`{"id":%d,"method":%q,"body":{"name":%q}}`, id, method, name)
}

func renewal(id int) string { return fmt.Sprintf(`{"id":%d,"method":"KeepAlive","body":{}}`, id) }

// callsOf returns n calls with IDs from 100.
func callsOf(n int, method, name string) (calls []string) {
	for i := range n {
		calls = append(calls, callOf(100+i, method, name))
	}
	return calls
}

func (s *socketTest) send(elements ...string) { s.sendText("[" + strings.Join(elements, ",") + "]") }

// sendText returns once the gateway has done what it can. If it has closed the socket, the next read reports that.
func (s *socketTest) sendText(message string) {
	_ = s.conn.Write(s.t.Context(), websocket.MessageText, []byte(message))
	synctest.Wait()
}

func (s *socketTest) next() (r socketReply, _ error) {
	if len(s.unread) == 0 {
		_, message, err := s.conn.Read(s.t.Context())
		if err != nil {
			return r, err
		}
		if err := json.Unmarshal(message, &s.unread); err != nil || !utf8.Valid(message) {
			s.t.Fatalf("the message %q is not JSON in UTF-8: %v", message, err)
		}
	}
	r, s.unread = s.unread[0], s.unread[1:]
	return r, nil
}

func (s *socketTest) want(id, status int, part string) {
	s.t.Helper()
	if r, err := s.next(); r.ID != id || r.Status != status || !strings.Contains(string(r.Body), part) {
		s.t.Fatalf("got %d %d %.300s (%v), want %d %d with %q", r.ID, r.Status, r.Body, err, id, status, part)
	}
}

func (s *socketTest) wantClosed(why *closure) {
	s.t.Helper()
	if r, err := s.next(); websocket.CloseStatus(err) != why.code {
		s.t.Fatalf("got %d %s and %v, want the close status %v", r.Status, r.Body, err, why.code)
	}
	s.wantOpen(false)
}

func (s *socketTest) wantOpen(want bool) {
	s.t.Helper()
	synctest.Wait()
	s.handler.sockets.mu.Lock()
	defer s.handler.sockets.mu.Unlock()
	if open := len(s.handler.sockets.open) > 0; open != want || !open && s.waiting.Load() > 0 {
		s.t.Fatalf("open: got %v with %d waiting calls, want %v", open, s.waiting.Load(), want)
	}
}

func TestSocketHandshakeRefusals(t *testing.T) {
	expired := func(context.Context, api.Caller, api.Method) error {
		return reason.Error(codes.Unauthenticated, reason.CredentialExpired, "")
	}
	for _, tc := range []struct {
		cfg           Config
		header, value string
		status        int
		part          string
	}{
		{header: "Origin", value: "http://example.com", status: 403, part: "web pages"}, // the same origin
		{header: "Origin", value: "null", status: 403, part: "web pages"},
		{header: "Upgrade", status: 426, part: reason.UpgradeRequired},
		{header: "Connection", value: "close", status: 426, part: "pass the headers Upgrade and Connection"},
		{cfg: Config{Cluster: func([]string) (string, error) { return "", nil }}, status: 503, part: reason.NoMap},
		{cfg: Config{Authenticate: expired}, status: 401, part: reason.CredentialExpired},
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", socketPath, nil)
		r.Header = http.Header{"Upgrade": {"WebSocket"}, "Connection": {"keep-alive, Upgrade"}}
		r.Header.Set("Sec-Fetch-Mode", "websocket")
		r.Header.Set(tc.header, tc.value)
		New(tc.cfg).ServeHTTP(w, r)
		if w.Code != tc.status || !strings.Contains(w.Body.String(), tc.part) {
			t.Errorf("got %d %s, want %d with %q", w.Code, w.Body, tc.status, tc.part)
		}
	}
}

func TestSocketWithPathPrefix(t *testing.T) {
	w := httptest.NewRecorder()
	New(Config{}).ServeHTTP(w, httptest.NewRequest("GET", "/v1"+socketPath, nil))
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "remove the path") {
		t.Errorf("got %d %s, want a transient error with the remedy", w.Code, w.Body)
	}
}

func TestSocketCallFailsAlone(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Acquire", "wait"))
		for i, tc := range []struct {
			members string
			status  int
			part    string
		}{
			{`"method":"Session","body":{}`, 404, "no such call"},
			{`"method":7,"body":{}`, 400, "invalid member"},
			{`"method":"List","body":{},"other":1`, 400, "invalid member"},
			{`"method":"List"`, 400, "one JSON object"},
			{`"method":"List","body":{"page_size":"5"}`, 400, "whole number"},
			{`"method":"Acquire","body":{"wait_ms":30001}`, 400, "0 to 30000"},
			{`"method":"Acquire","body":{"name":"` + "\xff" + `"}`, 400, "UTF-8"},
			{`"method":"Acquire","body":{"name":"` + strings.Repeat("a", maxBody) + `"}`, 400, "at most 65536"},
			{`"method":"Acquire","body":{"name":"denied"}`, 403, reason.AccessDenied},
			{`"method":"Acquire","body":{"first_attempt":true},"fail_fast":true`, 503, `"shard":7`},
		} {
			s.send(fmt.Sprintf(`{%s,"id":%d}`, tc.members, 10+i))
			s.want(10+i, tc.status, tc.part)
		}
		close(s.proceed)
		s.want(2, 200, "granted")
	})
}

func TestSocketAbort(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Acquire", "wait"), callOf(3, "Acquire", "wait"), `{"id":2,"abort":true}`)
		s.want(2, 499, "CANCELLED")
		s.send(`{"id":2,"abort":true}`)
		s.send(renewal(4))
		s.want(4, 200, "")
		s.conn.CloseNow()
		s.wantOpen(false)
		if n := s.undone.Load(); n != 2 {
			t.Errorf("%d grants were undone, want the aborted and the disconnected one", n)
		}
	})
}

func TestSocketClosures(t *testing.T) {
	for message, why := range map[string]*closure{
		``: closeMalformed, `{}`: closeMalformed, `[1]`: closeMalformed, `[{}]`: closeMalformed,
		`[{"id":9007199254740992}]`:                 closeMalformed,
		"[" + renewal(2) + "]":                      closeMalformed, // in flight
		"[" + callOf(3, "Acquire", "expired") + "]": closeCredential,
		"[]" + strings.Repeat(" ", maxMessage-1):    closeTooLarge,
	} {
		withSocket(t, func(t *testing.T, s *socketTest) {
			s.send(callOf(2, "Acquire", "wait"))
			s.sendText(message)
			s.wantClosed(why)
		})
	}
}

// Any charge that stayed would exceed the buffer.
func TestSocketReturnsCharges(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		name := strings.Repeat("a", maxBody-100)
		for id := 2; id < 250; id += 3 {
			s.send(callOf(id, "Acquire", name))
			s.want(id, 200, "")
			s.send(callOf(id+1, "List", name))
			s.want(id+1, 400, "unknown field")
			s.send(callOf(id+2, "Describe", "large"))
			s.want(id+2, 200, "")
		}
	})
}

func TestSocketRejectsOnlyNewWork(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		const n = 2500
		for _, call := range callsOf(n, "Acquire", "wait") {
			s.send(call)
		}
		admitted := int(s.waiting.Load())
		if admitted < n/2 || admitted == n {
			t.Fatalf("%d of %d calls wait, want those that fit into half of the buffer", admitted, n)
		}
		for i := admitted; i < n; i++ {
			s.want(100+i, 429, `"limit_name":"http_bytes"`)
		}
		large := strings.Repeat("a", maxBody-100) // exceeds what the rejections have freed
		s.send(callOf(2, "Release", large))
		s.want(2, 200, "")
		id := 100 + n
		for before := int32(0); s.waiting.Load() > before; id++ {
			before = s.waiting.Load()
			s.send(callOf(id, "Release", "wait"))
		}
		s.want(id-1, 429, reason.LimitReached)
		s.send(callOf(3, "Extend", large))
		s.want(3, 200, "")
	})
}

func TestSocketBoundsRenewals(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		const share = testMaxCalls * 4 / 5
		s.send(callsOf(share+1, "Extend", "wait")...)
		s.want(100+share, 429, `"limit_name":"http_calls"`)
		s.send(`{"id":100,"abort":true}`)
		s.want(100, 200, "")
		s.send(renewal(2))
		s.want(2, 200, "")
	})
}

func TestSocketRenewalOvertakesBacklog(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Describe", "large")) // blocks the writer
		s.send(callsOf(200, "Release", "a")...)
		s.send(renewal(3))
		s.want(2, 200, "")
		s.want(3, 200, "")
		if _, err := s.next(); err != nil || len(s.unread) != 199 {
			t.Errorf("the next message has %d replies, want all 200: %v", len(s.unread)+1, err)
		}
	})
}

func TestSocketSlowReader(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Describe", "large"), callOf(3, "Acquire", "wait"))
		time.Sleep(writeTimeout - time.Second)
		s.wantOpen(true)
		time.Sleep(time.Second)
		s.wantOpen(false)
	})
	withSocket(t, func(t *testing.T, s *socketTest) { // even rejections are charged
		for calls := range slices.Chunk(callsOf(testBufferBytes/100, "Unknown", ""), 1000) {
			s.send(calls...)
		}
		s.wantOpen(false)
	})
}

func TestSocketIdleTimeout(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Acquire", "wait"))
		time.Sleep(idleTimeout * 3 / 2)
		close(s.proceed)
		s.want(2, 200, "")
		time.Sleep(idleTimeout - time.Second)
		s.send(callOf(3, "Unknown", "")) // checks no credential
		s.want(3, 404, "")
		time.Sleep(time.Second + closeTimeout)
		s.wantOpen(false)
		s.wantClosed(closeIdle)
	})
}

func TestSocketShutdown(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Release", "wait"))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if s.handler.Shutdown(ctx) == nil {
			t.Fatal("Shutdown did not wait for the call")
		}
		s.send(renewal(3))
		s.want(3, 503, reason.ShuttingDown)
		close(s.proceed)
		start := time.Now()
		if err := s.handler.Shutdown(t.Context()); err != nil || time.Since(start) > closeTimeout {
			t.Fatalf("Shutdown took %v for a client that does not read: %v", time.Since(start), err)
		}
		s.want(2, 200, "")
		s.wantClosed(closeShutdown)
	})
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Release", "wait"))
		s.handler.Close()
		s.wantOpen(false)
	})
}
