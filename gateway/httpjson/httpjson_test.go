package httpjson

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

// fake is an api.Service with canned responses.
type fake struct {
	api.Service
	acquire   *lockv1.AcquireResponse
	describe  *lockv1.DescribeResponse
	keepAlive *lockv1.KeepAliveResponse
	err       error
	// If entered is set, Call sends the caller on it and blocks until the client disconnects.
	entered chan api.Caller
	undone  atomic.Bool
}

func (f *fake) Call(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	if f.entered != nil {
		f.entered <- caller
		<-ctx.Done()
	}
	resp := method.ResponseType().New().Interface()
	switch req := req.(type) {
	case *lockv1.OpenSessionRequest:
		resp = &lockv1.OpenSessionResponse{SessionId: "s_" + req.Client}
	case *lockv1.KeepAliveRequest:
		proto.Merge(resp, f.keepAlive)
	case *lockv1.AcquireRequest:
		proto.Merge(resp, f.acquire)
	case *lockv1.DescribeRequest:
		proto.Merge(resp, f.describe)
	case *lockv1.ListRequest:
		resp = &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{f.describe}, NextPageToken: "bmV4dA"}
	case *lockv1.CheckTokenRequest:
		resp = &lockv1.CheckTokenResponse{Current: true}
	}
	return api.Response{Message: resp, Undo: func() { f.undone.Store(true) }}, f.err
}

func do(t *testing.T, h http.Handler, method, path, body string) (int, string, http.Header) {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, path, strings.NewReader(body)))
	b, _ := io.ReadAll(w.Body)
	return w.Code, strings.TrimSpace(string(b)), w.Header()
}

func TestShapes(t *testing.T) {
	f := &fake{}
	held := &lockv1.DescribeResponse{Name: "invoice/INV-55102", Mode: lockv1.Mode_MODE_EXCLUSIVE, Waiters: 3,
		Holders: []*lockv1.Holder{
			{
				Client: "payouts-worker-17", Token: 90412, Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1,
				HeldForMs: 1840, Session: "7f2c910000000000000000000000beef",
			},
		}}
	h := New(Config{Service: f, Ready: func() (bool, string) { return false, "no map" }})
	const p = "/v1/LockService/"
	granted := &lockv1.AcquireResponse{Granted: true, Token: 90412, LeaseForMs: 10000, LeaseUntilUnixMs: 1790000010000}
	granted.Tag = "T"
	for _, tc := range []struct {
		name, method, path, body string
		code                     int
		want                     string
		acquire                  *lockv1.AcquireResponse
		describe                 *lockv1.DescribeResponse
	}{
		{
			name: "open", method: "POST", path: p + "OpenSession", body: `{"client":"w","ttl_ms":10000}`, code: 200,
			want: `{"session_id":"s_w"}`,
		},
		{name: "granted", method: "POST", path: p + "Acquire",
			body: `{"session_id":"s_","name":"invoice/INV-55102","mode":"exclusive","tier":"strict","wait_ms":2000}`,
			want: `{"granted":true,"token":90412,"lease_until_ms":1790000010000,"lease_for_ms":10000,"tag":"T"}`,
			code: 200, acquire: granted},
		{name: "not granted", method: "POST", path: p + "Acquire", body: `{"session_id":"s_","name":"x"}`, code: 200,
			want:    `{"granted":false,"holder":"payouts-worker-03"}`,
			acquire: &lockv1.AcquireResponse{Holders: []*lockv1.Holder{{Client: "payouts-worker-03"}}}},
		{name: "queued", method: "POST", path: p + "Acquire", body: `{"name":"x","seq":1,"poll":true}`, code: 200,
			want:    `{"granted":false,"holder":"","queued":true,"tag":"T"}`,
			acquire: &lockv1.AcquireResponse{Queued: true, Tag: "T"}},
		{
			name: "release", method: "POST", path: p + "Release", body: `{"name":"x","token":90412}`, code: 200,
			want: `{}`,
		},
		{name: "close", method: "POST", path: p + "CloseSession", body: `{"session_id":"s_"}`, code: 200, want: `{}`},
		{
			name: "check", method: "POST", path: p + "CheckToken", body: `{"name":"x","token":90412}`, code: 200,
			want: `{"current":true}`,
		},
		{name: "describe", method: "GET", path: p + "Describe?name=invoice/INV-55102", code: 200, describe: held,
			want: `{"holder":"payouts-worker-17","token":90412,"waiters":3,"held_for_ms":1840,` +
				`"mode":"exclusive","holders":[{"holder":"payouts-worker-17","token":90412,"mode":"exclusive",` +
				`"permits":1,"held_for_ms":1840,"session":"7f2c910000000000000000000000beef"}],"limit":0,` +
				`"delayed_ms":0,"queue":[],"version":""}`},
		{name: "describe free", method: "GET", path: p + "Describe?name=x", code: 200,
			describe: &lockv1.DescribeResponse{},
			want: `{"holder":"","token":0,"waiters":0,"held_for_ms":0,"mode":"","holders":[],"limit":0,` +
				`"delayed_ms":0,"queue":[],"version":""}`},
		{name: "list", method: "GET", path: p + "List?prefix=invoice/&page_token=", code: 200, describe: held,
			want: `{"locks":[{"name":"invoice/INV-55102","mode":"exclusive","holder":"payouts-worker-17",` +
				`"token":90412,"waiters":3,"held_for_ms":1840}],"next_page_token":"bmV4dA","unreachable_shards":[]}`},
		{name: "livez", method: "GET", path: "/livez", code: 200, want: "ok"},
		{name: "readyz", method: "GET", path: "/readyz", code: 503, want: "not ready: no map"},
	} {
		f.acquire, f.describe = tc.acquire, tc.describe
		code, body, _ := do(t, h, tc.method, tc.path, tc.body)
		if code != tc.code || body != tc.want {
			t.Errorf("%s: %d %s\nwant %d %s", tc.name, code, body, tc.code, tc.want)
		}
	}
}

