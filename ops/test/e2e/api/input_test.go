//go:build system

package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// TestBadInput sends invalid requests. Each response must have status 400 and name the error code, the
// invalid field and the violated constraint.
func TestBadInput(t *testing.T) {
	dev := e2e.Shared.Use(t)
	session := dev.Session(t, "bad-input")
	acquire := func(fields string) string {
		return fmt.Sprintf(`{"session_id":%q,"name":"bad/input",%s}`, session, fields)
	}
	named := func(name string) string { return fmt.Sprintf(`{"session_id":%q,"name":%s}`, session, name) }
	long := strings.Repeat("n", 513)
	for _, c := range []struct {
		desc, method, body string
		code, field, rule  string
	}{
		{"no name", "Acquire", fmt.Sprintf(`{"session_id":%q}`, session), "INVALID_ARGUMENT", "name", "512"},
		{"empty name", "Acquire", named(`""`), "INVALID_ARGUMENT", "name", "512"},
		{"long name", "Acquire", named(`"` + long + `"`), "INVALID_ARGUMENT", "name", "512"},
		{"control character", "Acquire", named(`"a\u0007b"`), "INVALID_ARGUMENT", "name", "control"},
		{"newline", "Acquire", named(`"a\nb"`), "INVALID_ARGUMENT", "name", "control"},
		{"not UTF-8", "Acquire", named("\"a\xffb\""), "INVALID_ARGUMENT", "", "UTF-8"},
		{"name is a number", "Acquire", named(`5`), "INVALID_ARGUMENT", "name", "string"},
		{"long name described", "Describe?name=" + long, "", "INVALID_ARGUMENT", "name", "512"},
		{"unknown mode", "Acquire", acquire(`"mode":"mutex"`), "INVALID_ARGUMENT", "mode", "exclusive"},
		{"unknown tier", "Acquire", acquire(`"tier":"best"`), "INVALID_ARGUMENT", "tier", "strict"},
		{"negative wait", "Acquire", acquire(`"wait_ms":-1`), "INVALID_ARGUMENT", "wait_ms", "0"},
		{"long wait", "Acquire", acquire(`"wait_ms":30001`), "INVALID_ARGUMENT", "wait_ms", "30000"},
		{"fractional wait", "Acquire", acquire(`"wait_ms":1.5`), "INVALID_ARGUMENT", "wait_ms", "whole"},
		{"wait as text", "Acquire", acquire(`"wait_ms":"5"`), "INVALID_ARGUMENT", "wait_ms", "whole"},
		{"long lock-delay", "Acquire", acquire(`"lock_delay_ms":60001`), "INVALID_ARGUMENT", "lock_delay_ms", "60000"},
		{"counted without limit", "Acquire", acquire(`"mode":"counted"`), "INVALID_ARGUMENT", "limit", "set-limit"},
		{"limit 0", "Acquire", acquire(`"mode":"counted","limit":0`), "INVALID_ARGUMENT", "limit", "1"},
		{"permits 0", "Acquire", acquire(`"mode":"counted","limit":3,"permits":0`), "INVALID_ARGUMENT", "permits", "1"},
		{
			"more permits than the limit", "Acquire", acquire(`"mode":"counted","limit":3,"permits":4`),
			"INVALID_ARGUMENT", "permits", "limit",
		},
		{
			"limit of an exclusive lock", "Acquire", acquire(`"mode":"exclusive","limit":3`),
			"INVALID_ARGUMENT", "limit", "counted",
		},
		{"bad request id", "Acquire", acquire(`"request_id":"zz"`), "INVALID_ARGUMENT", "request_id", "32"},
		{"no session", "Acquire", `{"name":"bad/input"}`, "INVALID_ARGUMENT", "session_id", ""},
		{"malformed session token", "Acquire", `{"session_id":"s_nonsense","name":"bad/input"}`,
			"INVALID_ARGUMENT", "session_id", ""},
		{
			"tampered session", "KeepAlive", fmt.Sprintf(`{"session_id":%q}`, tamper(session)),
			"INVALID_ARGUMENT", "session_id", "",
		},
		{"TTL 0", "OpenSession", `{"client":"c","ttl_ms":0}`, "INVALID_ARGUMENT", "ttl_ms", "1000"},
		{"short TTL", "OpenSession", `{"client":"c","ttl_ms":999}`, "INVALID_ARGUMENT", "ttl_ms", "1000"},
		{"long TTL", "OpenSession", `{"client":"c","ttl_ms":600001}`, "INVALID_ARGUMENT", "ttl_ms", "600000"},
		{"no client", "OpenSession", `{}`, "INVALID_ARGUMENT", "client", "256"},
		{
			"long client", "OpenSession", `{"client":"` + strings.Repeat("c", 257) + `"}`, "INVALID_ARGUMENT", "client",
			"256",
		},
		{"no token", "Release", `{"name":"bad/input"}`, "INVALID_ARGUMENT", "token", ""},
		{"stale token", "Release", `{"name":"bad/input","token":1}`, "FAILED_PRECONDITION", "token", ""},
		{"page size 0", "List?prefix=a&page_size=0", "", "INVALID_ARGUMENT", "page_size", "1"},
		{"large page", "List?prefix=a&page_size=1001", "", "INVALID_ARGUMENT", "page_size", "1000"},
		{"foreign page token", "List?prefix=a&page_token=nonsense", "", "INVALID_ARGUMENT", "page_token", ""},
		{"unknown field", "Acquire", acquire(`"modus":"exclusive"`), "INVALID_ARGUMENT", "modus", "valid fields"},
		{"unknown parameter", "Describe?name=a&x=1", "", "INVALID_ARGUMENT", "x", "valid fields"},
		{"twice the same field", "Acquire", acquire(`"wait_ms":1,"wait_ms":2`), "INVALID_ARGUMENT", "wait_ms", "once"},
		{"no JSON", "Acquire", `hello`, "INVALID_ARGUMENT", "", "JSON"},
		{"half a JSON object", "Acquire", `{"name":`, "INVALID_ARGUMENT", "", "JSON"},
		{"two JSON objects", "KeepAlive", `{}{}`, "INVALID_ARGUMENT", "", "JSON"},
		{
			"huge body", "KeepAlive", `{"session_id":"` + strings.Repeat("s", 1<<20) + `"}`, "INVALID_ARGUMENT", "",
			"bytes",
		},
	} {
		var body any
		if c.body != "" {
			body = c.body
		}
		status, o := e2e.Call(t, dev.HTTP, c.method, body)
		e, _ := o["error"].(map[string]any)
		message, _ := e["message"].(string)
		if status != http.StatusBadRequest || e["code"] != c.code || e["field"] != c.field && c.field != "" ||
			!strings.Contains(plainNumbers(message), c.rule) {
			t.Errorf("%s: %d %v; want %d with code %s, field %q, and %q in the message",
				c.desc, status, o, http.StatusBadRequest, c.code, c.field, c.rule)
		}
		if c.field != "" && !strings.Contains(message, c.field) {
			t.Errorf("%s: the message %q does not name the field %q", c.desc, message, c.field)
		}
	}
	// None of the requests may have acquired the lock.
	if o := e2e.Describe(t, dev.HTTP, "bad/input"); o.Text(t, "holder") != "" {
		t.Errorf("a rejected request holds the lock: %v", o)
	}
	status, o := e2e.Call(t, dev.HTTP, "Nonsense", "{}")
	if e, _ := o["error"].(map[string]any); status != http.StatusNotFound && status != http.StatusNotImplemented ||
		e["code"] == nil {
		t.Errorf("an unknown call: %d %v", status, o)
	}
}

