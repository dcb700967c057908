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
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/coder/websocket"
	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/gateway/internal/testbed"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/test/bufconn"
)

// socketTest is a client's socket to a Handler with a real gateway behind it, over a connection in memory.
type socketTest struct {
	*testbed.Gateway
	t       *testing.T
	handler *Handler
	lis     *bufconn.Listener
	conn    *websocket.Conn
	unread  []socketReply
}

type socketReply struct {
	ID, Status int
	Window     int
	More       bool
	Body       json.RawMessage
}

const (
	testMaxCalls = 300
	// A blocked write is aborted between these times.
	minWriteTime, maxWriteTime = 20 * time.Second, 30 * time.Second
	// tenantPolicy does not cover the name "denied".
	tenantPolicy = `policy {identities {name: "tenant" anonymous: true
		grants [{prefix: "a" verbs: ["acquire", "read"]}, {prefix: "w" verbs: ["acquire", "read"]},
			{prefix: "l" verbs: "read"}]}}`
)

var session = testbed.Session("tenant")

// withSocket runs f with a fake clock. It fails if a goroutine, a stream or a call outlives the Handler.
func withSocket(t *testing.T, f func(*testing.T, *socketTest)) {
	synctest.Test(t, func(t *testing.T) {
		s := &socketTest{Gateway: testbed.Start(t, core.Limits{Calls: testMaxCalls, Sessions: 1}), t: t}
		s.Apply(tenantPolicy)
		s.handler, s.lis = New(Config{Service: s.Service}), bufconn.Listen(16<<10)
		server := &http.Server{Handler: s.handler, ReadTimeout: time.Second, WriteTimeout: time.Second}
		connlimit.ConfigureHTTP(server)
		go server.Serve(testbed.Limit(s.lis))
		defer server.Close()
		defer s.handler.Close()
		s.dial()
		s.send(renewal(1))
		s.want(1, 200, "")
		f(t, s)
	})
}

// dial opens the socket that the test uses from now on.
func (s *socketTest) dial() {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return s.lis.DialContext(ctx) }
	conn, _, err := websocket.Dial(s.t.Context(), "ws://localhost"+socketPath, //nolint:bodyclose // Dial does
		&websocket.DialOptions{HTTPClient: &http.Client{Transport: &http.Transport{DialContext: dial}}})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.CloseNow() })
	s.conn = conn
	conn.SetReadLimit(-1)
	synctest.Wait() // if data arrives during the hijack, bufconn applies a deadline that has been cleared
}

func callOf(id int, method, name string) string {
	rest := map[string]string{
		"Acquire": fmt.Sprintf(`,"session_id":%q,"wait_ms":30000`, session), "Extend": `,"token":1`,
		"Release": `,"token":1,"tier":"fast"`,
	}
	return fmt.Sprintf(`{"id":%d,"method":%q,"body":{"name":%q%s}}`, id, method, name, rest[method])
}

func renewal(id int) string {
	return fmt.Sprintf(`{"id":%d,"method":"KeepAlive","body":{"session_id":%q,"tags":{%q:0}}}`,
		id, session, fakenode.Tag)
}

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
	calls := s.Stats().Calls
	if open := len(s.handler.sockets.all()) > 0; open != want || !open && calls > 0 {
		s.t.Fatalf("open: got %v with %d calls, want %v", open, calls, want)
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
		{cfg: Config{ClusterID: func() string { return "" }}, status: 503, part: reason.NoMap},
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

// The stream is opened before the WebSocket's own checks.
func TestFailedUpgradeLeavesNoStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := testbed.Start(t, core.Limits{})
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", socketPath, nil)
		r.Header = http.Header{"Upgrade": {"websocket"}, "Connection": {"Upgrade"}}
		New(Config{Service: g.Service}).ServeHTTP(w, r)
		if streams := g.Stats().Streams; w.Code != http.StatusBadRequest || streams > 0 {
			t.Errorf("got %d %s, and %d streams remain", w.Code, w.Body, streams)
		}
	})
}

func TestSocketWithPathPrefix(t *testing.T) {
	w := httptest.NewRecorder()
	New(Config{}).ServeHTTP(w, httptest.NewRequest("GET", "/v1"+socketPath, nil))
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "remove the path") {
		t.Errorf("got %d %s, want a transient error with the remedy", w.Code, w.Body)
	}
}

// An idle client's window is 4, and each reply adds 2. Renewals are outside the window.
func TestSocketMessagesCarryTheWindow(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		for i, call := range []string{renewal(2), callOf(3, "Describe", "a")} {
			s.send(call)
			if r, err := s.next(); r.ID != 2+i || r.Window != 4+2*i {
				t.Errorf("%s: got %+v and %v, want a window of %d", call, r, err, 4+2*i)
			}
		}
	})
}

