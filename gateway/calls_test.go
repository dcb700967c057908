package gateway

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// The caller disconnects while its grant is queued in the inbox, so the core sees the grant before the disconnect.
// The test takes the place of the loop to force that order.
func TestGrantRacingWithDisconnectIsCancelled(t *testing.T) {
	g, err := New(Config{ClusterKeys: clusterkey.Fixed("0123456789abcdef"), Seeds: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	g.guard.Update(nil)
	synctest.Test(t, func(t *testing.T) {
		g.ctx = t.Context()
		ctx, disconnect := context.WithCancel(t.Context())
		go func() {
			resp, _ := g.service.Call(ctx, api.Caller{}, lockv1.LockService_Acquire_FullMethodName,
				&lockv1.AcquireRequest{Name: "x"})
			resp.Discard()
		}()
		synctest.Wait()
		disconnect()
		synctest.Wait()
		g.calls.deliver(&core.CallResult{
			Call: core.CallID(g.lastID.Load()), Response: &lockv1.AcquireResponse{Granted: true},
		})
		synctest.Wait()
		if last := g.loop.events[len(g.loop.events)-1]; last.Kind != core.CallUndelivered {
			t.Fatalf("last input has kind %d, want CallUndelivered", last.Kind)
		}
	})
}
