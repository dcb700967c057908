package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestGatewayKilled kills the gateway that all clients use. They must continue their sessions at another
// gateway and keep their holds and queue positions.
func TestGatewayKilled(t *testing.T) {
	parallelUnlessLong(t)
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
	for i := range pick(20, 200) {
		q := &contested{name: fmt.Sprintf("continued/%d", i)}
		q.grant = lock(t, open(t, fmt.Sprintf("holder-%d", i), ttl, endpoints...), q.name, 20*time.Second)
		for w := range q.waiters {
			client := open(t, fmt.Sprintf("waiter-%d-%d", i, w), ttl, endpoints...)
			q.waiters[w] = make(chan error, 1)
			go func() {
				g, err := client.Lock(ctx, q.name)
				q.grants[w] = g
				q.waiters[w] <- err
			}()
			awaitWaiters(t, c.HTTP, q.name, w+1)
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
		o := describe(t, g2.HTTP, q.name)
		if o.number(t, "token") != uint64(q.grant.Token()) || o.number(t, "waiters") != 2 {
			t.Fatalf("%s was held with token %d, with two waiters; now: %v", q.name, q.grant.Token(), o)
		}
	}
	for _, q := range all {
		release(t, q.grant)
		for w := range q.waiters {
			select {
			case err := <-q.waiters[w]:
				if err != nil {
					t.Fatalf("%s: waiter %d: %v", q.name, w, err)
				}
			case <-time.After(10 * time.Second):
				t.Fatalf("%s: waiter %d was not granted", q.name, w)
			}
			release(t, q.grants[w])
		}
	}
	t.Logf("%d sessions continued at the other gateway; checks finished %v after the kill",
		3*len(all), time.Since(killed).Round(time.Millisecond))
}

// TestFailoverToFullGateway kills a client's gateway while its account has no room for a stream at the other one.
func TestFailoverToFullGateway(t *testing.T) {
	parallelUnlessLong(t)
	const ttl, streams = 6 * time.Second, 8 // one account's share of twice the limit
	c := cluster.Start(t, 1)
	killed, addr := c.StartGateway("killed", cluster.FreeAddr(t)), cluster.FreeAddr(t)
	client := open(t, "c", ttl, killed.GRPC, addr)
	grant := lock(t, client, "held", 20*time.Second)

	full := c.StartGateway("full", addr, "limits: {sessions: 5}\n")
	raw := locks(t, addr)
	attach := attachCall(openUnarySession(t, raw))
	for range streams {
		s, _, err := startStream(t.Context(), raw, attach, keepAliveCall(new(lockv1.KeepAliveRequest)))
		if err != nil {
			t.Fatal(err)
		}
		watchHostileStream(t, s, new(rejections))
	}
	c.Kill(killed)
	time.Sleep(2 * ttl)
	if err := grant.Err(); err != nil {
		t.Fatal(err)
	}
	release(t, lock(t, client, "further", 20*time.Second))
	release(t, grant)
	cluster.Eventually(t, 20*time.Second, "the further streams to end", func() error {
		if n := cluster.Metric(t, full.HTTP, "mortise_gateway_streams"); n != streams {
			return fmt.Errorf("%v streams are open", n)
		}
		return nil
	})
}