func TestSocketCallFailsAlone(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Acquire", "wait"))
		for i, tc := range []struct {
			members string
			status  int
			part    string
		}{
			{`"method":"Stream","body":{}`, 404, "the methods are Acquire, "},
			{`"method":7,"body":{}`, 400, "invalid member"},
			{`"method":"List","body":{},"other":1`, 400, `"field":"other"`},
			{`"method":"List"`, 400, "body is required"},
			{`"method":"List","body":[]`, 400, "one JSON object"},
			{`"method":"List","body":{"page_size":"5"}`, 400, "whole number"},
			{`"method":"Acquire","body":{"wait_ms":30001}`, 400, "0 to 30000"},
			{`"method":"Acquire","body":{"name":"` + "\xff" + `"}`, 400, "UTF-8"},
			{`"method":"Acquire","body":{"name":"` + strings.Repeat("a", maxBody) + `"}`, 400, "at most 65536"},
			{`"method":"Acquire","body":{"name":"denied"}`, 403, reason.AccessDenied},
			{`"method":"KeepAlive","body":{"session_id":"forged"},"fail_fast":true`, 400, reason.SessionInvalid},
		} {
			s.send(fmt.Sprintf(`{%s,"id":%d}`, tc.members, 10+i))
			s.want(10+i, tc.status, tc.part)
		}
		s.Node.Proceed()
		s.want(2, 200, "granted")
	})
}

func TestSocketShapes(t *testing.T) {
	e := parseEnvelope([]byte(`{"id":2,"method":"Acquire","body":{"first_attempt":true,"poll":true},"fail_fast":true}`))
	c := e.decode()
	if req, _ := c.Request.(*lockv1.AcquireRequest); !c.FailFast || !req.GetFirstAttempt() {
		t.Fatalf("decoded %+v", c)
	}
	call := &core.Call{ID: c.ID, Request: c.Request}
	got := string(appendFrame(nil, api.Frame{Renew: []string{"s_1"}, Replies: []core.Reply{
		{Call: call, Response: &lockv1.AcquireResponse{Queued: true, Tag: "T"}, More: true},
		{Call: call, Failure: &lockv1.Failure{Code: int32(codes.Unavailable), Detail: &lockv1.ErrorDetail{Shard: 7}}},
	}}))
	const want = `[{"renew":"s_1"},` +
		`{"id":2,"status":200,"more":true,"body":{"granted":false,"holder":"","queued":true,"tag":"T"}},` +
		`{"id":2,"status":503,"body":{"error":{"code":"UNAVAILABLE","message":"","field":"","reason":"UNAVAILABLE",` +
		`"retry_after_ms":0,"shard":7}}}]`
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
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
		if n := s.Node.Waiting(); n > 0 {
			t.Errorf("%d acquires still wait after an abort and a disconnect", n)
		}
	})
}

func TestSocketClosures(t *testing.T) {
	for message, why := range map[string]*closure{
		``: closeMalformed, `{}`: closeMalformed, `[1]`: closeInvalidID, `[{}]`: closeInvalidID,
		`[{"id":9007199254740992}]`:              closeInvalidID,
		"[" + renewal(2) + "]":                   closeReusedID,
		"[]" + strings.Repeat(" ", maxMessage-1): closeTooLarge,
	} {
		withSocket(t, func(t *testing.T, s *socketTest) {
			s.send(callOf(2, "Acquire", "wait"))
			s.sendText(message)
			s.wantClosed(why)
		})
	}
}

func TestSocketEndsWithItsCredential(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Acquire", "wait"))
		s.Apply(strings.Replace(tenantPolicy, "anonymous: true", `certificates: "tenant"`, 1))
		s.wantClosed(closeCredential)
	})
}

func TestSocketBeyondLimitServesItsCalls(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.dial()
		s.send(renewal(1))
		s.want(1, 200, "")
		if _, err := s.next(); websocket.CloseStatus(err) != closeLimit.code {
			t.Errorf("got %v, want the close status %v", err, closeLimit.code)
		}
	})
}

// Any charge that stayed would exceed the buffer.
func TestSocketReturnsCharges(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		name := strings.Repeat("a", maxBody-300)
		for id := 2; id < 250; id += 3 {
			s.send(callOf(id, "Acquire", name))
			s.want(id, 400, `"field":"name"`)
			s.send(callOf(id+1, "List", name))
			s.want(id+1, 400, "unknown field")
			s.send(callOf(id+2, "Describe", "large"))
			s.want(id+2, 200, "")
		}
	})
}

