package access

import (
	"context"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

func TestSetLimitBeforeFinalization(t *testing.T) {
	for _, tt := range []struct {
		req       *lockv1.SetLimitRequest
		overrides bool
	}{
		{&lockv1.SetLimitRequest{Name: "a", Limit: new(uint32(1))}, true},
		{&lockv1.SetLimitRequest{Name: "a", Limit: new(uint32(0))}, false},
		{&lockv1.SetLimitRequest{Name: "a*", Limit: new(uint32(1))}, false},
		{&lockv1.SetLimitRequest{Name: "a", Remove: true}, false},
	} {
		tt.req.Reason = "test"
		var forwarded proto.Message
		c := call{req: tt.req, next: func(_ context.Context, _ api.Method, q proto.Message) (proto.Message, error) {
			if _, ok := q.(*placementv1.GetMapRequest); ok {
				return &placementv1.GetMapResponse{Map: &placementv1.Map{ClusterVersion: 2}}, nil
			}
			forwarded = q
			return new(lockv1.SetLimitResponse), nil
		}}
		_, err := c.setLimit(t.Context())
		refused := err != nil && strings.Contains(err.Error(), "cluster upgrade finalize") && forwarded == nil
		if tt.overrides && (err != nil || forwarded != tt.req) || !tt.overrides && !refused {
			t.Errorf("%v: got %v, and forwarded %v", tt.req, err, forwarded)
		}
	}
}
