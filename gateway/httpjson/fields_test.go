package httpjson

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// callFields lists the string and integer fields of a call.
type callFields struct {
	name    string
	query   bool
	texts   []string
	numbers map[string]string // with their range
}

const seqRange, watermarkRange = "1 to 9007199254740991", "0 to 9007199254740991"

var allCalls = []callFields{
	{"OpenSession", false, []string{"client"}, map[string]string{"ttl_ms": "1000 to 600000"}},
	{"KeepAlive", false, []string{"session_id"}, map[string]string{"checksum_below": watermarkRange}},
	{"CloseSession", false, []string{"session_id"}, nil},
	{"Acquire", false, []string{"session_id", "name", "request_id", "value"}, map[string]string{
		"permits": "1 to 1048576", "limit": "1 to 1048576", "wait_ms": "0 to 30000", "lock_delay_ms": "0 to 60000",
		"min_hold_ms": "0 to 604800000", "seq": seqRange, "first_incomplete_seq": watermarkRange,
		"token": "1 to 9007199254740991"}},
	{"SetMinHold", false, []string{"name"},
		map[string]string{"token": "1 to 9007199254740991", "min_hold_ms": "0 to 604800000", "seq": seqRange}},
	{"SetLimit", false, []string{"name", "reason"}, map[string]string{"limit": "0 to 1048576"}},
	{
		"Release", false, []string{"session_id", "name", "request_id"},
		map[string]string{"token": "1 to 9007199254740991", "seq": seqRange, "first_incomplete_seq": watermarkRange},
	},
	{"Cancel", false, []string{"session_id", "name", "request_id"}, map[string]string{"seq": seqRange}},
	{"CheckToken", false, []string{"name"}, map[string]string{"token": "1 to 9007199254740991"}},
	{"FindFree", false, []string{"turn"}, map[string]string{"count": "0 to 1000", "wait_ms": "0 to 30000"}},
	{"ForceRelease", false, []string{"name", "reason"}, map[string]string{"token": "1 to 9007199254740991"}},
	{"TakeOver", false, []string{"name", "client", "value", "reason"}, map[string]string{
		"token": "1 to 9007199254740991", "reservation_key": "1 to 9007199254740991", "min_hold_ms": "1 to 604800000"}},
	{"ListSessions", false, []string{"client_prefix"}, map[string]string{"max_sessions": "1 to 10000"}},
	{"RevokeSession", false, []string{"id", "reason"}, nil},
	{"Describe", true, []string{"name", "version"}, map[string]string{"wait_ms": "0 to 30000"}},
	{"List", true, []string{"prefix", "page_token"}, map[string]string{"page_size": "1 to 1000"}},
}

// Every rejection must name the field and, for integers, its range.
func TestEveryField(t *testing.T) {
	h := New(Config{Service: &fake{}})
	rejected := func(c callFields, field, raw, part string) {
		t.Helper()
		method, path, body := "POST", "/v1/LockService/"+c.name, fmt.Sprintf(`{%q:%s}`, field, raw)
		if c.query {
			method, path, body = "GET", path+"?"+field+"="+raw, ""
		}
		code, response, _ := do(t, h, method, path, body)
		var e struct {
			Error struct{ Code, Field, Message string }
		}
		if err := json.Unmarshal([]byte(response), &e); err != nil || code != http.StatusBadRequest ||
			e.Error.Code != "INVALID_ARGUMENT" ||
			e.Error.Field != field || !strings.HasPrefix(e.Error.Message, field+" ") ||
			!strings.Contains(e.Error.Message, part) {
			t.Errorf("%s with %s %s: %d %s, want %q", c.name, field, raw, code, response, part)
		}
	}
	for _, c := range allCalls {
		for _, f := range c.texts {
			if c.query {
				for _, raw := range []string{"%zz", "a%", "%ff", "%ed%a0%80"} {
					rejected(c, f, raw, "percent-encoded UTF-8")
				}
				continue
			}
			for _, raw := range []string{`7`, `true`, `["a"]`, `{}`} {
				rejected(c, f, raw, "must be a string")
			}
			for _, raw := range []string{
				`"\ud800"`, `"a\udc00b"`, `"\ud800\ud800"`, `"\udc00\ud800"`, `"\ud83dx\ude00"`, `"\ud83d\n\ude00"`,
				`"\uD83D\u0041"`,
			} {
				rejected(c, f, raw, "surrogate")
			}
		}
		for f, r := range c.numbers {
			for _, raw := range []string{"18446744073709551616", "99999999999999999999999999",
				"-1", "-0", "1.5", "1e3", "0x10"} {
				if raw == "0x10" && !c.query {
					continue // not valid JSON
				}
				rejected(c, f, raw, "must be a whole number, "+r)
			}
			if c.query {
				rejected(c, f, "", "must be a whole number, "+r)
				continue
			}
			for _, raw := range []string{`"5"`, `true`, `[]`, `{}`, `""`} {
				rejected(c, f, raw, "must be a whole number, "+r)
			}
			if f == "seq" {
				rejected(c, f, "0", "must be a whole number, "+r)
			}
		}
	}
}

func TestOptionsAreInlined(t *testing.T) {
	read := func(body string) (*lockv1.AcquireRequest, error) {
		r := new(lockv1.AcquireRequest)
		return r, fields{r.ProtoReflect()}.readObject(validJSON(body), "the body")
	}
	want := &lockv1.AcquireRequest{Name: "x", Options: &lockv1.HoldOptions{LockDelayMs: 1, MinHoldMs: 2, Value: "v"}}
	got, err := read(`{"lock_delay_ms":1,"name":"x","min_hold_ms":2,"value":"v"}`)
	if err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	if _, err := read(`{"options":{}}`); err == nil || !strings.Contains(err.Error(), "unknown field") {
		t.Errorf("got %v, want an unknown field", err)
	}
}

func TestValidUnicodeEscapes(t *testing.T) {
	for raw, want := range map[string]string{
		`"\ud83d\ude00"`: "\U0001f600", `"\\ud800"`: `\ud800`, `"a\u0062\\\""`: `ab\"`, `"\uFFFD"`: "\ufffd", `""`: "",
	} {
		if got, rule := (value{raw: validJSON(raw)}).string(); rule != "" || got != want {
			t.Errorf("%s: %q %s, want %q", raw, got, rule, want)
		}
	}
}

func TestQueries(t *testing.T) {
	h := New(Config{Service: &fake{}})
	for query, part := range map[string]string{
		"name=a;b":                        "",
		"name=a+b%2Fc":                    "",
		"name=" + url.QueryEscape("ü/&="): "",
		"&&name=a&":                       "",
		"na%zzme=a":                       "malformed",
		"%ff=a":                           "malformed",
		"name=a&name=b":                   "must be given once",
		"name=%":                          "percent-encoded",
		"nmae=%":                          "unknown field",
		"name=a&x":                        "unknown field",
		"name=a%26name=b":                 "",
	} {
		code, body, _ := do(t, h, "GET", "/v1/LockService/Describe?"+query, "")
		if ok := part == ""; ok != (code == http.StatusOK) || !strings.Contains(body, part) {
			t.Errorf("%s: %d %s, want %q", query, code, body, part)
		}
	}
}
