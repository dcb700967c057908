package gateway

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/gateway/internal/testbed"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

const testSecret = "mortise_0123456789abcdef"

// outcome is the part of a call's result that all transports report.
type outcome struct{ reason, limit, message, session string }

// transport makes one call. body is the request as the HTTP API takes it.
type transport func(req proto.Message, body string) outcome

func protoOutcome(resp proto.Message, f *lockv1.Failure) outcome {
	opened, _ := resp.(*lockv1.OpenSessionResponse)
	return outcome{reason.Of(f), f.GetDetail().GetLimitName(), f.GetMessage(), opened.GetSessionId()}
}

// jsonBody is the part of a JSON response from which its outcome follows.
type jsonBody struct {
	SessionID string `json:"session_id"`
	Error     struct {
		Reason, Message string
		LimitName       string `json:"limit_name"`
	}
}

func (b jsonBody) outcome() outcome {
	return outcome{b.Error.Reason, b.Error.LimitName, b.Error.Message, b.SessionID}
}

func grpcContext(t *testing.T) context.Context {
	return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+testSecret)
}

func dialUnary(t *testing.T, g *Gateway) transport {
	cc := dialGateway(t, g)
	return func(req proto.Message, _ string) outcome {
		method := api.MethodOf(req)
		resp := method.ResponseType().New().Interface()
		return protoOutcome(resp, lockv1.FailureOf(cc.Invoke(grpcContext(t), string(method), req, resp)))
	}
}

func dialStream(t *testing.T, g *Gateway) transport {
	st, err := lockv1.NewLockServiceClient(dialGateway(t, g)).Stream(grpcContext(t))
	if err != nil {
		t.Fatal(err)
	}
	return func(req proto.Message, _ string) outcome {
		r := roundTrip(t, st, req)
		return protoOutcome(r.Message(), r.GetFailure())
	}
}

func dialHTTP(t *testing.T, g *Gateway) transport {
	return func(req proto.Message, body string) outcome {
		verb, url := "POST", fmt.Sprintf("http://%s/v1/LockService/%s", g.HTTPAddr(), api.MethodOf(req).Name())
		if describe, ok := req.(*lockv1.DescribeRequest); ok {
			verb, url, body = "GET", url+"?name="+describe.Name, ""
		}
		r, _ := http.NewRequestWithContext(t.Context(), verb, url, strings.NewReader(body)) // the URL is valid
		r.Header.Set("Authorization", "Bearer "+testSecret)
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		var got jsonBody
		if err := json.NewDecoder(resp.Body).Decode(&got); err != nil {
			t.Fatal(err)
		}
		return got.outcome()
	}
}

func dialSocket(t *testing.T, g *Gateway) transport {
	url := fmt.Sprintf("ws://%s/v1/socket", g.HTTPAddr())
	options := &websocket.DialOptions{HTTPHeader: http.Header{"Authorization": {"Bearer " + testSecret}}}
	conn, _, err := websocket.Dial(t.Context(), url, options) //nolint:bodyclose // Dial closes it
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.CloseNow() })
	id := 0
	return func(req proto.Message, body string) outcome {
		id++
		call := fmt.Appendf(nil, `[{"id":%d,"method":%q,"body":%s}]`, id, api.MethodOf(req).Name(), body)
		writeErr := conn.Write(t.Context(), websocket.MessageText, call)
		_, message, readErr := conn.Read(t.Context())
		var got []struct{ Body jsonBody }
		if err := errors.Join(writeErr, readErr, json.Unmarshal(message, &got)); err != nil {
			t.Fatal(err)
		}
		return got[0].Body.outcome()
	}
}

// startWithPolicies runs a gateway with access control and quotas for the identity of testSecret.
func startWithPolicies(t *testing.T) (*Gateway, *prometheus.Registry) {
	node, lis := fakenode.Listen(t, fakenode.ClusterID)
	node.Map.Settings = new(placementv1.Settings)
	settings := fmt.Appendf(nil, `policy {identities {name: "team" tokens {hash: %q}
			grants {prefix: "a/" verbs: ["acquire", "read"]} grants {prefix: "f/" verbs: "force"}}}
		quotas {quotas {scope: QUOTA_SCOPE_CLIENT pattern: "team" sessions: 1 holds: 1}}`, policy.HashToken(testSecret))
	if err := prototext.Unmarshal(settings, node.Map.Settings); err != nil {
		t.Fatal(err)
	}
	node.Run(t, lis)
	cfg := testConfig(t, lis)
	cfg.Registry = prometheus.NewRegistry()
	cfg.Monitor = monitor.New(monitor.Config{Registry: cfg.Registry})
	g, all := serve(t, cfg), prometheus.NewRegistry()
	all.MustRegister(cfg.Registry, cfg.Monitor.Teams())
	return g, all
}

