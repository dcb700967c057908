package api

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Every unary method must be available on a stream, under the same name.
func TestEveryCallAndReplyIsKnown(t *testing.T) {
	for i := range lockService.Methods().Len() {
		m := lockService.Methods().Get(i)
		if m.IsStreamingClient() {
			continue
		}
		req, method := typeOf(m.Input()).New().Interface(), nameOf(m)
		if got := MethodOf(lockv1.NewCall(req).Message()); got != method || !got.IsLockService() {
			t.Errorf("a call with a %T has the method %q, want %s", req, got, method)
		}
		if resp := method.ResponseType().New().Interface(); lockv1.NewReply(resp).Message() != resp {
			t.Errorf("a reply cannot carry a %T", resp)
		}
	}
	if got := MethodOf(new(lockv1.Call).Message()); got != "" {
		t.Errorf("a call without a request has the method %q", got)
	}
}
