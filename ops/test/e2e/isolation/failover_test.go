//go:build system

package isolation

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// TestFailoverToFullGateway kills a client's gateway while its account has no room for a stream at the other one.
func TestFailoverToFullGateway(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	const ttl, streams = 6 * time.Second, 8 // one account's share of twice the limit
	c := cluster.Start(t, 1)
	killed, addr := c.StartGateway("killed", cluster.FreeAddr(t)), cluster.FreeAddr(t)
	client := e2e.Open(t, "c", ttl, killed.GRPC, addr)
	grant := e2e.Lock(t, client, "held", 20*time.Second)

	full := c.StartGateway("full", addr, "limits: {sessions: 5}\n")
	raw := e2e.Locks(t, addr)
	session := e2e.OpenUnarySession(t, raw)
	for range streams {
		s, _, err := e2e.StartStream(t.Context(), raw, session, e2e.KeepAliveCall(new(lockv1.KeepAliveRequest)))
		if err != nil {
			t.Fatal(err)
		}
		watchHostileStream(s, new(rejections))
	}
	c.Kill(killed)
	time.Sleep(2 * ttl)
	if err := grant.Err(); err != nil {
		t.Fatal(err)
	}
	e2e.Release(t, e2e.Lock(t, client, "further", 20*time.Second))
	e2e.Release(t, grant)
	cluster.Eventually(t, 20*time.Second, "the further streams to end", func() error {
		if n := cluster.Metric(t, full.HTTP, "mortise_gateway_streams"); n != streams {
			return fmt.Errorf("%v streams are open", n)
		}
		return nil
	})
}