// The members of the response depend on the request, and not on which results are empty.
func TestKeepAliveShapes(t *testing.T) {
	for _, tc := range []struct{ request, response, want string }{
		{`{}`, ``, `{"lease_for_ms":0,"holds":[],"unreachable_shards":[]}`},
		{`{"tags":{},"holds":[]}`, ``, `{"lease_for_ms":0,"holds":[],"unreachable_shards":[]}`},
		{
			`{}`, `holds {name: "x" token: 1 state: HOLD_STATE_HELD tag: "T"} unreachable_shards: 2 truncated: true`,
			`{"lease_for_ms":0,"holds":[{"name":"x","token":1,"state":"held","tag":"T"}],"unreachable_shards":[2],` +
				`"truncated":true}`,
		},
		{`{"tags":{"A":0}}`, ``, `{"lease_for_ms":0,"renewed_tags":[],"changed_tags":[],"orphans":[]}`},
		{
			`{"tags":{"A":0,"B":0,"C":0}}`,
			`lease_for_ms: 9 renewed_tags: "A" changed_tags {tag: "B"} changed_tags {tag: "C" next_tag: "D" affected: 7}
			orphans {name: "x" seq: 3} session_id: "new"`,
			`{"lease_for_ms":9,"renewed_tags":["A"],"changed_tags":[{"tag":"B","next_tag":"","affected":[]},` +
				`{"tag":"C","next_tag":"D","affected":[7]}],"orphans":[{"name":"x","seq":3}],"session_id":"new"}`,
		},
		{
			`{"holds":[{"name":"x","token":1},{"name":"y","token":2}]}`,
			`holds {name: "x" token: 1 state: HOLD_STATE_LOST} holds {name: "y" token: 2 state: HOLD_STATE_UNKNOWN}`,
			`{"lease_for_ms":0,"holds":[{"name":"x","token":1,"state":"lost","reason":"unspecified","actor":"",` +
				`"comment":""},{"name":"y","token":2,"state":"unknown"}]}`,
		},
	} {
		f := &fake{keepAlive: new(lockv1.KeepAliveResponse)}
		if err := prototext.Unmarshal([]byte(tc.response), f.keepAlive); err != nil {
			t.Fatal(err)
		}
		if _, got, _ := do(t, New(Config{Service: f}), "POST", prefix+"KeepAlive", tc.request); got != tc.want {
			t.Errorf("%s: got %s\nwant %s", tc.request, got, tc.want)
		}
	}
}