// plainNumbers drops the commas that group digits.
func plainNumbers(s string) string {
	var b strings.Builder
	for i, r := range s {
		if r == ',' && i > 0 && i+1 < len(s) && isDigit(s[i-1]) && isDigit(s[i+1]) {
			continue
		}
		b.WriteRune(r)
	}
	return b.String()
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// tamper changes one character in the middle of a session token.
func tamper(s string) string {
	i := len(s) / 2
	c := byte('A')
	if s[i] == c {
		c = 'B'
	}
	return s[:i] + string(c) + s[i+1:]
}

// TestCountedLimitsDisagree checks that an acquire is rejected if its limit or mode differs from that of a
// held semaphore, and that the error names the current value.
func TestCountedLimitsDisagree(t *testing.T) {
	dev := e2e.Shared.Use(t)
	session := dev.Session(t, "counted")
	take := func(fields e2e.Object) (int, e2e.Object) {
		fields["session_id"], fields["name"] = session, "counted/disagree"
		return e2e.Call(t, dev.HTTP, "Acquire", fields)
	}
	if code, o := take(e2e.Object{"mode": "counted", "limit": 3, "permits": 2}); code != http.StatusOK ||
		o["granted"] != true {
		t.Fatalf("counted acquire: %d %v", code, o)
	}
	for _, c := range []struct {
		fields         e2e.Object
		field, current string
	}{
		{e2e.Object{"mode": "counted", "limit": 5}, "limit", "3"},
		{e2e.Object{"mode": "exclusive"}, "mode", "counted"},
		{e2e.Object{"mode": "shared"}, "mode", "counted"},
	} {
		code, o := take(c.fields)
		e, _ := o["error"].(map[string]any)
		message, _ := e["message"].(string)
		if code != http.StatusBadRequest || e["code"] != "FAILED_PRECONDITION" || e["field"] != c.field ||
			!strings.Contains(message, c.current) {
			t.Errorf("%v on a semaphore with limit 3: %d %v", c.fields, code, o)
		}
	}
	if code, o := take(e2e.Object{"mode": "counted", "limit": 3, "permits": 2}); code != http.StatusOK ||
		o["granted"] != false {
		t.Errorf("a fourth permit of three: %d %v", code, o)
	}
}

// TestBadFrameEndsItsStreamOnly sends a frame with too many calls. That stream must fail with an error
// that names the limit, and another stream must be unaffected.
func TestBadFrameEndsItsStreamOnly(t *testing.T) {
	dev := e2e.Shared.Use(t)
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	good := e2e.Must(e2e.OpenStream(ctx, e2e.Locks(t, dev.GRPC), "good"))(t)
	bad := e2e.Must(e2e.OpenStream(ctx, e2e.Locks(t, dev.GRPC), "bad"))(t)
	_, err := bad.Exchange(slices.Repeat([]*lockv1.Call{e2e.KeepAliveCall(new(lockv1.KeepAliveRequest))}, 1025)...)
	if status.Code(err) != codes.InvalidArgument || !strings.Contains(plainNumbers(err.Error()), "1024") {
		t.Errorf("frame of 1,025 calls: got error %v, want one that names the limit", err)
	}
	if r := good.Do(t, e2e.AcquireCall(1, "frames/good")); !r.GetAcquire().GetGranted() {
		t.Errorf("an acquire on the other stream: %v", r)
	}
}