func TestSocketRejectsOnlyNewWork(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		const share = testMaxCalls * 4 / 5
		for _, call := range callsOf(testMaxCalls, "Acquire", "wait") {
			s.send(call)
		}
		for i := share; i < testMaxCalls; i++ {
			s.want(100+i, 429, `"limit_name":"calls"`)
		}
		s.send(callOf(2, "Release", "a"))
		s.want(2, 200, "")
		for i := range share + 1 {
			s.send(callOf(1000+i, "Release", "wait"))
		}
		s.want(1000+share, 429, `"limit_name":"upkeep_calls"`)
		s.send(renewal(3))
		s.want(3, 200, "")
	})
}

func TestSocketBoundsExtends(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		const share = testMaxCalls * 4 / 5
		s.send(callsOf(share+1, "Extend", "wait")...)
		s.want(100+share, 429, `"limit_name":"upkeep_calls"`)
		s.send(`{"id":100,"abort":true}`)
		s.want(100, 499, "")
		s.send(callOf(2, "Extend", "a"))
		s.want(2, 200, "")
	})
}

// frameRecorder keeps the IDs of the calls that it receives.
type frameRecorder struct {
	api.Stream
	frames [][]uint64
}

func (r *frameRecorder) Receive(calls []api.Call) {
	var ids []uint64
	for _, c := range calls {
		ids = append(ids, c.ID)
	}
	r.frames = append(r.frames, ids)
}

func TestSocketReadsRenewalEarly(t *testing.T) {
	r, calls := new(frameRecorder), append(callsOf(3*callsPerFrame, "Release", "a"), renewal(2))
	why := (&socket{stream: r}).dispatch([]byte("[" + strings.Join(calls, ",") + "]"))
	ids := slices.Concat(r.frames...)
	if why != nil || len(r.frames) != 4 || len(ids) != len(calls) || ids[callsPerFrame] != 2 ||
		!slices.IsSorted(slices.Delete(ids, callsPerFrame, callsPerFrame+1)) {
		t.Errorf("got %v and the frames %v, want the renewal after the first frame", why, r.frames)
	}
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
		time.Sleep(minWriteTime - time.Second)
		s.wantOpen(true)
		time.Sleep(maxWriteTime - minWriteTime + time.Second)
		s.wantOpen(false)
	})
	withSocket(t, func(t *testing.T, s *socketTest) { // even rejections are charged
		s.send(callOf(2, "Acquire", "wait"))
		for calls := range slices.Chunk(callsOf(testbed.BufferBytes/200, "Unknown", ""), 1000) {
			s.send(calls...)
		}
		if stats := s.Stats(); stats.Streams+stats.Calls > 0 {
			t.Errorf("the stream has not ended: %+v", stats)
		}
		time.Sleep(maxWriteTime)
		s.wantOpen(false)
	})
}

func TestSocketIdleTimeout(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		time.Sleep(core.StreamIdleTimeout - time.Second)
		s.send(callOf(2, "Acquire", "wait"))
		time.Sleep(20 * time.Second)
		s.Node.Proceed()
		s.want(2, 200, "")
		time.Sleep(core.StreamIdleTimeout - time.Second)
		s.send(callOf(3, "Unknown", "")) // does not count
		s.want(3, 404, "")
		time.Sleep(time.Second + closeTimeout)
		s.wantOpen(false)
		s.wantClosed(closeIdle)
	})
}

func TestSocketShutdown(t *testing.T) {
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Release", "wait"), callOf(3, "Acquire", "wait"))
		s.Loop.Shutdown()
		s.want(3, 503, reason.ShuttingDown)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if s.handler.AwaitSockets(ctx) == nil {
			t.Fatal("AwaitSockets did not wait for the call")
		}
		s.send(renewal(4))
		s.want(4, 503, reason.ShuttingDown)
		s.Node.Proceed()
		start := time.Now()
		if err := s.handler.AwaitSockets(t.Context()); err != nil || time.Since(start) > closeTimeout {
			t.Fatalf("AwaitSockets took %v for a client that does not read: %v", time.Since(start), err)
		}
		s.want(2, 200, "")
		s.wantClosed(closeShutdown)
	})
	withSocket(t, func(t *testing.T, s *socketTest) {
		s.send(callOf(2, "Release", "wait"))
		s.handler.Close()
		s.wantOpen(false)
		s.dial()
		s.wantOpen(false)
	})
}