func TestRejections(t *testing.T) {
	h := New(Config{Service: &fake{acquire: &lockv1.AcquireResponse{}}})
	const p = "/v1/LockService/"
	for _, tc := range []struct {
		method, path, body string
		code               int
		part               string
	}{
		{"POST", p + "Acquire", `{"nmae":"x"}`, 400, `"field":"nmae"`},
		{"POST", p + "Acquire", `{"name":7}`, 400, `name must be a string`},
		{"POST", p + "Acquire", `{"mode":"excl"}`, 400, `"field":"mode"`},
		{"POST", p + "Acquire", `{"poll":1}`, 400, `"field":"poll","reason":"INVALID_FIELD"`},
		{"POST", p + "KeepAlive", `{"holds":[{},{}]}`, 400, `holds entry 0: must have a name and a token`},
		{"POST", p + "KeepAlive", `{"holds":["x"]}`, 400, `"field":"holds"`},
		{"POST", p + "KeepAlive", `{"holds":[{"name":"x","token":-1}]}`, 400, `holds entry 0: token must be`},
		{"POST", p + "KeepAlive", `{"tags":"T"}`, 400, `tags must be an object that maps each tag to a whole number`},
		{"POST", p + "KeepAlive", `{"tags":{"T":"1"}}`, 400, `tags must be an object`},
		{"POST", p + "KeepAlive", `{"tags":{"T":-1}}`, 400, `tags must be an object`},
		{"POST", p + "KeepAlive", `{"tags":{"T":1.5}}`, 400, `tags must be an object`},
		{"POST", p + "CloseSession", `{"tags":"T"}`, 400, `tags must be an array of strings`},
		{"POST", p + "CloseSession", `{"tags":["T",7]}`, 400, `tags entry 1: must be a string`},
		{"POST", p + "CloseSession", `{"names":[null]}`, 400, `names entry 0: must be a string`},
		{"POST", p + "CloseSession", `{"names":["\ud800"]}`, 400, `names entry 0: must be valid Unicode`},
		{"POST", p + "CloseSession", strings.Repeat(" ", maxSessionBody+1), 400, `at most 1048576 bytes`},
		{"POST", p + "Acquire", `{"tier":1}`, 400, `"field":"tier"`},
		{
			"POST", p + "Acquire", `{"wait_ms":30001}`, 400,
			`wait_ms must be a whole number, 0 to 30000 over HTTP (is 30001)`,
		},
		{"POST", p + "Acquire", `{"wait_ms":-1}`, 400, `wait_ms must be a whole number, 0 to 30000 over HTTP (is -1)`},
		{"POST", p + "Acquire", `{"wait_ms":"5"}`, 400, `wait_ms must be a whole number`},
		{"POST", p + "Acquire", `{"wait_ms":5.0}`, 400, `(is 5.0); write only digits, without quotes or a point`},
		{"POST", p + "Acquire", `{"wait_ms":1.5}`, 400, `wait_ms must be a whole number`},
		{
			"POST", p + "Acquire", `{"permits":4294967296}`, 400,
			`permits must be a whole number, 1 to 1048576 (is 4294967296)`,
		},
		{
			"POST", p + "Release", `{"token":18446744073709551616}`,
			400, `token must be a whole number, 1 to 9007199254740991 (is 18446744073709551616)`,
		},
		{"POST", p + "Acquire", `{"name":"x","name":"y"}`, 400, `name must be given once`},
		{"POST", p + "Acquire", "\xff\xfe{\x00}\x00", 400, `the body must be UTF-8`},
		{"POST", p + "Acquire", `[]`, 400, `one JSON object`},
		{"POST", p + "Acquire", ``, 400, `one JSON object`},
		{"POST", p + "Acquire", `{"name":"x"`, 400, `unexpected end of JSON input`},
		{"POST", p + "Acquire", `{"name":"x"}{}`, 400, `nothing after it`},
		{"POST", p + "Acquire", `{"name":"` + strings.Repeat("x", maxBody) + `"}`, 400, `at most 65536 bytes`},
		{"POST", p + "Acquire?name=x", `{}`, 400, `not in the query`},
		{"GET", p + "Acquire", ``, 405, `requires POST`},
		{"POST", p + "Describe", ``, 405, `requires GET`},
		{"GET", p + "Describe?nmae=x", ``, 400, `"field":"nmae"`},
		{"GET", p + "List?page_size=x", ``, 400, `page_size must be a whole number`},
		{"POST", p + "Nothing", `{}`, 404, `NOT_FOUND`},
		{"GET", "/other", ``, 404, `NOT_FOUND`},
	} {
		code, body, _ := do(t, h, tc.method, tc.path, tc.body)
		if code != tc.code || !strings.Contains(body, tc.part) || !strings.HasPrefix(body, `{"error":{"code":"`) {
			t.Errorf("%s %s %.60s: %d %s\nwant %d with %s", tc.method, tc.path, tc.body, code, body, tc.code, tc.part)
		}
	}
}

