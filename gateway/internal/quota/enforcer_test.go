package quota

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

func TestOutOfMemory(t *testing.T) {
	e := NewEnforcer(Config{Registry: prometheus.NewRegistry(), OutOfMemory: func() bool { return true }})
	for _, c := range []struct {
		req                proto.Message
		rejected, deferred string
	}{
		{&lockv1.AcquireRequest{Name: "a"}, reason.MemoryLow, ""},
		{&lockv1.AcquireRequest{Name: "a", RequestId: "may be a retry"}, "", reason.MemoryLow},
		{&lockv1.ReleaseRequest{Name: "a"}, "", ""},
		{&lockv1.KeepAliveRequest{}, "", ""},
	} {
		var rejected, deferred string
		if f, _ := begin(e, "session", c.req); MayConcernHold(c.req) {
			deferred = reason.Of(f)
		} else {
			rejected = reason.Of(f)
		}
		if rejected != c.rejected || deferred != c.deferred {
			t.Errorf("%T{%v}: got %q, and %q for the leader", c.req, c.req, rejected, deferred)
		}
	}
}
