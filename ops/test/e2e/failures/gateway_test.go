//go:build system

package failures

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestGatewayKilled kills the gateway that all clients use. They must continue their sessions at another
// gateway and keep their holds and queue positions.
func TestGatewayKilled(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	const ttl = 6 * time.Second
	first := c.StartGateway("g1", cluster.FreeAddr(t))
	second := cluster.FreeAddr(t) // not listening yet, so all clients connect to the first
	endpoints := []string{first.GRPC, second}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	type contested struct {
		name    string
		grant   *mortise.Grant
		waiters [2]chan error
		grants  [2]*mortise.Grant
	}
	var all []*contested
	for i := range e2e.Pick(20, 200) {
		q := &contested{name: fmt.Sprintf("continued/%d", i)}
		q.grant = e2e.Lock(t, e2e.Open(t, fmt.Sprintf("holder-%d", i), ttl, endpoints...), q.name, 20*time.Second)
		for w := range q.waiters {
			client := e2e.Open(t, fmt.Sprintf("waiter-%d-%d", i, w), ttl, endpoints...)
			q.waiters[w] = make(chan error, 1)
			go func() {
				g, err := client.Lock(ctx, q.name)
				q.grants[w] = g
				q.waiters[w] <- err
			}()
			e2e.AwaitWaiters(t, c.HTTP, q.name, w+1)
		}
		all = append(all, q)
	}
	g2 := c.StartGateway("g2", second)
	killed := time.Now()
	c.Kill(first)
	time.Sleep(ttl + ttl/2)
	for _, q := range all {
		if err := q.grant.Err(); err != nil {
			t.Fatalf("%s was lost when its holder's gateway died: %v", q.name, err)
		}
		o := e2e.Describe(t, g2.HTTP, q.name)
		if o.Number(t, "token") != uint64(q.grant.Token()) || o.Number(t, "waiters") != 2 {
			t.Fatalf("%s was held with token %d, with two waiters; now: %v", q.name, q.grant.Token(), o)
		}
	}
	for _, q := range all {
		e2e.Release(t, q.grant)
		for w := range q.waiters {
			select {
			case err := <-q.waiters[w]:
				if err != nil {
					t.Fatalf("%s: waiter %d: %v", q.name, w, err)
				}
			case <-time.After(10 * time.Second):
				t.Fatalf("%s: waiter %d was not granted", q.name, w)
			}
			e2e.Release(t, q.grants[w])
		}
	}
	t.Logf("%d sessions continued at the other gateway; checks finished %v after the kill",
		3*len(all), time.Since(killed).Round(time.Millisecond))
}