func TestServiceError(t *testing.T) {
	st, _ := status.New(codes.FailedPrecondition, "the token is not current").WithDetails(
		&lockv1.ErrorDetail{Reason: "TOKEN_NOT_CURRENT", Field: "token", RetryAfterMs: 1500})
	h := New(Config{Service: &fake{err: st.Err()}})
	code, body, head := do(t, h, "POST", "/v1/LockService/Release", `{"name":"x","token":1}`)
	if code != 400 ||
		body != `{"error":{"code":"FAILED_PRECONDITION","message":"the token is not current","field":"token",`+
			`"reason":"TOKEN_NOT_CURRENT","retry_after_ms":1500}}` {
		t.Errorf("got %d %s, want 400 with the error detail", code, body)
	}
	if head.Get("Retry-After") != "2" {
		t.Errorf("Retry-After = %q, want 2", head.Get("Retry-After"))
	}
}

func TestDisconnectUndoesGrant(t *testing.T) {
	f := &fake{acquire: &lockv1.AcquireResponse{Granted: true, Token: 5}, entered: make(chan api.Caller)}
	srv := httptest.NewServer(New(Config{Service: f}))
	ctx, cancel := context.WithCancel(t.Context())
	req, _ := http.NewRequestWithContext(ctx, "POST", srv.URL+"/v1/LockService/Acquire",
		strings.NewReader(`{"session_id":"s","name":"x"}`))
	go func() {
		resp, err := http.DefaultTransport.RoundTrip(req)
		if err == nil {
			resp.Body.Close()
		}
	}()
	if caller := <-f.entered; caller.String() != "127.0.0.1" {
		t.Errorf("caller = %v, want 127.0.0.1", caller)
	}
	cancel()
	srv.Close() // waits for the handler
	if !f.undone.Load() {
		t.Error("the grant was not undone after the client disconnected")
	}
}

func FuzzBody(f *testing.F) {
	h := New(Config{Service: &fake{acquire: &lockv1.AcquireResponse{}}})
	f.Add(`{"session_id":"s","name":"x","wait_ms":5,"mode":"shared"}`)
	f.Add(`{"session_id":"s","tags":{"T":1},"holds":[{"name":"x","token":1}]}`)
	f.Add(`{"session_id":"s","tags":["T"],"names":["x"]}`)
	f.Fuzz(func(t *testing.T, body string) {
		for _, call := range []string{"Acquire", "KeepAlive", "CloseSession"} {
			if code, _, _ := do(t, h, "POST", prefix+call, body); code != 200 && code != 400 {
				t.Errorf("%s with %q: got status %d, want 200 or 400", call, body, code)
			}
		}
	})
}

func TestExpectedCluster(t *testing.T) {
	h := New(Config{Service: &fake{}, ClusterID: func() string { return fakenode.ClusterID }})
	for id, want := range map[string]string{
		fakenode.ClusterID: "holders", strings.Repeat("f", 32): reason.WrongCluster,
		"": reason.InvalidField, "eu": reason.InvalidField,
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", prefix+"Describe?name=x", nil)
		r.Header.Set("Mortise-Cluster-Id", id)
		h.ServeHTTP(w, r)
		if (w.Code == 200) != (id == fakenode.ClusterID) || !strings.Contains(w.Body.String(), want) ||
			w.Header().Get("Mortise-Cluster-Id") != fakenode.ClusterID {
			t.Errorf("expecting %q: %d %v %s", id, w.Code, w.Header(), w.Body)
		}
	}
}

func TestBodyWithByteOrderMark(t *testing.T) {
	h := New(Config{Service: &fake{}})
	code, body, _ := do(t, h, "POST", "/v1/LockService/OpenSession", "\ufeff{\"client\":\"a\"}\r\n")
	if code != http.StatusOK || !strings.Contains(body, `"s_a"`) {
		t.Errorf("got %d %s", code, body)
	}
}
