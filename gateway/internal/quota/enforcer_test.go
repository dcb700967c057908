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

// recorder records the rejection that the last call left to the lock's leader.
type recorder struct {
	api.Service
	deferred *lockv1.Failure
}

func (r *recorder) Call(ctx context.Context, _ api.Caller, _ api.Method, _ proto.Message) (api.Response, error) {
	r.deferred = Deferred(ctx)
	return api.Response{}, nil
}

func TestOutOfMemory(t *testing.T) {
	next := new(recorder)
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
		next.deferred = nil
		_, err := s.Call(t.Context(), api.Caller{}, "", c.req)
		if reason.FromError(err) != c.rejected || reason.Of(next.deferred) != c.deferred {
			t.Errorf("%T{%v}: got %v, and %v for the leader", c.req, c.req, err, next.deferred)
		}
	}
}
