package quota

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// blockingService keeps every request in flight until the channel is closed.
type blockingService chan struct{}

func (s blockingService) Call(context.Context, api.Caller, api.Method, proto.Message) (api.Response, error) {
	<-s
	return api.Response{}, nil
}

func (s blockingService) Stream(api.Caller, api.Method, grpc.ServerStream) error {
	<-s
	return nil
}

func TestPerAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const offered = 30
		backend := make(blockingService)
		q := PerAddress(backend, core.Limits{Streams: 10, Calls: 20}, 50)
		a, b := api.Caller{Addr: netip.MustParseAddr("10.0.0.1")}, api.Caller{Addr: netip.MustParseAddr("10.0.0.2")}
		as := func(identity string, c api.Caller) api.Caller { return api.Caller{Identity: identity, Addr: c.Addr} }
		// Admitted requests stay in flight during the later cases.
		for _, c := range []struct {
			caller    api.Caller
			method    api.Method
			req       proto.Message // nil for a stream
			admitted  int
			limitName string
			limit     uint64
		}{
			{a, lockv1.LockService_Session_FullMethodName, nil, 5, "streams_per_address", 5},
			{b, lockv1.LockService_Session_FullMethodName, nil, 5, "streams_per_address", 5},
			{as("x", a), lockv1.LockService_Session_FullMethodName, nil, 5, "streams_per_identity", 5},
			{as("x", b), lockv1.LockService_Session_FullMethodName, nil, 0, "streams_per_identity", 5},
			{as("y", a), lockv1.LockService_Session_FullMethodName, nil, 5, "streams_per_identity", 5},
			// The last tenth is reserved for calls that renew or release.
			{a, lockv1.LockService_Acquire_FullMethodName, &lockv1.AcquireRequest{}, 9, "calls_per_address", 9},
			{a, lockv1.LockService_KeepAlive_FullMethodName, &lockv1.KeepAliveRequest{}, 1, "calls_per_address", 10},
			{a, placementv1.PlacementService_GetMap_FullMethodName, &placementv1.GetMapRequest{}, offered, "", 0},
			{api.Caller{}, lockv1.LockService_Acquire_FullMethodName, &lockv1.AcquireRequest{}, offered, "", 0},
		} {
			returned := make(chan error, offered)
			for range offered {
				go func() {
					if c.req == nil {
						returned <- q.Stream(c.caller, c.method, nil)
						return
					}
					_, err := q.Call(t.Context(), c.caller, c.method, c.req)
					returned <- err
				}()
			}
			synctest.Wait()
			if got := offered - len(returned); got != c.admitted {
				t.Errorf("%s from %v: admitted %d, want %d", c.method, c.caller, got, c.admitted)
			}
			for len(returned) > 0 {
				st := status.Convert(<-returned)
				d := st.Details()[0].(*lockv1.ErrorDetail)
				if st.Code() != codes.ResourceExhausted || d.LimitName != c.limitName || d.LimitValue != c.limit {
					t.Errorf("%s: got %v, want limit %s of %d", c.method, st, c.limitName, c.limit)
				}
			}
		}
		close(backend)
		synctest.Wait()
		if inUse := q.(*perAddress).inUse; len(inUse) != 0 {
			t.Errorf("got usage %v after all requests ended, want none", inUse)
		}
	})
}
