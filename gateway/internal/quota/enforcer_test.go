package quota

import (
	"context"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

func TestOutOfMemory(t *testing.T) {
	var deferred *lockv1.Failure
	next := backendFunc(func(ctx context.Context) (proto.Message, error) {
		deferred = Deferred(ctx)
		return nil, nil
	})
	s := NewEnforcer(Config{Registry: prometheus.NewRegistry(), OutOfMemory: func() bool { return true }}).Wrap(next)
	for _, c := range []struct {
		req                proto.Message
		rejected, deferred string
	}{
		{&lockv1.AcquireRequest{Name: "a"}, reason.MemoryLow, ""},
		{&lockv1.AcquireRequest{Name: "a", RequestId: "may be a retry"}, "", reason.MemoryLow},
		{&lockv1.ReleaseRequest{Name: "a"}, "", ""},
		{&lockv1.KeepAliveRequest{}, "", ""},
	} {
		deferred = nil
		_, err := s.Call(t.Context(), api.Caller{}, anyMethod, c.req)
		if reason.FromError(err) != c.rejected || reason.Of(deferred) != c.deferred {
			t.Errorf("%T{%v}: got %v, and %v for the leader", c.req, c.req, err, deferred)
		}
	}
}