// Access control, quotas and metrics must not depend on the transport.
func TestTransportsAgree(t *testing.T) {
	calls := []struct {
		req           proto.Message
		body          string // OWN and FOREIGN stand for session tokens
		reason, limit string
	}{
		{new(lockv1.OpenSessionRequest), `{"client":"c","ttl_ms":60000}`, "", ""},
		{new(lockv1.OpenSessionRequest), `{"client":"c"}`, reason.QuotaExceeded, "client_sessions"},
		{new(lockv1.AcquireRequest), `{"session_id":OWN,"name":"a/1","seq":1}`, "", ""},
		{new(lockv1.AcquireRequest), `{"session_id":OWN,"name":"a/2"}`, reason.QuotaExceeded, "client_holds"},
		{new(lockv1.AcquireRequest), `{"session_id":OWN,"name":"a/2","seq":2}`, reason.QuotaExceeded, "client_holds"},
		{new(lockv1.AcquireRequest), `{"session_id":OWN,"name":"b/1"}`, reason.AccessDenied, ""},
		{new(lockv1.KeepAliveRequest), `{"session_id":OWN,"tags":{"` + fakenode.Tag + `":0}}`, "", ""},
		{new(lockv1.KeepAliveRequest), `{"session_id":FOREIGN}`, reason.SessionForeign, ""},
		{new(lockv1.KeepAliveRequest), `{"session_id":"forged"}`, reason.SessionInvalid, ""},
		{new(lockv1.ExtendRequest), `{"name":"a/3","token":2}`, reason.TokenNotCurrent, ""},
		{new(lockv1.DescribeRequest), `{"name":"b/1"}`, reason.AccessDenied, ""},
		{new(lockv1.ForceReleaseRequest), `{"name":"a/1","reason":"test"}`, reason.AccessDenied, ""},
		{new(lockv1.ForceReleaseRequest), `{"name":"f/1","reason":"test"}`, "", ""},
		{new(lockv1.ReleaseRequest), `{"name":"a/1","token":1001}`, "", ""},
		{new(lockv1.AcquireRequest), `{"session_id":OWN,"name":"a/2"}`, "", ""},
	}
	byMethod := map[string]int{
		"OpenSession": 2, "Acquire": 5, "KeepAlive": 3, "Extend": 1, "Describe": 1, "ForceRelease": 2, "Release": 1,
	}
	metrics := map[string]map[string]int{
		"mortise_gateway_calls_total": {
			"OK OpenSession": 1, "ResourceExhausted OpenSession": 1,
			"OK Acquire": 2, "ResourceExhausted Acquire": 2, "PermissionDenied Acquire": 1,
			"OK KeepAlive": 1, "PermissionDenied KeepAlive": 1, "InvalidArgument KeepAlive": 1,
			"FailedPrecondition Extend": 1, "PermissionDenied Describe": 1,
			"OK ForceRelease": 1, "PermissionDenied ForceRelease": 1, "OK Release": 1,
		},
		"mortise_gateway_call_seconds":         byMethod,
		"mortise_gateway_denials_total":        {reason.AccessDenied: 3, reason.SessionForeign: 1},
		"mortise_gateway_quota_rejected_total": {"client_sessions": 1, "client_holds": 2},
		"mortise_team_": {
			"acquires_total granted strict": 2, "acquires_total rejected strict": 3,
			"rejections_total quota": 3, "rejections_total denied": 4, "rejections_total invalid": 1,
			"losses_total dropped": 1,
		},
	}
	foreign := strconv.Quote(testbed.Session("other"))
	messages := map[int]string{} // of the first transport
	for name, dial := range map[string]func(*testing.T, *Gateway) transport{
		"HTTP": dialHTTP, "unary gRPC": dialUnary, "gRPC stream": dialStream, "socket": dialSocket,
	} {
		t.Run(name, func(t *testing.T) {
			g, registry := startWithPolicies(t)
			send, own := dial(t, g), ""
			for i, c := range calls {
				tokens := strings.NewReplacer("OWN", strconv.Quote(own), "FOREIGN", foreign)
				body := tokens.Replace(c.body)
				if err := protojson.Unmarshal([]byte(body), c.req); err != nil {
					t.Fatal(err)
				}
				got := send(c.req, body)
				own, messages[i] = cmp.Or(own, got.session), cmp.Or(messages[i], got.message)
				if got.reason != c.reason || got.limit != c.limit || got.message != messages[i] {
					t.Errorf("%T %s: got %+v, want %q %q %q", c.req, c.body, got, c.reason, c.limit, messages[i])
				}
			}
			for prefix, want := range metrics {
				if got := testbed.Counts(t, registry, prefix); !maps.Equal(got, want) {
					t.Errorf("%s: got %v, want %v", prefix, got, want)
				}
			}
		})
	}
}
